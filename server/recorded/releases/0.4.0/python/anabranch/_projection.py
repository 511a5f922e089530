"""Read models in SQLite or PostgreSQL, whose cursor changes in the same transaction as their tables.

A transaction first moves the cursor, on the condition that it is still in its old place. That makes any number of
copies safe, and also a commit whose outcome was unknown.
"""
import base64
import inspect
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any
from ._asyncio import AsyncClient
from ._client import _OMITTED, Client, _selection
from ._dots import Dot
from ._errors import Behind
from ._query import texts
from ._types import Event, Order
_TABLE = 'CREATE TABLE IF NOT EXISTS anabranch_cursors (name TEXT PRIMARY KEY, cursor TEXT NOT NULL)'
_WAITING_MAX = 1000
_SAVE_IDLE = 10
_STAND_BY = 1

class Projection:
    """Keeps tables up to date. Each event changes them exactly once.

    `connect` opens a new connection of `sqlite3` or `psycopg`. `reset(db)` makes the tables exist and be empty, at the
    first start and in a rebuild. `apply(db, event)` changes them by one event. Both get a cursor of the database, within
    a transaction that they must not end. The other options are those of `Client.follow`.
    """

    def __init__(self, client: Client | AsyncClient, name: str, *, connect: Callable[[], Any], reset: Callable[[Any], object], apply: Callable[[Any, Event], object], category: str=_OMITTED, types: Sequence[str]=(), order: Order='regional', upcast: bool=False) -> None:
        if not isinstance(name, str) or not re.fullmatch('[A-Za-z0-9_.-]{1,100}', name):
            raise ValueError(f"name must have 1 to 100 letters, digits, '-', '_' or '.', not {name!r}")
        for role, function in [('connect', connect), ('reset', reset), ('apply', apply)]:
            if not callable(function):
                raise TypeError(f'{role} must be a function, not {function!r}')
        if hasattr(connect, 'commit'):
            raise TypeError('connect must be a function that opens a connection, not a connection')
        types = texts('types', types)
        self._request = _selection(_OMITTED, category, types, order)
        self._request.upcast = upcast
        self._selection: dict[str, Any] = {'category': category, 'types': types, 'order': order, 'upcast': upcast}
        self._client = client._blocking if isinstance(client, AsyncClient) else client
        self._name = name
        self._connect = connect
        self._reset = reset
        self._apply = apply
        self._is_prepared = False

    def run(self, stop: threading.Event | None=None) -> None:
        pass

    def rebuild(self) -> None:
        pass

    def wait(self, token: bytes, timeout: float=10) -> None:
        pass

    def _waiting(self, client: Client, saved: str) -> set[Dot | None]:
        pass

    def _open(self) -> Any:
        pass

    def _prepare(self, connection: Any, on_conflict: str) -> None:
        pass

    def _follow(self, connection: Any, stop: threading.Event) -> None:
        pass

    def _commit(self, connection: Any, old: str, new: str, events: list[Event]) -> bool:
        pass

    def _saved(self, connection: Any) -> str:
        pass

def _decoded(saved: str) -> bytes | None:
    pass

def _query(connection: Any, sql: str) -> Any:
    pass

@contextmanager
def _transaction(connection: Any) -> Iterator[Any]:
    pass

def _check_done(result: object) -> None:
    pass
