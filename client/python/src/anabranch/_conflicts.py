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

Policy = Literal["keep-all", "last-writer-wins", "first-writer-wins", "region-priority", "resolver"]
STANDINGS: dict[int, Standing] = {
    types_pb2.CONFLICT_STANDING_KEPT: "kept",
    types_pb2.CONFLICT_STANDING_WON: "won",
    types_pb2.CONFLICT_STANDING_LOST: "lost",
    types_pb2.CONFLICT_STANDING_OPEN: "open",
}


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
    outcome: Standing | None
    """The outcome for `events`."""
    winner: Dot | None
    cursor: bytes = field(repr=False)
    """Place after this conflict, for `Conflicts.feed`."""
    token: bytes = field(repr=False, compare=False)
    """Events that were known, for `observed` of `Conflicts.resolve`."""
    breaching_stream: str | None = None
    """Set for a breach of a condition. `events` then begins the append, and `against` matches it in this stream."""


class Conflicts:
    """Calls about conflicts. Without a stream or a category, they cover all streams."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls

    @blocking
    async def set_policy(self, category: str, policy: Policy, regions: Sequence[str] = ()) -> None:
        """Declares which of several concurrent events counts. `region-priority` needs `regions`, highest first."""
        if isinstance(regions, str):
            raise TypeError(f"regions must be a list, such as [{regions!r}]")
        request = conflicts_pb2.SetPolicyRequest(category=category, policy=policy, regions=regions)
        await self._calls.write_here(lambda node: node.conflicts.SetPolicy, request)

    def list(
        self, stream: str = "", *, category: str = "", order: Order = "regional", open_only: bool = False
    ) -> Generator[FoundConflict, None, None]:
        """Yields the conflicts that were found so far, oldest first."""
        request = conflicts_pb2.ListConflictsRequest(**_selection(stream, category, order), open_only=open_only)
        attempts = self._calls.attempts()
        while True:
            page = finish(self._calls.call(lambda node: node.conflicts.List, request, attempts))
            yield from (_conflict(each, page.session_token) for each in page.conflicts)
            if not page.more:
                return
            request.after = page.cursor
            # A place in one region's list has no meaning in another region.
            attempts.may_move = order == "global"

    def feed(
        self, stream: str = "", *, category: str = "", order: Order = "regional", open_only: bool = False,
        cursor: bytes | None = None,
    ) -> Generator[FoundConflict, None, None]:
        """Yields existing and new conflicts without end. In regional order, another region may repeat some."""
        selection = _selection(stream, category, order)
        request = conflicts_pb2.SubscribeConflictsRequest(**selection, open_only=open_only, after=cursor)
        attempts = self._calls.attempts(timeout=math.inf)
        for page in self._calls.stream(lambda node: node.conflicts.Subscribe, request, attempts, endless=True):
            yield from (_conflict(each, page.session_token) for each in page.conflicts)
            request.after = page.cursor

    @blocking
    async def resolve(self, stream: str, winner: Dot, observed: bytes = b"") -> None:
        """Decides which event counts, under the policy `resolver`. With the append of a breach, closes that breach.

        With the token of a conflict as `observed`, events that arrived later stay undecided.
        """
        if not isinstance(winner, Dot):
            raise TypeError(f"winner must be the dot of an event, not {type(winner).__name__}")
        origin = {"region": winner.region, "incarnation": winner.incarnation, "shard": winner.shard}
        request = conflicts_pb2.ResolveRequest(
            stream=stream, winner={"origin": origin, "seq": winner.seq}, observed=observed, id=os.urandom(16)
        )
        await self._calls.write(lambda node: node.conflicts.Resolve, request)


def _selection(stream: str, category: str, order: Order) -> dict[str, Any]:
    if stream is None or category is None:
        raise TypeError("the stream or the category is None; leave it out to select all streams")
    return {"stream": stream, "category": category, "order": f"ORDER_{order.upper()}", "with_breaches": True}


def _run(wire: types_pb2.EventRun) -> EventRun:
    return EventRun(dot_of(wire.origin, wire.first), dot_of(wire.origin, wire.last), wire.events)


def _conflict(wire: conflicts_pb2.Conflict, token: bytes) -> FoundConflict:
    winner = dot_of(wire.winner.origin, wire.winner.seq) if wire.HasField("winner") else None
    against = [_run(each) for each in wire.against]
    outcome = STANDINGS.get(wire.standing)
    return FoundConflict(
        wire.stream, _run(wire.events), against, wire.policy, outcome, winner, wire.cursor, token,
        wire.breaching_stream or None,
    )
