"""Values that calls take and return."""
import base64
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal
from uuid import UUID
from .v1 import events_pb2
Expected = int | Literal['no_stream', 'exists']
Order = Literal['regional', 'global']
Comparison = Literal['EQUAL', 'NOT_EQUAL', 'LESS', 'LESS_OR_EQUAL', 'GREATER', 'GREATER_OR_EQUAL']

@dataclass(frozen=True)
class Tls:
    """Contents of PEM files, for https addresses."""
    ca: bytes | None = None
    cert: bytes | None = None
    key: bytes | None = field(default=None, repr=False)

@dataclass(frozen=True)
class Login:
    """Password or token of a user. It is sent with each call, and only over https."""
    authorization: Callable[[], str] = field(repr=False)

    @staticmethod
    def password(user: str, password: str) -> 'Login':
        pass

    @staticmethod
    def token(newest: Callable[[], str]) -> 'Login':
        pass

@dataclass(frozen=True)
class NewEvent:
    """Event to append. `event` makes one with a JSON payload."""
    stream: str
    type: str
    payload: bytes = b''
    metadata: Mapping[str, str] = field(default_factory=dict)
    id: UUID | None = None

def event(stream: str, type: str, data: Any, *, metadata: Mapping[str, str] | None=None, id: UUID | None=None) -> NewEvent:
    pass

@dataclass(frozen=True)
class Event:
    """Event that was read."""
    stream: str
    type: str
    payload: bytes
    metadata: Mapping[str, str]
    id: UUID
    region: str
    unix_ms: int
    revision: int
    position: int

    def json(self) -> Any:
        pass

@dataclass(frozen=True)
class Batch:
    """Next events of a subscription. About once a second, an idle subscription gets a batch without events."""
    events: list[Event]
    cursor: bytes
    caught_up: bool
    blocked_by: list[str]

@dataclass(frozen=True)
class Delivery:
    """Event that a member of a consumer group has to handle."""
    event: Event
    attempt: int
    group: str
    receipt: bytes

@dataclass(frozen=True)
class Appended:
    """Append that was acknowledged."""
    revisions: dict[str, int]
    position: int
    regions: int
    repeated: bool

@dataclass(frozen=True, repr=False)
class RetryKey:
    """Append with its producer and sequence, for `Client.retry`. It is valid in this process only."""
    _request: events_pb2.AppendRequest
    _first_sent: float
    _endpoints: tuple[str, ...]

@dataclass(frozen=True)
class Aggregate:
    """State of a stream, computed from its events."""
    stream: str
    version: int
    value: dict[str, Any]
    events: int
    bad_events: int
    token: bytes = field(compare=False)
