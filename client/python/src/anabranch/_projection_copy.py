"""One running copy of a projection: the part that events and aggregates have in common.

A transaction first moves the cursors, on the condition that they are still in their old place. That makes any number
of copies safe, and also a commit whose outcome was unknown. After any trouble, a copy begins again at the saved place.
"""
import inspect
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from ._client import Client
from ._errors import Refused, WriteLost
from ._process import PerProcess
from ._projection_commits import Commits
from ._projection_database import Database, Interrupted, Limits
from ._projection_rows import CURSORS, Place, Rows, encoded
from ._projection_status import Monitor, ProjectionProblem
from ._types import Event

# Time after which a cursor is saved although it has passed no selected event.
_SAVE_IDLE = 10
# Pause of a copy that another one has overtaken, or whose database has failed.
_STAND_BY = 1
# Longest wait for a lock. It outlasts the transaction of a frozen copy.
_LOCK_WITHIN = 5

NO_NODE = ProjectionProblem("no node answers, or its region has no leader; retrying. See `anabranch status`")
_DATABASE = "the database is busy or away; retrying. Check its locks, its disk and the connection"


@dataclass(frozen=True)
class Tables:
    """Options that both kinds of projection have."""

    client: Client
    rows: Rows
    category: str
    connect: Callable[[], Any]
    reset: Callable[[Any], object]
    replaces: str | None
    switch: Callable[[Any], object] | None
    commits: PerProcess[Commits] = field(default_factory=lambda: PerProcess(Commits))


class Failed(Exception):
    """A function of the application has failed. This keeps its errors apart from those of the store."""

    def __init__(self, error: Exception, role: str, on: str = "", event: Event | None = None, remedy: str = "") -> None:
        super().__init__(error)
        self.error = error
        self.summary = f"`{role}` has failed with {type(error).__name__}" + (f" on {on}" if on else "")
        remedy = remedy or ("or set `on_error` to skip or park the event" if event else "and start the projection again")
        self.problem = ProjectionProblem(f"{self.summary}; correct it, {remedy}", event)

    def explained(self, projection: str) -> Exception:
        """Returns the application's error, with the event and the remedy."""
        # An exception may refuse new attributes, and Python 3.10 has no notes.
        with suppress(AttributeError):
            if self.problem.event:
                self.error.event = self.problem.event  # type: ignore[attr-defined]
            self.error.add_note(f"projection {projection}: {self.problem.reason}")
        return self.error


class CannotForget(Failed):
    """An event has a subject, but the projection would keep its rows after the subject is forgotten."""

    def __init__(self, described: str, event: Event) -> None:
        super().__init__(ValueError(f"{described} has a subject, whose rows must be erased if it is forgotten; pass `forget`"), "apply")
        self.problem = ProjectionProblem("stopped, because an event has a subject and `forget` is missing", event)


class Copy(ABC):
    """State of one call of `run`."""

    _db: Database
    _place: Place  # as last read or written

    def __init__(self, tables: Tables, monitor: Monitor, stop: threading.Event) -> None:
        self._tables = tables
        self._rows = tables.rows
        self._monitor = monitor
        self._stop = stop
        self._is_prepared = False
        self._must_switch = tables.replaces is not None
        self._saved_at = 0.0

    def run(self) -> None:
        with self._monitor.reporting(self._tables.client._calls.regions, self._tables.category):
            try:
                return self._run_with_retries()
            except Failed as failed:
                error = failed.explained(self._rows.name)
                self._monitor.show(failed.problem)
            except Exception as other:
                error = other
                self._monitor.show(_stopped_by(error), error)
            raise error

    @abstractmethod
    def _follow(self) -> bool:
        """Applies changes until the copy has to begin again. Returns true if it should do so without a pause."""

    def _prepare(self) -> None:
        """Resets the tables if the projection is new."""
        self._db.create(CURSORS)
        with self._db.transaction():
            if self._rows.create(self._db):
                self._call("reset", self._tables.reset)

    def _run_with_retries(self) -> None:
        limits = Limits(_LOCK_WITHIN)
        while not self._stop.is_set():
            try:
                with Database.open(self._tables.connect, limits) as self._db:
                    return self._run_connected()
            except Interrupted as error:
                cause = error.__cause__
                event = cause.problem.event if isinstance(cause, Failed) else None
                self._monitor.show(ProjectionProblem(_DATABASE, event), error)
                self._stop.wait(_STAND_BY)

    def _run_connected(self) -> None:
        if not self._is_prepared:
            self._prepare()
            self._is_prepared = True
        while not self._stop.is_set():
            self._place = self._load()
            self._saved_at = time.monotonic()
            if self._place.successor:
                self._monitor.log(f"ends, because {self._place.successor} has replaced it")
                self._monitor.behind_since = None
                return
            if not self._follow():
                self._stop.wait(_STAND_BY)

    def _load(self) -> Place:
        with self._db.reading():
            place = self._rows.place(self._db)
            self._monitor.dead_letters = self._rows.dead_letters(self._db)
            self._monitor.has_gap = self._rows.has_gap(self._db)
        if place is None or (self._rows.forgets and place.forgotten is None):
            raise LookupError(f"anabranch_cursors has lost a row of {self._rows.name}; start the projection again")
        return place

    def _advance(self, cursor: bytes, work: Callable[[], object] | None) -> bool:
        """Commits a batch, or only its cursor from time to time. Returns false if another copy has moved the cursor."""
        place = Place(encoded(cursor), self._place.forgotten)
        if work or (place != self._place and time.monotonic() - self._saved_at >= _SAVE_IDLE):
            return self._commit(place, work)
        return self._load() == self._place

    def _commit(self, place: Place, work: Callable[[], object] | None) -> bool:
        """Returns false, and changes nothing, if another copy or a rebuild has moved a cursor."""
        with self._db.transaction():
            is_moved = self._rows.move(self._db, self._place, place)
            if is_moved and work:
                work()
        if is_moved:
            self._place, self._saved_at = place, time.monotonic()
            self._tables.commits.get().add()
        return is_moved

    def _switch(self) -> bool:
        """Replaces the old projection, if that is still to do. Returns false if another copy has moved a cursor."""

        def work() -> None:
            if Rows(self._tables.replaces or "").point_to(self._db, self._rows.name) and self._tables.switch:
                self._call("switch", self._tables.switch)

        if self._must_switch:
            self._must_switch = not self._commit(self._place, work)
        return not self._must_switch

    def _call(self, role: str, function: Callable[..., object], *values: object) -> None:
        """Calls a function of the application, within a transaction."""
        try:
            result = function(self._db.cursor, *values)
        except Exception as error:
            raise Failed(error, role) from error
        check_done(result)


def rebuild(tables: Tables) -> None:
    limits = Limits(lock=0)
    while True:
        idle = limits.idle
        try:
            with Database.open(tables.connect, limits) as db:
                db.create(CURSORS)
                with db.transaction():
                    tables.rows.clear(db)
                    check_done(tables.reset(db.cursor))
            return
        except Interrupted as interrupted:
            error = interrupted.__cause__ or interrupted
        # Only a slow `reset` gets another try, with a longer limit.
        if limits.idle == idle:
            raise error


def _stopped_by(error: Exception) -> ProjectionProblem:
    if isinstance(error, WriteLost):
        return ProjectionProblem("stopped, because the tables have lost events; rebuild them, or give it `undo`")
    if isinstance(error, Refused) and error.refusal.invalid.field == "cursor.installation":
        return ProjectionProblem("stopped, because the tables belong to another installation; rebuild them")
    if isinstance(error, Refused) and error.reason == "denied":
        return ProjectionProblem("stopped, because its user may not read the events; see `anabranch access allow`")
    return ProjectionProblem(f"stopped with {type(error).__name__}; see the application's log")


def check_done(result: object) -> None:
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("`apply`, `reset` and the others must be plain functions, without `async` or `yield`")
