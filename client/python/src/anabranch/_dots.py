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
        if not isinstance(dot, Dot):
            raise TypeError(f"only the dot of an event can be among lost events, not {type(dot).__name__}")
        is_same_origin = (dot.region, dot.incarnation, dot.shard) == (self.region, self.incarnation, self.shard)
        return is_same_origin and self.first <= dot.seq <= self.last


def dot_of(origin: types_pb2.Origin, seq: int) -> Dot:
    return Dot(origin.region, origin.incarnation, origin.shard, seq)


def lost_of(wire: events_pb2.Refusal.WriteLost) -> LostEvents:
    origin = wire.first.origin
    return LostEvents(origin.region, origin.incarnation, origin.shard, wire.first.seq, wire.last)
