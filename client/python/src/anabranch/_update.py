"""The rounds of read, decide and append. The caller decides, so that it may block or await."""
import random
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from ._errors import Conflict
from ._nodes import Nodes
from ._query import Condition, EventQuery
from ._types import Appended, Event, NewEvent
from ._waits import blocking, finish, nested, sleep
from .v1.retention_pb2 import DeletedIdsRequest

if TYPE_CHECKING:
    from ._client import Client


class Update:
    def __init__(
        self, client: "Client", stream: str | EventQuery, upcast: bool, strict: bool, options: dict[str, Any]
    ) -> None:
        if "expect" in options or "condition" in options:
            raise TypeError("update sets expect or condition itself")
        if strict and not isinstance(stream, EventQuery):
            raise TypeError("strict needs a query in place of the stream")
        self.is_done = False
        self.appended: Appended | None = None
        self._client = client
        self._stream = stream
        self._upcast = upcast
        self._strict = strict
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
            history, cursor = self._client.read_with_cursor(self._stream, upcast=self._upcast, payloads_required=True)
            self._unchanged = {"condition": Condition(self._stream, cursor, self._strict)}
            return history
        regions = self._client._calls.regions
        began = regions.present
        history = list(self._client.read(self._stream, upcast=self._upcast, payloads_required=True))
        seen = history[-1].revision + 1 if history else 0
        may_move = self._options.get("expect_elsewhere")
        count = seen
        # Reads hide the stream's last revisions if they are deleted. Revisions differ between regions.
        if seen == self._seen and (may_move or began is regions.present is regions.own):
            count += self._count_deleted(seen, None if may_move else regions.own)
        self._seen = seen
        self._unchanged = {"expect": {self._stream: count - 1 if count else "no_stream"}}
        return history

    @blocking
    async def append(self, decided: Iterable[NewEvent]) -> None:
        """Ends the update, unless the history has changed since `read`."""
        if not isinstance(decided, Iterable):
            raise TypeError(f"decide must return a list of events, not {type(decided).__name__}")
        events = list(decided)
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
