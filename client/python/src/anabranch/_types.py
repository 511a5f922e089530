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

T = TypeVar("T")
# Condition on a stream. A number is the revision of its last event.
Expected = int | Literal["no_stream", "exists"]
Order = Literal["regional", "global"]
# Outcome for an event that has concurrent events.
Standing = Literal["kept", "won", "lost", "open"]
Comparison = Literal["EQUAL", "NOT_EQUAL", "LESS", "LESS_OR_EQUAL", "GREATER", "GREATER_OR_EQUAL"]


@dataclass(frozen=True)
class Tls:
    """Contents of PEM files, for https addresses."""

    ca: bytes | None = None
    """Authority of the nodes' certificates; None: the system's authorities."""
    cert: bytes | None = None
    """Certificate of the client, if the nodes ask for one."""
    key: bytes | None = field(default=None, repr=False)


@dataclass(frozen=True)
class Login:
    """Password or token of a user. It is sent with each call, and only over https."""

    authorization: Callable[[], str] = field(repr=False)

    @staticmethod
    def password(user: str, password: str) -> "Login":
        """Logs in as a built-in user."""
        value = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
        return _Password(lambda: value)

    @staticmethod
    def token(newest: Callable[[], str]) -> "Login":
        """Logs in with a JWT. Each call asks `newest`, which should return a new token before the old one expires."""
        return Login(lambda: "Bearer " + newest().strip())


class _Password(Login):
    """Log-in whose function never blocks."""


@dataclass(frozen=True)
class NewEvent:
    """Event to append. `event` makes one with a JSON payload."""

    stream: str
    type: str
    payload: bytes = b""
    metadata: Mapping[str, str] = field(default_factory=dict)
    id: UUID | None = None
    """A second append with this id returns the first result."""
    tags: Sequence[str] = ()
    """Names by which queries find the event; they are not encrypted."""

    def __post_init__(self) -> None:
        if self.tags != ():
            object.__setattr__(self, "tags", texts("tags", self.tags))


MARKERS = ("$stream-deleted", "$stream-tombstoned")


def event(
    stream: str, type: str | object, data: Any = ..., *, metadata: Mapping[str, str] | None = None,
    id: UUID | None = None, subject: str | EllipsisType = ..., tags: Sequence[str] = (),
) -> NewEvent:
    """Returns an event with `data` as its JSON payload. `Client.forget(subject)` erases that payload.

    An instance of a dataclass or a Pydantic model can stand for `type` and `data`. The type is the name of its class,
    or the one from `event_type`. Raises `ValueError` if `Event.decode` would not return the same value.
    """
    if data is ... and _event_types.is_event_class(type.__class__):
        type, data = _event_types.types_of(type.__class__)[0], type
    if data is ... or not isinstance(type, str | bytes):
        raise TypeError("event needs a type and its data, or an instance of a dataclass or a Pydantic model")
    if subject is not ...:
        # A subject that is missing by mistake would store a payload that cannot be erased.
        if not isinstance(subject, str):
            raise TypeError(f"subject must be a string, not {subject!r}")
        metadata = {**(metadata or {}), "$subject": subject}
    payload = _json.dumps(data).encode()
    if _event_types.is_event_class(data.__class__) and type in _event_types.types_of(data.__class__):
        _round_trip.check(data, payload)
    return NewEvent(stream, cast(str, type), payload, {"content-type": "application/json", **(metadata or {})}, id, tags)


@dataclass(frozen=True)
class Placeholder:
    """Facts about an event whose payload the region that was read does not hold."""

    type: str
    """Original type of the event."""
    regions: list[str]
    """The holders of the payload, sorted."""


@dataclass(frozen=True)
class Event(Lazy):
    """Event that was read."""

    stream: str
    type: str
    payload: bytes
    metadata: Mapping[str, str]
    id: UUID
    """The same in every region."""
    region: str
    """Region that wrote the event."""
    unix_ms: int
    revision: int
    """Place in the stream, from 0, in the region that was read."""
    position: int
    """Place in the order that was read."""
    dot: Dot | None = field(default=None, compare=False, repr=False)
    """Set in every event from the store."""
    outcome: Standing | None = None
    """With `with_conflicts`, if the event has concurrent events: `kept`, `won`, `lost` or `open`."""

    @property
    def tags(self) -> list[str]:
        """The tags, sorted. Each is also a key `$tag:NAME` of the metadata."""
        keys = (key for key, value in self.metadata.items() if not value)
        return sorted(key.removeprefix(TAG_PREFIX) for key in keys if key.startswith(TAG_PREFIX))

    @property
    def is_forgotten(self) -> bool:
        """True if the payload is empty because its subject is forgotten."""
        return "$forgotten" in self.metadata

    @property
    def withheld(self) -> Placeholder | None:
        """The original type and the holders, if the event is a placeholder."""
        if self.type != "$withheld" or "$withheld" not in self.metadata:
            return None
        return Placeholder(json.loads(self.payload)["type"], self.metadata["$withheld"].split(","))

    def json(self, *, exact: bool = False) -> Any:
        """Parses the payload as JSON. Raises `Withheld` for a placeholder.

        A fraction that a float would round is a `Decimal`. With `exact`, every fraction is one.
        """
        self._check_held()
        return json.loads(self.payload, parse_float=Decimal) if exact else _json.loads(self.payload)

    @overload
    def decode(self, *classes: "builtins.type[T]") -> T | None: ...
    @overload
    def decode(self, *classes: object) -> Any: ...
    def decode(self, *classes: object) -> Any:
        """Returns an instance of the class that the event's type names, or None if there is no such class.

        `classes` are dataclasses, Pydantic models or unions of those. Raises `Withheld` for a placeholder,
        `ValueError` if the payload does not fit or is forgotten, and `TypeError` if two classes read the type.
        A number does not fit a field that would round it.
        """
        kind = _event_types.class_for(self.type, classes)
        self._check_held()
        if kind is None:
            return None
        place = f"{self.type} at revision {self.revision} of {self.stream}"
        if self.is_forgotten:
            raise ValueError(f"{place}: its payload is forgotten; check `is_forgotten` first")
        try:
            value = _decoding.load(kind, self.payload)
            _round_trip.check_digits(value, self.payload)
            return value
        except ValueError as error:
            raise ValueError(f"{place}: {error}") from error

    def _check_held(self) -> None:
        if placeholder := self.withheld:
            problem = f"this region does not hold the payloads of {self.stream}"
            refusal = events_pb2.Refusal(invalid={"withheld": {"stream": self.stream, "holders": placeholder.regions}})
            raise Withheld(f"{problem}; ask one of their holders: {','.join(placeholder.regions)}", refusal)


@dataclass(frozen=True)
class Batch:
    """Next events of a subscription. About once a second, an idle subscription gets a batch without events."""

    events: list[Event]
    cursor: bytes
    """Place after the last of these events, valid in every region."""
    caught_up: bool
    """Sign that all existing events were delivered."""
    blocked_by: list[str]
    """Regions that the global order waits for, or what an event waits for under `without_losers`."""
    region: str = ""
    """The client's name for the region that sent the batch."""
    cut_off_from: list[str] = field(default_factory=list)
    """With `with_health`: regions whose events do not arrive."""
    problem: str = ""
    """With `with_health`: reason why no node or no leader answers."""
    gap: str = ""
    """A stream in which retention has deleted events before this subscription got them."""


@dataclass(frozen=True)
class Delivery:
    """Event that a member of a consumer group has to handle."""

    event: Event
    attempt: int
    """From 1."""
    group: str
    receipt: bytes
    """Right to settle the event."""


@dataclass(frozen=True)
class Appended:
    """Append that was acknowledged."""

    revisions: dict[str, int]
    """Last revision of each stream that was written."""
    position: int
    """Regional position of the first event."""
    regions: int
    """Number of regions that are known to hold the events."""
    repeated: bool
    """True if an earlier attempt wrote the events."""
    region: str = ""
    """The client's name for the region that answered."""
    inserted: tuple[str, ...] = field(default=(), repr=False)
    """Ids of the list elements that its operations have inserted."""


def appended_of(answer: events_pb2.AppendResponse, region: str) -> Appended:
    """Converts the answer of the region with this name."""
    revisions = {each.stream: each.last_revision for each in answer.revisions}
    return Appended(revisions, answer.position, answer.regions, answer.repeated, region, tuple(answer.inserted))


@dataclass(frozen=True)
class GivenUp:
    """Result of `Client.give_up`."""

    cursor: bytes | None
    """The given cursor without the lost events."""
    lost: list[LostEvents]
    """Events that the session or the cursor had covered."""


@dataclass(frozen=True, repr=False)
class RetryKey:
    """Append with its producer and sequence, for `Client.retry`. It is valid in this process only."""

    _request: events_pb2.AppendRequest
    _first_sent: float
    _endpoints: tuple[str, ...]
    _expect_elsewhere: bool = False
    _operations: Operations | None = None  # stands for the events of the request


@dataclass(frozen=True)
class Aggregate:
    """State of a stream, computed from its events."""

    stream: str
    version: int
    """Version of the definition."""
    value: dict[str, Any]
    """A fraction that a float would round is a `Decimal`. In `exact`, every fraction is one."""
    events: int
    bad_events: int
    """Events that the definition does not fit: those of merged fields or of ordered fields, whichever are more."""
    token: bytes = field(compare=False)
    """Events that the value includes, for `observed` of `Client.prepare`."""
    _text: str = field(default="", compare=False, repr=False)
    exists: bool = field(default=True, compare=False)
    """False if the stream has no events, or only deleted ones."""

    @property
    def exact(self) -> dict[str, Any]:
        """The value, with a `Decimal` in place of each float."""
        return dict(json.loads(self._text or _json.dumps(self.value, allow_nan=True), parse_float=Decimal))


@dataclass(frozen=True)
class ChangePage:
    """Aggregates that may have changed since a cursor. Apply them to your copy, and save the cursor in the same step."""

    aggregates: list[Aggregate]
    """Remove those that do not exist, and store the others."""
    cursor: bytes
    """Place after them, in every region."""
    reset: bool
    """True if the copy must be emptied first."""
    caught_up: bool
    """False if more changes wait."""
