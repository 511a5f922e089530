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
from . import _decoding, _event_types, _json, _round_trip
from ._dots import Dot, LostEvents
from ._errors import Withheld
from ._lazy import Lazy
from ._operations import Operations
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
    "Authority of the nodes' certificates; None: the system's authorities."
    cert: bytes | None = None
    'Certificate of the client, if the nodes ask for one.'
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
    'A second append with this id returns the first result.'
    tags: Sequence[str] = ()
    'Names by which queries find the event; they are not encrypted.'

    def __post_init__(self) -> None:
        pass

def event(stream: str, type: str | object, data: Any=..., *, metadata: Mapping[str, str] | None=None, id: UUID | None=None, subject: str | EllipsisType=..., tags: Sequence[str]=()) -> NewEvent:
    pass

@dataclass(frozen=True)
class Placeholder:
    """Facts about an event whose payload the region that was read does not hold."""
    type: str
    'Original type of the event.'
    regions: list[str]
    'The holders of the payload, sorted.'

@dataclass(frozen=True)
class Event(Lazy):
    """Event that was read."""
    stream: str
    type: str
    payload: bytes
    metadata: Mapping[str, str]
    id: UUID
    'The same in every region.'
    region: str
    'Region that wrote the event.'
    unix_ms: int
    revision: int
    'Place in the stream, from 0, in the region that was read.'
    position: int
    'Place in the order that was read.'
    dot: Dot | None = field(default=None, compare=False, repr=False)
    'Set in every event from the store.'
    standing: Standing | None = None
    'Earlier name of `outcome`.'

    @property
    def outcome(self) -> Standing | None:
        pass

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
    'Place after the last of these events, valid in every region.'
    caught_up: bool
    'Sign that all existing events were delivered.'
    blocked_by: list[str]
    'Regions that the global order waits for.'
    region: str = ''
    "The client's name for the region that sent the batch."
    cut_off_from: list[str] = field(default_factory=list)
    'With `with_health`: regions whose events do not arrive.'
    problem: str = ''
    'With `with_health`: reason why no node or no leader answers.'

@dataclass(frozen=True)
class Delivery:
    """Event that a member of a consumer group has to handle."""
    event: Event
    attempt: int
    'From 1.'
    group: str
    receipt: bytes
    'Right to settle the event.'

@dataclass(frozen=True)
class Appended:
    """Append that was acknowledged."""
    revisions: dict[str, int]
    'Last revision of each stream that was written.'
    position: int
    'Regional position of the first event.'
    regions: int
    'Number of regions that are known to hold the events.'
    repeated: bool
    'True if an earlier attempt wrote the events.'
    region: str = ''
    "The client's name for the region that answered."
    inserted: tuple[str, ...] = field(default=(), repr=False)
    'Ids of the list elements that its operations have inserted.'

@dataclass(frozen=True)
class GivenUp:
    """Result of `Client.give_up`."""
    cursor: bytes | None
    'The given cursor without the lost events.'
    lost: list[LostEvents]
    'Events that the session or the cursor had covered.'

@dataclass(frozen=True, repr=False)
class RetryKey:
    """Append with its producer and sequence, for `Client.retry`. It is valid in this process only."""
    _request: events_pb2.AppendRequest
    _first_sent: float
    _endpoints: tuple[str, ...]
    _expect_elsewhere: bool = False
    _operations: Operations | None = None

@dataclass(frozen=True)
class Aggregate:
    """State of a stream, computed from its events."""
    stream: str
    version: int
    'Version of the definition.'
    value: dict[str, Any]
    'Fractions are rounded to floats; `exact` has every digit.'
    events: int
    bad_events: int
    'Events that the definition does not fit.'
    token: bytes = field(compare=False)
    'Events that the value includes, for `observed` of `Client.prepare`.'
    _text: str = field(default='', compare=False, repr=False)
    exists: bool = field(default=True, compare=False)
    'False if the stream has no events, or only deleted ones.'

    @property
    def exact(self) -> dict[str, Any]:
        pass

@dataclass(frozen=True)
class ChangePage:
    """Aggregates that may have changed since a cursor. Apply them to your copy, and save the cursor in the same step."""
    aggregates: list[Aggregate]
    'Remove those that do not exist, and store the others.'
    cursor: bytes
    'Place after them, in every region.'
    reset: bool
    'True if the copy must be emptied first.'
    caught_up: bool
    'False if more changes wait.'
