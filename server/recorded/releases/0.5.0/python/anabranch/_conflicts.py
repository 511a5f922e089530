"""Conflicts: events of one stream that regions wrote without knowing of each other."""
import math
import os
from collections.abc import Generator, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal
from ._calls import Calls
from ._dots import Dot, dot_of
from ._types import Order, Standing
from ._waits import blocking, finish
from .v1 import conflicts_pb2, types_pb2
Policy = Literal['keep-all', 'last-writer-wins', 'first-writer-wins', 'region-priority', 'resolver']
STANDINGS: dict[int, Standing] = {types_pb2.CONFLICT_STANDING_KEPT: 'kept', types_pb2.CONFLICT_STANDING_WON: 'won', types_pb2.CONFLICT_STANDING_LOST: 'lost', types_pb2.CONFLICT_STANDING_OPEN: 'open'}

@dataclass(frozen=True)
class EventRun:
    """Events of one stream that one region wrote, from `first` to `last`."""
    first: Dot
    last: Dot
    events: int

@dataclass(frozen=True)
class FoundConflict:
    """Events that were written together, and the earlier events that they are concurrent with."""
    stream: str
    events: EventRun
    against: list[EventRun]
    policy: str
    standing: Standing | None
    'Earlier name of `outcome`.'
    winner: Dot | None
    cursor: bytes = field(repr=False)
    'Place after this conflict, for `Conflicts.feed`.'
    token: bytes = field(repr=False, compare=False)
    'Events that were known, for `observed` of `Conflicts.resolve`.'
    breaching_stream: str | None = None
    'Set for a breach of a condition. `events` then begins the append, and `against` matches it in this stream.'

    @property
    def outcome(self) -> Standing | None:
        pass

class Conflicts:
    """Calls about conflicts. Without a stream or a category, they cover all streams."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls

    @blocking
    async def set_policy(self, category: str, policy: Policy, regions: Sequence[str]=()) -> None:
        pass

    def list(self, stream: str='', *, category: str='', order: Order='regional', open_only: bool=False) -> Generator[FoundConflict, None, None]:
        pass

    def feed(self, stream: str='', *, category: str='', order: Order='regional', open_only: bool=False, cursor: bytes | None=None) -> Generator[FoundConflict, None, None]:
        pass

    @blocking
    async def resolve(self, stream: str, winner: Dot, observed: bytes=b'') -> None:
        pass

def _selection(stream: str, category: str, order: Order) -> dict[str, Any]:
    pass

def _run(wire: types_pb2.EventRun) -> EventRun:
    pass

def _conflict(wire: conflicts_pb2.Conflict, token: bytes) -> FoundConflict:
    pass
