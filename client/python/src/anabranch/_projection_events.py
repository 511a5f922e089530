"""A copy that applies events, and follows forgotten subjects and lost events.

No payload may be applied after `forget` has erased its subject. So a subscription has a session that covers all
forgettings up to the second cursor, and each of its commits requires that this cursor has not moved.
"""
import threading
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Literal

from ._client import Client
from ._dots import LostEvents
from ._errors import Unavailable, WriteLost
from ._projection_copy import NO_NODE, CannotForget, Copy, Failed, Tables, check_done
from ._projection_rows import DEAD_LETTERS, FORGOTTEN, Place, decoded, dot_text, encoded
from ._projection_status import Monitor, ProjectionProblem
from ._projection_wait import impatient
from ._types import Batch, Event, GivenUp
from .v1.events_pb2 import ReadRequest

OnError = Literal["stop", "skip", "park"]

# Least time between two looks for forgotten subjects. An idle subscription gets a batch each second.
_LOOK_EVERY = 0.9
_SUBJECTS_MAX = 100
# Time after a fail-over until a failing subscription is replaced. Its session may need events that its cursor does not.
_RENEW_AFTER = 10

_MISSING = ProjectionProblem(
    "the region lacks events that the tables have; waiting. Bring their region back or remove it,"
    " or set `undo` and `give_up_after` (docs/develop/lost-events.md)"
)
_MISSING_FOR_NOW = ProjectionProblem(
    "the region lacks events that the tables have; they are undone after `give_up_after`, unless they arrive"
)


@dataclass(frozen=True)
class EventOptions:
    selection: dict[str, Any]
    apply: Callable[[Any, Event], object]
    on_error: OnError
    undo: Callable[[Any, list[LostEvents]], object] | None
    give_up_after: float | None
    forget: Callable[[Any, str], object] | None


@dataclass(frozen=True)
class _Loss:
    place: Place  # saved place without the lost events
    events: list[LostEvents]  # ranges to undo; empty if only forgettings are lost
    has_forgettings: bool


class EventCopy(Copy):
    def __init__(self, tables: Tables, options: EventOptions, monitor: Monitor, stop: threading.Event) -> None:
        super().__init__(tables, monitor, stop)
        self._options = options
        self._calls = tables.client._calls
        self._missing_since: float | None = None
        self._failed: Failed | None = None  # last failure of `apply`

    def _prepare(self) -> None:
        if self._options.on_error == "park":
            self._db.create(DEAD_LETTERS)
        super()._prepare()

    def _follow(self) -> bool:
        try:
            return self._subscribe()
        except Unavailable as error:
            return self._examine(str(error))
        except WriteLost as error:
            if not self._options.undo:
                raise
            failure = str(error)
        if loss := self._loss(missing=False):
            self._give_up(loss)
            return True
        return self._examine(failure)

    def _subscribe(self) -> bool:
        client = self._new_session()
        look = ReadRequest(category=FORGOTTEN, cursor=decoded(self._place.forgotten))
        if self._forget(client, look):
            return True
        looked_at = worked_at = time.monotonic()
        renew_after = self._calls.regions.patience + _RENEW_AFTER
        is_live = False
        # With health, batches also come in an outage.
        cursor = decoded(self._place.cursor)
        batches = client.follow(**self._options.selection, cursor=cursor, payloads_required=True, with_health=True)
        with closing(batches):
            for batch in batches:
                is_live = is_live or batch.caught_up
                if not self._take(batch, is_live):
                    return False
                if batch.events or not batch.problem:
                    worked_at, self._missing_since = time.monotonic(), None
                elif self._examine(batch.problem) or time.monotonic() - worked_at >= renew_after:
                    return True
                if self._stop.is_set():
                    break
                if time.monotonic() - looked_at >= _LOOK_EVERY:
                    if self._forget(self._new_session(), look):
                        return True
                    looked_at = time.monotonic()
        return False

    def _new_session(self) -> Client:
        """Returns a client without earlier events, which may be lost. Its reads try just long enough to fail over."""
        return impatient(self._tables.client, within=min(self._calls.regions.patience + 1, self._calls.timeout))

    def _take(self, batch: Batch, is_live: bool) -> bool:
        """Returns false if another copy has moved a cursor."""
        failures: list[Failed] = []
        if batch.gap:
            with self._db.transaction():
                self._rows.note_gap(self._db)
            self._monitor.has_gap = True
        if batch.events:
            self._monitor.behind_since = min(each.unix_ms for each in batch.events) / 1000
        is_ahead = self._advance(batch.cursor, partial(self._apply, batch.events, failures) if batch.events else None)
        self._note(failures)
        if is_ahead and batch.blocked_by:
            self._monitor.behind_since = self._monitor.behind_since or time.time()
            if not batch.problem:
                self._monitor.show(ProjectionProblem(f"its next event waits for {', '.join(batch.blocked_by)}"))
            return True
        if is_live or not is_ahead:
            self._monitor.behind_since = None
        is_ahead = is_ahead and (not is_live or self._switch())
        if batch.events or (is_live and not batch.problem):
            self._monitor.clear()
        return is_ahead

    def _apply(self, events: list[Event], failures: list[Failed]) -> None:
        """Applies a batch, and adds the events that it has left out to `failures`."""
        if not self._options.forget and (event := next(filter(_has_subject, events), None)):
            raise CannotForget(_described(event), event)
        self._apply_batch(events, failures)
        self._rows.erase_errors(self._db, events)

    def _apply_batch(self, events: list[Event], failures: list[Failed]) -> None:
        if self._options.on_error == "stop":
            return self._apply_all(events)
        # A savepoint for each event is slow, so only a batch that has failed gets them.
        if not self._attempt(events):
            return
        for event in events:
            if failed := self._attempt([event]):
                failures.append(failed)
                if self._options.on_error == "park":
                    self._rows.park(self._db, event, failed.error)

    def _attempt(self, events: list[Event]) -> Failed | None:
        self._failed = None
        try:
            return self._db.attempt(partial(self._apply_all, events), Failed)
        except RuntimeError:  # the savepoint is gone
            if not ((failed := self._failed) and (event := failed.problem.event)):
                raise
        remedy = "because its error has also ended the transaction, as `OR ROLLBACK` does"
        raise Failed(failed.error, "apply", _described(event), event, remedy)

    def _apply_all(self, events: list[Event]) -> None:
        for event in events:
            self._monitor.applying = (event, time.monotonic())
            try:
                result = self._options.apply(self._db.cursor, event)
            except Exception as error:
                self._failed = Failed(error, "apply", _described(event), event)
                raise self._failed from error
            finally:
                self._monitor.applying = None
            check_done(result)

    def _note(self, failures: list[Failed]) -> None:
        """Logs and counts the events that a committed batch has left out."""
        parks = self._options.on_error == "park"
        for failed in failures:
            self._monitor.log(f"{failed.summary}; it is {'parked' if parks else 'skipped'}")
            self._monitor.dead_letters += parks

    def _forget(self, client: Client, look: ReadRequest) -> bool:
        """Calls `forget` for the subjects after the cursor of `look`. Returns true if there were any.

        Otherwise, the session of `client` then covers all earlier forgettings.
        """
        if not (forget := self._options.forget):
            return False
        look.max_events = _SUBJECTS_MAX
        subjects = [each.stream.removeprefix(f"{FORGOTTEN}-") for each in client._read(look, False)]

        def work() -> None:
            for subject in subjects:
                self._call("forget", forget, subject)

        if subjects:
            self._commit(replace(self._place, forgotten=encoded(look.cursor)), work)
        return bool(subjects)

    def _examine(self, failure: str) -> bool:
        """Shows why the store gives no events. Returns true if it has given missing events up."""
        loss = self._loss(missing=True)
        if not loss:
            self._missing_since = None
            self._monitor.show(NO_NODE, failure)
            return False
        patience = self._options.give_up_after
        self._monitor.show(_MISSING if patience is None else _MISSING_FOR_NOW)
        self._missing_since = self._missing_since or time.monotonic()
        if patience is None or time.monotonic() - self._missing_since < patience:
            return False
        self._give_up(loss)
        return True

    def _loss(self, *, missing: bool) -> _Loss | None:
        """Asks what the saved place would lose. Returns None if that is nothing, or if no node answers."""

        def without_lost(saved: str | None) -> GivenUp:
            # With an empty session, the ranges come only from the cursor.
            return impatient(self._tables.client).give_up(decoded(saved), missing=missing)

        try:
            events = without_lost(self._place.cursor)
            subjects = without_lost(self._place.forgotten) if self._rows.forgets else None
        except Unavailable:
            return None
        place = Place(encoded(events.cursor), encoded(subjects.cursor) if subjects else None)
        has_forgettings = bool(subjects and subjects.lost)
        return _Loss(place, events.lost, has_forgettings) if events.lost or has_forgettings else None

    def _give_up(self, loss: _Loss) -> None:
        """Undoes the events in the transaction that takes them out of the cursor. So they count once if they return."""

        def work() -> None:
            if loss.events and self._options.undo:
                self._rows.unpark(self._db, loss.events)
                self._call("undo", self._options.undo, loss.events)

        self._missing_since = None
        if self._commit(loss.place, work):
            for each in loss.events:
                self._monitor.log(f"has undone the events {each.first} to {each.last} of {each.region}")
            if loss.has_forgettings:
                self._monitor.log("the forgetting of a subject is lost; repeat the last calls of `forget`")


def _has_subject(event: Event) -> bool:
    return "$subject" in event.metadata and not event.is_forgotten


def _described(event: Event) -> str:
    return f"{event.type} at revision {event.revision} of {event.stream} ({dot_text(event)})"
