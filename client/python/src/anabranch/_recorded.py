"""Events as a node sends them. The fields that cost most are decoded on first use."""
from uuid import UUID

from . import _lazy
from ._conflicts import STANDINGS
from ._dots import Dot, dot_of
from ._types import Event, Standing
from .v1.events_pb2 import RecordedEvent

_parse = RecordedEvent.FromString


def event_of(wire: RecordedEvent) -> Event:
    """Returns the event, and takes the payload out of `wire`."""
    values = {
        "stream": wire.stream,
        "type": wire.type,
        "payload": wire.payload,
        "unix_ms": wire.unix_ms,
        "revision": wire.revision,
        # A node sets only the position in the order that is read.
        "position": wire.global_position or wire.position,
    }
    wire.payload = b""
    return _lazy.make(Event, values, wire.SerializeToString())


def _dot(encoded: bytes) -> Dot:
    dot = _parse(encoded).dot
    return dot_of(dot.origin, dot.seq)


def _outcome(encoded: bytes) -> Standing | None:
    wire = _parse(encoded)
    return STANDINGS.get(wire.concurrency.standing) if wire.HasField("concurrency") else None


_lazy.defer(
    Event,
    metadata=lambda encoded: dict(_parse(encoded).metadata),
    id=lambda encoded: UUID(bytes=_parse(encoded).id),
    region=lambda encoded: _parse(encoded).dot.origin.region,
    dot=_dot,
    outcome=_outcome,
)
