"""A copy that keeps tables equal to the aggregates of a category."""
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from ._errors import Unavailable
from ._projection_copy import NO_NODE, Copy, Failed, Tables, check_done
from ._projection_rows import decoded
from ._projection_status import Monitor
from ._types import Aggregate, ChangePage

# Longest wait for a changed aggregate, and most aggregates in one transaction.
_POLL = 1
_PAGE = 1000


class AggregateCopy(Copy):
    def __init__(
        self, tables: Tables, apply: Callable[[Any, Aggregate], object], monitor: Monitor, stop: threading.Event
    ) -> None:
        super().__init__(tables, monitor, stop)
        self._apply = apply

    def _follow(self) -> bool:
        after = decoded(self._place.cursor) or b""
        while not self._stop.is_set():
            try:
                page = self._tables.client.changes(self._tables.category, after, limit=_PAGE, wait=_POLL)
            except Unavailable as error:
                if error.reason != "not_caught_up":
                    self._monitor.show(NO_NODE, error)
                    break
                after = b""
                continue
            after = page.cursor
            if not self._take(page):
                break
        return False

    def _take(self, page: ChangePage) -> bool:
        """Returns false if another copy has moved the cursor."""
        if page.aggregates:
            # An aggregate has no timestamp, so the lag counts from its arrival.
            self._monitor.behind_since = self._monitor.behind_since or time.time()
        work = partial(self._apply_all, page.aggregates, page.reset and bool(self._place.cursor))
        is_ahead = self._advance(page.cursor, work if page.aggregates or page.reset else None)
        if page.caught_up or not is_ahead:
            self._monitor.behind_since = None
        is_ahead = is_ahead and (not page.caught_up or self._switch())
        self._monitor.clear()
        return is_ahead

    def _apply_all(self, aggregates: list[Aggregate], must_reset: bool) -> None:
        if must_reset:
            self._call("reset", self._tables.reset)
        for each in aggregates:
            try:
                result = self._apply(self._db.cursor, each)
            except Exception as error:
                raise Failed(error, "apply", f"the aggregate {each.stream}") from error
            check_done(result)
