"""The rounds of read, decide and append. The caller decides, so that it may block or await."""
import random
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from ._errors import Conflict
from ._types import Appended, Event, Expected, NewEvent
from .v1.retention_pb2 import DeletedIdsRequest

if TYPE_CHECKING:
    from ._client import Client


class Update:
    def __init__(self, client: "Client", stream: str, upcast: bool, options: dict[str, Any]) -> None:
        if "expect" in options:
            raise TypeError("update sets expect itself")
        self.is_done = False
        self.appended: Appended | None = None
        self._client = client
        self._stream = stream
        self._upcast = upcast
        self._options = options
        timeout = options.get("timeout")
        self._deadline = time.monotonic() + (client._calls.timeout if timeout is None else timeout)
        self._rounds = 0
        self._last: int | None = None
        self._if_empty: Expected = "no_stream"

    def read(self) -> list[Event]:
        history = list(self._client.read(self._stream, upcast=self._upcast))
        self._last = history[-1].revision if history else None
        return history

    def append(self, decided: Iterable[NewEvent]) -> None:
        """Ends the update, unless the stream has changed since `read`."""
        if not isinstance(decided, Iterable):
            raise TypeError(f"decide must return a list of events, not {type(decided).__name__}")
        events = list(decided)
        expect = {self._stream: self._if_empty if self._last is None else self._last}
        try:
            self.appended = self._client.append(events, expect=expect, **self._options) if events else None
            self.is_done = True
        except Conflict as conflict:
            if time.monotonic() >= self._deadline:
                raise
            actual = conflict.actual[self._stream]
            if self._last is None and actual is not None and self._is_deleted(actual):
                self._if_empty = actual
            self._rounds += 1
            time.sleep(random.uniform(0, 0.005 * 2 ** min(self._rounds, 6)))

    def _is_deleted(self, revision: int) -> bool:
        """Tells a stream that retention has emptied from one whose first events the read did not get yet."""
        request = DeletedIdsRequest(streams=[self._stream], revision=revision)
        answer, _ = self._client._calls.ask(lambda node: node.retention.DeletedIds, request)
        return any(each.ids for each in answer.streams)
