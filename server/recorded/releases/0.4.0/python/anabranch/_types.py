"""Values that calls take and return."""
import base64
import builtins
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from types import EllipsisType
from typing import Any, Literal, TypeVar, cast, overload
from uuid import UUID
from . import _json
from ._dots import Dot, LostEvents
from ._errors import Withheld
from ._query import TAG_PREFIX, texts
from .v1 import events_pb2
T = TypeVar('T')
Expected = int | Literal['no_stream', 'exists']
Order = Literal['regional', 'global']
Standing = Literal['kept', 'won', 'lost', 'open']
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

class _Password(Login):
    """Log-in whose function never blocks."""

@dataclass(frozen=True)
class NewEvent:
    """Event to append. `event` makes one with a JSON payload."""
    stream: str
    type: str
    payload: bytes = b''
    metadata: Mapping[str, str] = field(default_factory=dict)
    id: UUID | None = None
    tags: Sequence[str] = ()

    def __post_init__(self) -> None:
        pass

def event(stream: str, type: str | object, data: Any=..., *, metadata: Mapping[str, str] | None=None, id: UUID | None=None, subject: str | EllipsisType=..., tags: Sequence[str]=()) -> NewEvent:
    pass

@dataclass(frozen=True)
class Placeholder:
    """Facts about an event whose payload the region that was read does not hold."""
    type: str
    regions: list[str]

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
    dot: Dot | None = field(default=None, compare=False, repr=False)
    standing: Standing | None = None

    @property
    def tags(self) -> list[str]:
        pass

    @property
    def is_forgotten(self) -> bool:
        pass

    @property
    def withheld(self) -> Placeholder | None:
        pass

    def json(self, *, exact: bool=False) -> Any:
        pass

    @overload
    def decode(self, *classes: 'builtins.type[T]') -> T | None:
        pass

    @overload
    def decode(self, *classes: object) -> Any:
        pass

    def decode(self, *classes: object) -> Any:
        pass

    def _check_held(self) -> None:
        pass

@dataclass(frozen=True)
class Batch:
    """Next events of a subscription. About once a second, an idle subscription gets a batch without events."""
    events: list[Event]
    cursor: bytes
    caught_up: bool
    blocked_by: list[str]
    region: str = ''
    cut_off_from: list[str] = field(default_factory=list)
    problem: str = ''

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
    region: str = ''

@dataclass(frozen=True)
class GivenUp:
    """Result of `Client.give_up`."""
    cursor: bytes | None
    lost: list[LostEvents]

@dataclass(frozen=True, repr=False)
class RetryKey:
    """Append with its producer and sequence, for `Client.retry`. It is valid in this process only."""
    _request: events_pb2.AppendRequest
    _first_sent: float
    _endpoints: tuple[str, ...]
    _expect_elsewhere: bool = False

@dataclass(frozen=True)
class Aggregate:
    """State of a stream, computed from its events."""
    stream: str
    version: int
    value: dict[str, Any]
    events: int
    bad_events: int
    token: bytes = field(compare=False)
    _text: str = field(default='', compare=False, repr=False)

    @property
    def exact(self) -> dict[str, Any]:
        pass
