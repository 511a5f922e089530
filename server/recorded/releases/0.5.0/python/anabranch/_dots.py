"""Identities of events."""
from dataclasses import dataclass
from .v1 import events_pb2, types_pb2

@dataclass(frozen=True)
class Dot:
    """Identity of an event: number `seq` among the events that one shard of a region wrote."""
    region: str
    incarnation: bytes
    shard: int
    seq: int

@dataclass(frozen=True)
class LostEvents:
    """Events `first` to `last`, both included, of one shard of a region. `event.dot in lost` tests an event."""
    region: str
    incarnation: bytes
    shard: int
    first: int
    last: int

    def __contains__(self, dot: Dot | None) -> bool:
        pass

def dot_of(origin: types_pb2.Origin, seq: int) -> Dot:
    pass

def lost_of(wire: events_pb2.Refusal.WriteLost) -> LostEvents:
    pass
