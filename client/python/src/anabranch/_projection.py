"""Read models in SQLite or PostgreSQL, whose cursor changes in the same transaction as their tables."""
import re
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from ._asyncio import AsyncClient
from ._client import _OMITTED, Client, _selection
from ._dots import LostEvents
from ._projection_aggregates import AggregateCopy
from ._projection_copy import Copy, Tables, rebuild
from ._projection_events import EventCopy, EventOptions, OnError
from ._projection_rows import Rows
from ._projection_status import Monitor, ProjectionStatus
from ._projection_wait import includes_aggregates, includes_events, wait
from ._query import texts
from ._types import Aggregate, Event, Order


class _Projection(ABC):
    def __init__(self, tables: Tables) -> None:
        for role, name in [("name", tables.rows.name), ("replaces", tables.replaces)]:
            is_valid = isinstance(name, str) and re.fullmatch(r"[A-Za-z0-9_.-]{1,100}", name)
            if not is_valid and (role, name) != ("replaces", None):
                raise ValueError(f"{role} must have 1 to 100 letters, digits, '-', '_' or '.', not {name!r}")
        if tables.replaces == tables.rows.name:
            raise ValueError("a projection cannot replace itself; give the new one another name and other tables")
        _check_functions(connect=tables.connect, reset=tables.reset)
        _check_optional_functions(switch=tables.switch)
        if hasattr(tables.connect, "commit"):
            raise TypeError("connect must be a function that opens a connection, not a connection")
        if tables.switch and not tables.replaces:
            raise ValueError("switch needs `replaces`, the name of the old projection")
        self._tables = tables
        self._monitor = Monitor(tables.rows.name)

    def run(self, stop: threading.Event | None = None) -> None:
        """Applies changes until `stop` is set, or until another projection replaces this one.

        It waits while the database or the store is busy or away. It raises their other errors, and those of your
        functions.
        """
        self._monitor = monitor = Monitor(self._tables.rows.name)
        self._copy(monitor, stop or threading.Event()).run()

    def rebuild(self) -> None:
        """Empties the tables, and deletes the dead letters. A projection that runs then fills the tables again."""
        rebuild(self._tables)

    def status(self) -> ProjectionStatus:
        """Returns the lag, the problem and the number of dead letters, as the last call of `run` sees them."""
        return self._monitor.status()

    @abstractmethod
    def _copy(self, monitor: Monitor, stop: threading.Event) -> Copy: ...


class Projection(_Projection):
    """Keeps tables up to date. Each event changes them exactly once (docs/develop/read-models.md).

    `connect` opens a connection of `sqlite3` or `psycopg`, or is a pool's `connection`. The other functions get a cursor
    of the database, within a transaction that they must not end:

    - `reset(db)` makes the tables exist and be empty, at the first start and in a rebuild.
    - `apply(db, event)` changes them by one event. If it fails, `on_error` ends `run`, skips the event, or parks it in
      the table anabranch_dead_letters.
    - `undo(db, lost)` removes the effects of lost events. With `give_up_after`, it also gets the events that the region
      has lacked for so many seconds.
    - `forget(db, subject)` erases the data of a forgotten subject.
    - `switch(db)` runs once, when this projection has caught up and takes over from the one that it `replaces`.
    - `count_losers=True` applies each event at once, even if it loses under a conflict policy. By default, an event
      that can lose waits until all regions hold it, and losers are left out.

    The other options are those of `Client.follow`.
    """

    def __init__(
        self, client: Client | AsyncClient, name: str, *, connect: Callable[[], Any], reset: Callable[[Any], object],
        apply: Callable[[Any, Event], object], category: str = _OMITTED, types: Sequence[str] = (),
        order: Order = "regional", upcast: bool = False, on_error: OnError = "stop",
        undo: Callable[[Any, list[LostEvents]], object] | None = None, give_up_after: float | None = None,
        forget: Callable[[Any, str], object] | None = None, replaces: str | None = None,
        switch: Callable[[Any], object] | None = None, count_losers: bool = False, with_truncations: bool = False,
    ) -> None:
        _check_functions(apply=apply)
        _check_optional_functions(undo=undo, forget=forget)
        if on_error not in ("stop", "skip", "park"):
            raise ValueError(f'on_error must be "stop", "skip" or "park", not {on_error!r}')
        if give_up_after is not None and (type(give_up_after) not in (int, float) or not give_up_after >= 0):
            raise ValueError(f"give_up_after must be 0 or more seconds, not {give_up_after!r}")
        if give_up_after is not None and not undo:
            raise ValueError("give_up_after needs `undo`, which removes the effects of the events")
        types = texts("types", types)
        self._request = _selection(_OMITTED, category, types, order)
        self._request.upcast = upcast
        rows = Rows(name, forgets=forget is not None)
        super().__init__(Tables(_blocking(client), rows, self._request.category, connect, reset, replaces, switch))
        selection = {
            "category": category, "types": types, "order": order, "upcast": upcast, "without_losers": not count_losers,
            "with_truncations": with_truncations,
        }
        self._options = EventOptions(selection, apply, on_error, undo, give_up_after, forget)

    def wait(self, token: bytes, timeout: float = 10) -> None:
        """Returns once the tables have all events of a session token. The projection may run in another process.

        It only reads. After `timeout` it raises `Behind`, or `Unavailable` if the store could not tell.
        """
        if self._options.selection["order"] == "global":
            raise ValueError("only a projection in regional order can be awaited")
        wait(self._tables, partial(includes_events, self._request), token, timeout)

    def _copy(self, monitor: Monitor, stop: threading.Event) -> Copy:
        return EventCopy(self._tables, self._options, monitor, stop)


class AggregateProjection(_Projection):
    """Keeps tables equal to the aggregates of a category.

    The options are those of `Projection`, but `apply(db, aggregate)` gets each aggregate that may have changed. It must
    replace the aggregate's rows, or remove them unless it `exists`. `reset` also runs when the tables have events that the
    store lacks, as after the failure of a region.
    """

    def __init__(
        self, client: Client | AsyncClient, name: str, *, category: str, connect: Callable[[], Any],
        reset: Callable[[Any], object], apply: Callable[[Any, Aggregate], object], replaces: str | None = None,
        switch: Callable[[Any], object] | None = None,
    ) -> None:
        _check_functions(apply=apply)
        if not isinstance(category, str):
            raise TypeError(f"category must be a text, not {category!r}")
        super().__init__(Tables(_blocking(client), Rows(name), category, connect, reset, replaces, switch))
        self._apply = apply

    def wait(self, token: bytes, timeout: float = 10) -> None:
        """Returns once the tables have all events of a session token, as `Projection.wait` does."""
        wait(self._tables, partial(includes_aggregates, self._tables.category), token, timeout)

    def _copy(self, monitor: Monitor, stop: threading.Event) -> Copy:
        return AggregateCopy(self._tables, self._apply, monitor, stop)


def _blocking(client: Client | AsyncClient) -> Client:
    return client._blocking if isinstance(client, AsyncClient) else client


def _check_functions(**functions: object) -> None:
    for role, function in functions.items():
        if not callable(function):
            raise TypeError(f"{role} must be a function, not {function!r}")


def _check_optional_functions(**functions: object) -> None:
    _check_functions(**{role: function for role, function in functions.items() if function is not None})
