"""Waiting until a projection has the events of a session. It only reads, and keeps its time limit."""
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import copy_context
from dataclasses import replace

from ._client import Client
from ._errors import Behind, Invalid, Unavailable
from ._projection_copy import Tables
from ._projection_database import Database, Interrupted, Limits
from ._projection_rows import FORGOTTEN, decoded
from ._waits import finish
from .v1.aggregates_pb2 import ChangesRequest
from .v1.events_pb2 import IncludesRequest, ReadRequest

# Function that tells if a cursor has all events of the client's session.
Includes = Callable[[Client, bytes | None], bool]

# Time in which one question to the store or the database should end.
_ASK_WITHIN = 1
# Time that the first look gets, even if the caller's limit is shorter.
_FIRST_LOOK_WITHIN = 0.5
_PAUSE_MAX = 0.2


def impatient(client: Client, token: bytes = b"", within: float = _ASK_WITHIN) -> Client:
    """Returns a client with its own session, whose calls soon stop trying."""
    client = client.with_session(token)
    client._calls = replace(client._calls, timeout=within)
    return client


def includes_events(selection: ReadRequest, client: Client, cursor: bytes | None) -> bool:
    read = ReadRequest(cursor=cursor, session_token=client.session_token())
    read.MergeFrom(selection)
    answer, _ = finish(client._calls.ask(lambda node: node.events.Includes, IncludesRequest(read=read)))
    return bool(answer.includes_session)


def includes_aggregates(category: str, client: Client, cursor: bytes | None) -> bool:
    request = ChangesRequest(category=category, cursor=cursor, limit=1)
    page, _ = finish(client._calls.ask(lambda node: node.aggregates.Changes, request))
    return bool(page.includes_session)


def wait(tables: Tables, includes: Includes, token: bytes, timeout: float) -> None:
    if not isinstance(token, bytes):
        raise TypeError(f"token must be the bytes of `session_token()`, not {type(token).__name__}")
    if not token:
        return
    waiter = _Waiter(tables, includes, token, time.monotonic() + timeout)
    # `connect`, a lock or a silent node can block for any time, so the caller only waits for another thread.
    thread = threading.Thread(target=copy_context().run, args=[waiter.run], name="anabranch-wait", daemon=True)
    thread.start()
    thread.join(min(max(timeout, _FIRST_LOOK_WITHIN), threading.TIMEOUT_MAX))
    if waiter.outcome.done() and waiter.outcome.result():
        return
    obstacle = waiter.obstacle
    if isinstance(obstacle, Unavailable):
        raise obstacle
    why = f": {obstacle}" if obstacle else "; see its `status`, or `anabranch workers`"
    raise Behind(f"projection {tables.rows.name} has not caught up with the session in {timeout} s{why}")


class _Waiter:
    def __init__(self, tables: Tables, includes: Includes, token: bytes, deadline: float) -> None:
        self._tables = tables
        self._includes = includes
        self._token = token
        self._deadline = deadline
        self._pause = 0.002
        self._commits = tables.commits.get()
        self._commits_seen = self._commits.count
        self.outcome: Future[bool] = Future()
        self.obstacle: Exception | str | None = None  # reason why the last look could not compare the cursor

    def run(self) -> None:
        try:
            self.outcome.set_result(self._poll())
        except Exception as error:
            self.outcome.set_exception(error)

    def _poll(self) -> bool:
        while True:
            try:
                with Database.open(self._tables.connect, Limits(lock=_ASK_WITHIN)) as db:
                    while not self._look(db):
                        if not self._sleep():
                            return False
                    return True
            except Interrupted as error:
                self.obstacle = error
                if not self._sleep():
                    return False

    def _sleep(self) -> bool:
        """Waits for a commit in this process, or until another one may have made one. Returns false if no time is left."""
        left = self._deadline - time.monotonic()
        self._commits.wait(self._commits_seen, min(self._pause, left))
        self._commits_seen = self._commits.count
        self._pause = min(self._pause * 2, _PAUSE_MAX)
        return left > 0

    def _look(self, db: Database) -> bool:
        rows = self._tables.rows
        passed = []
        with db.reading():
            place = rows.place(db) if db.has_table("anabranch_cursors") else None
            while place and place.successor and rows.name not in passed:
                passed.append(rows.name)
                rows = replace(rows, name=place.successor)
                place = rows.place(db)
        if not place or place.successor:
            self.obstacle = f"{rows.name} has never run on this database"
            return False
        try:
            is_done = self._has_token(self._includes, place.cursor) and (
                place.forgotten is None or self._has_token(_includes_forgettings, place.forgotten)
            )
        except Unavailable as error:
            self.obstacle = error
            return False
        except Invalid as error:
            if not passed:
                raise
            advice = f"projection {passed[0]} was replaced by {rows.name}, whose cursor does not fit; wait for that one"
            raise Invalid(f"{advice}: {error}", error.refusal) from None
        self.obstacle = None
        return is_done

    def _has_token(self, includes: Includes, saved: str) -> bool:
        return includes(impatient(self._tables.client, self._token), decoded(saved))


def _includes_forgettings(client: Client, cursor: bytes | None) -> bool:
    return includes_events(ReadRequest(category=FORGOTTEN), client, cursor)
