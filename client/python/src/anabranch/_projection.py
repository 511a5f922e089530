"""Read models in SQLite or PostgreSQL, whose cursor changes in the same transaction as their tables.

A transaction first moves the cursor, on the condition that it is still in its old place. That makes any number of
copies safe, and also a commit whose outcome was unknown.
"""
import base64
import inspect
import re
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, Generic, TypeVar

from ._asyncio import AsyncClient
from ._client import _OMITTED, Client, _selection
from ._dots import Dot
from ._errors import Behind, Unavailable
from ._query import texts
from ._types import Aggregate, Event, Order
from ._waits import finish
from .v1.aggregates_pb2 import ChangesRequest

_TABLE = "CREATE TABLE IF NOT EXISTS anabranch_cursors (name TEXT PRIMARY KEY, cursor TEXT NOT NULL)"
# Most events in one look at those that wait.
_WAITING_MAX = 1000
# Time after which a cursor is saved although it has passed no selected event.
_SAVE_IDLE = 10
# Pause of a copy that another one has overtaken.
_STAND_BY = 1
# Longest wait for a changed aggregate, and most aggregates in one transaction.
_POLL = 1
_PAGE = 1000

T = TypeVar("T")


class _Tables(ABC, Generic[T]):
    """Tables with their cursor. `T` is what `apply` gets."""

    def __init__(
        self, client: Client | AsyncClient, name: str, connect: Callable[[], Any], reset: Callable[[Any], object],
        apply: Callable[[Any, T], object],
    ) -> None:
        # The name and the cursors stand in statements, because each driver marks parameters in its own way.
        if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9_.-]{1,100}", name):
            raise ValueError(f"name must have 1 to 100 letters, digits, '-', '_' or '.', not {name!r}")
        for role, function in [("connect", connect), ("reset", reset), ("apply", apply)]:
            if not callable(function):
                raise TypeError(f"{role} must be a function, not {function!r}")
        if hasattr(connect, "commit"):
            raise TypeError("connect must be a function that opens a connection, not a connection")
        self._client = client._blocking if isinstance(client, AsyncClient) else client
        self._name = name
        self._connect = connect
        self._reset = reset
        self._apply = apply
        self._is_prepared = False

    def run(self, stop: threading.Event | None = None) -> None:
        """Applies changes until `stop` is set. Raises the errors of `apply`, the database and the store."""
        stop = stop or threading.Event()
        with closing(self._open()) as connection:
            while not stop.is_set():
                self._follow(connection, stop)
                stop.wait(_STAND_BY)

    def rebuild(self) -> None:
        """Empties the tables. A projection that runs then fills them again."""
        with closing(self._open()) as connection:
            self._prepare(connection, "DO UPDATE SET cursor = ''")

    @abstractmethod
    def _follow(self, connection: Any, stop: threading.Event) -> None:
        """Applies changes until another copy or a rebuild moves the cursor."""

    def _wait(self, token: bytes, timeout: float, has_token: Callable[[Client, str], bool]) -> None:
        """Calls `has_token` with a client of the session and the saved cursor, until it returns true."""
        if not isinstance(token, bytes):
            raise TypeError(f"token must be the bytes of `session_token()`, not {type(token).__name__}")
        if not token:
            return
        client = self._client.with_session(token)
        deadline = time.monotonic() + timeout
        pause = 0.002
        with closing(self._open()) as connection:
            while not has_token(client, self._saved(connection)):
                if time.monotonic() >= deadline:
                    raise Behind(f"projection {self._name} has not caught up with the session in {timeout} s")
                time.sleep(pause)
                pause = min(pause * 2, 0.2)

    def _open(self) -> Any:
        connection = self._connect()
        if self._is_prepared:
            return connection
        try:
            try:
                _query(connection, _TABLE)
            except Exception:
                # In PostgreSQL, this fails if another copy creates the table at the same time.
                connection.rollback()
                _query(connection, _TABLE)
            self._prepare(connection, "DO NOTHING")
        except BaseException:
            connection.close()
            raise
        self._is_prepared = True
        return connection

    def _prepare(self, connection: Any, on_conflict: str) -> None:
        """Resets the tables if the projection's row is new, or if `on_conflict` changes it."""
        with _transaction(connection) as db:
            db.execute(f"INSERT INTO anabranch_cursors VALUES ('{self._name}', '') ON CONFLICT (name) {on_conflict}")
            if db.rowcount == 1:
                _check_done(self._reset(db))

    def _commit(self, connection: Any, old: str, new: str, changes: Sequence[T], reset: bool = False) -> bool:
        """Returns false, and changes nothing, if the cursor is not at `old`."""
        with _transaction(connection) as db:
            db.execute(f"UPDATE anabranch_cursors SET cursor = '{new}' WHERE name = '{self._name}' AND cursor = '{old}'")
            if db.rowcount != 1:
                return False
            if reset:
                _check_done(self._reset(db))
            for each in changes:
                _check_done(self._apply(db, each))
        return True

    def _saved(self, connection: Any) -> str:
        row = _query(connection, f"SELECT cursor FROM anabranch_cursors WHERE name = '{self._name}'")
        if row is None:
            self._is_prepared = False
            raise LookupError(f"anabranch_cursors has lost the row of {self._name}; start the projection again")
        saved = row["cursor"] if isinstance(row, dict) else row[0]
        # A database with the encoding SQL_ASCII gives bytes.
        return saved.decode() if isinstance(saved, bytes) else saved


class Projection(_Tables[Event]):
    """Keeps tables up to date. Each event changes them exactly once.

    `connect` opens a new connection of `sqlite3` or `psycopg`. `reset(db)` makes the tables exist and be empty, at the
    first start and in a rebuild. `apply(db, event)` changes them by one event. Both get a cursor of the database, within
    a transaction that they must not end. The other options are those of `Client.follow`.
    """

    def __init__(
        self, client: Client | AsyncClient, name: str, *, connect: Callable[[], Any], reset: Callable[[Any], object],
        apply: Callable[[Any, Event], object], category: str = _OMITTED, types: Sequence[str] = (),
        order: Order = "regional", upcast: bool = False,
    ) -> None:
        super().__init__(client, name, connect, reset, apply)
        types = texts("types", types)
        self._request = _selection(_OMITTED, category, types, order)
        self._request.upcast = upcast
        self._selection: dict[str, Any] = {"category": category, "types": types, "order": order, "upcast": upcast}

    def wait(self, token: bytes, timeout: float = 10) -> None:
        """Returns once the tables have all events of a session token. The projection may run in another process.

        It also waits for other events that the region holds already. Raises `Behind` after `timeout`.
        """
        if self._selection["order"] == "global":
            raise ValueError("only a projection in regional order can be awaited")
        wanted: set[Dot | None] | None = None

        def has_token(client: Client, saved: str) -> bool:
            nonlocal wanted
            waiting = self._waiting(client, saved)
            if len(waiting) < _WAITING_MAX:
                wanted = waiting if wanted is None else wanted & waiting
            return wanted == set()

        self._wait(token, timeout, has_token)

    def _waiting(self, client: Client, saved: str) -> set[Dot | None]:
        request = type(self._request)(max_events=_WAITING_MAX, cursor=_decoded(saved))
        request.MergeFrom(self._request)
        return {each.dot for each in client._read(request, False)}

    def _follow(self, connection: Any, stop: threading.Event) -> None:
        saved = self._saved(connection)
        saved_at = time.monotonic()
        # A session of its own keeps lost events from outlasting a rebuild. With health, batches also come in an outage.
        client = self._client.with_session()
        batches = client.follow(**self._selection, cursor=_decoded(saved), payloads_required=True, with_health=True)
        with closing(batches):
            for batch in batches:
                cursor = base64.b64encode(batch.cursor).decode()
                if batch.events or (cursor != saved and time.monotonic() - saved_at >= _SAVE_IDLE):
                    if not self._commit(connection, saved, cursor, batch.events):
                        return
                    saved, saved_at = cursor, time.monotonic()
                elif self._saved(connection) != saved:
                    return
                if stop.is_set():
                    return


class AggregateProjection(_Tables[Aggregate]):
    """Keeps tables equal to the aggregates of a category.

    The options are those of `Projection`, but `apply(db, aggregate)` gets each aggregate that may have changed. It must
    replace the aggregate's rows, or remove them unless it `exists`. `reset` also runs when the tables have events that the
    store lacks, as after the failure of a region.
    """

    def __init__(
        self, client: Client | AsyncClient, name: str, *, category: str, connect: Callable[[], Any],
        reset: Callable[[Any], object], apply: Callable[[Any, Aggregate], object],
    ) -> None:
        super().__init__(client, name, connect, reset, apply)
        if not isinstance(category, str):
            raise TypeError(f"category must be a text, not {category!r}")
        self._category = category

    def wait(self, token: bytes, timeout: float = 10) -> None:
        """Returns once the tables have all events of a session token. Raises `Behind` after `timeout`."""

        def has_token(client: Client, saved: str) -> bool:
            request = ChangesRequest(category=self._category, cursor=_decoded(saved), limit=1)
            page, _ = finish(client._calls.ask(lambda node: node.aggregates.Changes, request))
            return bool(page.includes_session)

        self._wait(token, timeout, has_token)

    def _follow(self, connection: Any, stop: threading.Event) -> None:
        saved = self._saved(connection)
        saved_at = time.monotonic()
        after = _decoded(saved) or b""
        while not stop.is_set():
            try:
                page = self._client.changes(self._category, after, limit=_PAGE, wait=_POLL)
            except Unavailable as error:
                if error.reason != "not_caught_up":
                    return
                after = b""
                continue
            after = page.cursor
            cursor = base64.b64encode(after).decode()
            if page.aggregates or page.reset or (cursor != saved and time.monotonic() - saved_at >= _SAVE_IDLE):
                if not self._commit(connection, saved, cursor, page.aggregates, page.reset and bool(saved)):
                    return
                saved, saved_at = cursor, time.monotonic()
            elif self._saved(connection) != saved:
                return


def _decoded(saved: str) -> bytes | None:
    """Decodes a saved cursor. Text that passes is safe in a statement."""
    return base64.b64decode(saved, validate=True) or None


def _query(connection: Any, sql: str) -> Any:
    """Returns the first row, if there is one, and leaves no transaction open."""
    with closing(connection.cursor()) as db:
        db.execute(sql)
        row = db.fetchone() if db.description else None
    connection.commit()
    return row


@contextmanager
def _transaction(connection: Any) -> Iterator[Any]:
    """After an error, the caller closes the connection, which rolls the transaction back."""
    with closing(connection.cursor()) as db:
        # This begins a transaction in every mode of sqlite3. PostgreSQL refuses it with autocommit.
        db.execute("SAVEPOINT anabranch")
        yield db
        try:
            db.execute("RELEASE anabranch")
        except Exception as error:
            raise RuntimeError(
                f"the projection's transaction has failed: {error}. If `apply` or `reset` commits, as `executescript`"
                " does, remove that and rebuild"
            ) from error
    connection.commit()


def _check_done(result: object) -> None:
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("`apply` and `reset` must be plain functions, without `async` or `yield`")
