"""The rounds of read, decide and append. The caller decides, so that it may block or await."""
import random
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from ._errors import Conflict
from ._nodes import Nodes
from ._query import Condition, EventQuery, wire_query
from ._states import Folded, StateCache, is_contested
from ._types import Appended, Event, NewEvent
from ._waits import blocking, finish, nested, sleep
from .v1.events_pb2 import ReadRequest
from .v1.retention_pb2 import DeletedIdsRequest

if TYPE_CHECKING:
    from ._client import Client


def listed(decided: Iterable[NewEvent]) -> list[NewEvent]:
    """Returns the result of `decide`. A generator must end before another update gets its state."""
    if not isinstance(decided, Iterable):
        raise TypeError(f"decide must return a list of events, not {type(decided).__name__}")
    return list(decided)


class Update:
    def __init__(
        self, client: "Client", stream: str | EventQuery, upcast: bool, strict: bool, cache: StateCache[Any] | None,
        options: dict[str, Any],
    ) -> None:
        if "expect" in options or "condition" in options:
            raise TypeError("update sets expect or condition itself")
        if not isinstance(stream, str | EventQuery):
            raise TypeError(f"stream must be a name or an EventQuery, not {type(stream).__name__}")
        if strict and not isinstance(stream, EventQuery):
            raise TypeError("strict needs a query in place of the stream")
        if cache is not None and not (isinstance(cache, StateCache) and isinstance(stream, str)):
            raise TypeError("cache must be a StateCache, and needs a stream, not a query")
        self.is_done = False
        self.appended: Appended | None = None
        self._client = client
        self._stream = stream
        self._upcast = upcast
        self._strict = strict
        self._cache = cache
        # State that the events of the last read follow.
        self._resumed: Folded[Any] | None = None
        self._options = options
        timeout = options.get("timeout")
        self._deadline = time.monotonic() + (client._calls.timeout if timeout is None else timeout)
        self._rounds = 0
        self._read_at: float = 0
        # Revision after the last event that was read.
        self._seen: int | None = None
        # Option of `append` that refuses it if the last read is out of date.
        self._unchanged: dict[str, Any] = {}

    def read(self) -> list[Event]:
        self._read_at = time.monotonic()
        if isinstance(self._stream, EventQuery):
            request = ReadRequest(query=wire_query(self._stream))
            history = self._events(request)
            self._unchanged = {"condition": Condition(self._stream, request.cursor, self._strict)}
            return history
        regions = self._client._calls.regions
        began = regions.present
        self._resumed = self._cache._take(self._stream) if self._cache else None
        newer = self._read_after(self._stream, self._resumed) if self._resumed else None
        if newer is None:
            self._resumed = None
        history = self._of_stream(self._stream) if newer is None else newer
        last = history[-1] if history else self._resumed.last if self._resumed else None
        seen = last.revision + 1 if last else 0
        may_move = self._options.get("expect_elsewhere")
        count = seen
        # Reads hide the stream's last revisions if they are deleted. Revisions differ between regions.
        if seen == self._seen and (may_move or began is regions.present is regions.own):
            count += self._count_deleted(seen, None if may_move else regions.own)
        self._seen = seen
        self._unchanged = {"expect": {self._stream: count - 1 if count else "no_stream"}}
        return history

    @contextmanager
    def basis(self, history: list[Event]) -> Iterator[Any]:
        """Gives the argument of `decide` for the result of `read`."""
        if not self._cache:
            yield [each for each in history if each.outcome != "lost"]
            return
        folded = self._cache._fold(self._resumed, history)
        try:
            yield folded.state
        finally:
            self._cache._keep(folded)

    @blocking
    async def append(self, events: list[NewEvent]) -> None:
        """Ends the update, unless the history has changed since `read`."""
        # The history may have had lost events, and others can take their revisions.
        if self._client._calls.session.gave_up_at > self._read_at:
            return
        try:
            if events:
                self.appended = await nested(self._client.append, events, **self._unchanged, **self._options)
            self.is_done = True
        except Conflict:
            if time.monotonic() >= self._deadline:
                raise
            self._rounds += 1
            await sleep(random.uniform(0, 0.005 * 2 ** min(self._rounds, 6)))

    def _events(self, request: ReadRequest) -> list[Event]:
        """Returns the events with their outcomes, and leaves the cursor after them in the request."""
        request.MergeFrom(ReadRequest(order="ORDER_REGIONAL", upcast=self._upcast, with_outcomes=True))
        return list(self._client._read(request, payloads_required=True))

    def _of_stream(self, stream: str, revision: int | None = None, limit: int = 0) -> list[Event]:
        return self._events(ReadRequest(stream=stream, revision=revision, max_events=limit))

    def _read_after(self, stream: str, folded: Folded[Any]) -> list[Event] | None:
        """Returns the events after those of a state, unless some of those are lost or deleted."""
        regions = self._client._calls.regions
        first, *others = folded.firsts.values()
        # A read from a revision stays in the own region.
        if not folded.last or self._of_stream(stream, limit=1) != [first] or regions.present is not regions.own:
            return None
        if any(self._of_stream(stream, each.revision, limit=1) != [each] for each in others):
            return None
        tail = self._of_stream(stream, folded.last.revision)
        # A deletion may have come after the first reads, and an event of the state may have lost.
        if tail[:1] != [folded.last] or any(each.type.startswith("$") or is_contested(each) for each in tail[1:]):
            return None
        return tail[1:]

    def _count_deleted(self, revision: int, only: Nodes | None) -> int:
        calls = self._client._calls
        request = DeletedIdsRequest(streams=[self._stream], revision=revision)
        count = 0
        while True:
            page, _ = finish(calls.ask(lambda node: node.retention.DeletedIds, request, calls.attempts(only=only)))
            count += sum(len(each.ids) + each.purged for each in page.streams)
            if page.streams_done:
                return count
            request.revision = page.revision
