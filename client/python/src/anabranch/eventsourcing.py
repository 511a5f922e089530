"""Recorder for the dynamic consistency boundaries of the package `eventsourcing`.

That package numbers events from 1 without gaps. So an application is one stream, and a position is a revision plus 1.
The stream needs a home, which makes the positions equal in all regions.
"""
import json
from asyncio import CancelledError
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

from eventsourcing.dcb import api, persistence
from eventsourcing.dcb.popo import SimpleDCBReadResponse
from eventsourcing.persistence import InfrastructureFactoryError, IntegrityError, ProgrammingError, TrackingRecorder

from . import _cancel
from ._client import Client
from ._errors import ConditionFailed
from ._query import Condition, EventQuery, QueryItem
from ._types import MARKERS, Event, Login, NewEvent, Tls

__all__ = ["Factory", "Recorder"]

# The store sorts tags. This key of the metadata has their places in that order, if they were given in another one.
_TAG_ORDER = "tag-order"


class Recorder(api.DCBRecorder):
    """Events of one application, in `stream`. Until that has a home, appends with a condition raise `Invalid`."""

    def __init__(self, client: Client, stream: str) -> None:
        if not stream:
            raise ValueError(f"stream must be a name, not {stream!r}")
        self.client = client
        self.stream = stream

    def read(
        self, query: api.DCBQuery | None = None, *, after: int | None = None, limit: int | None = None
    ) -> api.DCBReadResponse:
        # The head comes first. A later one could cover an event that the read has missed.
        newest = list(self.client.read(self.stream, backwards=True, limit=1)) if limit is None else []
        events: list[api.DCBSequencedEvent] = []
        if limit != 0:
            # A marker counts towards the store's limit.
            read = self.client.read(
                self._query(query), from_revision=after or None, limit=limit + 1 if limit else 0, payloads_required=True
            )
            events = list(islice((_sequenced(each) for each in read if each.type not in MARKERS), limit))
        positions = [each.revision + 1 for each in newest] + [each.position for each in events[-1:]]
        return SimpleDCBReadResponse(iter(events), max(positions, default=None))

    def append(self, events: Sequence[api.DCBEvent], condition: api.DCBAppendCondition | None = None) -> int:
        if not events:
            raise ProgrammingError("an append needs at least one event")
        ours = None
        if condition is not None:
            after = self._cursor(condition.after, for_condition=True)
            ours = Condition(self._query(condition.fail_if_events_match), after, strict=True)
        try:
            appended = self.client.append([_new_event(self.stream, each) for each in events], condition=ours)
        except ConditionFailed as failed:
            raise IntegrityError(str(failed)) from failed
        return appended.revisions[self.stream] + 1

    def subscribe(self, query: api.DCBQuery | None = None, *, after: int | None = None) -> api.DCBSubscription[Any]:
        return _Subscription(self, query, after)

    def _query(self, query: api.DCBQuery | None) -> EventQuery:
        items = query.items if query else []
        return EventQuery([QueryItem(types=each.types, tags=each.tags) for each in items], stream=self.stream)

    def _cursor(self, position: int | None, *, for_condition: bool = False) -> bytes | None:
        """Returns a cursor that covers the events up to a position, as far as the region holds them."""
        if not position:
            return None
        events, cursor = self.client.read_with_cursor(self.stream, from_revision=position - 1, limit=1)
        # A later event comes only if all up to the position are deleted.
        if not events or events[0].revision < position:
            return cursor
        # Without a cursor, the store would not count the deletion.
        if for_condition and events[0].type in MARKERS:
            raise IntegrityError(f"{self.stream} was deleted after position {position}")
        return None


class _Subscription(api.DCBSubscription[Recorder]):
    def __init__(self, recorder: Recorder, query: api.DCBQuery | None, after: int | None) -> None:
        super().__init__(recorder, query, after)
        self._cancellation = _cancel.Cancellation()
        batches = recorder.client.follow(recorder._query(query), cursor=recorder._cursor(after), payloads_required=True)
        self._events: Iterator[Event] = (
            each for batch in batches for each in batch.events
            if each.revision >= (after or 0) and each.type not in MARKERS
        )

    def stop(self) -> None:
        super().stop()
        self._cancellation.cancel()

    def __next__(self) -> api.DCBSequencedEvent:
        outer = _cancel.current.set(self._cancellation)
        try:
            _cancel.check()
            return _sequenced(next(self._events))
        except CancelledError:
            raise StopIteration from None
        finally:
            _cancel.current.reset(outer)


class Factory(persistence.DCBInfrastructureFactory[TrackingRecorder]):
    """Factory that `PERSISTENCE_MODULE=anabranch.eventsourcing` selects. The README lists its settings."""

    def __init__(self, env: Any) -> None:
        super().__init__(env)
        endpoints = self._required("ANABRANCH_ENDPOINT").replace(",", " ").split()
        paths = [self.env.get(f"ANABRANCH_{name}") for name in ("CA", "CERT", "KEY")]
        tls = Tls(*(Path(path).read_bytes() if path else None for path in paths)) if any(paths) else None
        user = self.env.get("ANABRANCH_USER")
        login = Login.password(user, self._required("ANABRANCH_PASSWORD")) if user else None
        self.client = Client(endpoints, tls=tls, login=login)

    def dcb_recorder(self) -> Recorder:
        return Recorder(self.client, self.env.get("ANABRANCH_STREAM") or f"dcb-{self.env.name}")

    def close(self) -> None:
        self.client.close()

    def _required(self, name: str) -> str:
        if value := self.env.get(name):
            return value
        raise InfrastructureFactoryError(f"{name} is not set")


def _new_event(stream: str, event: api.DCBEvent) -> NewEvent:
    new = NewEvent(stream, event.type, event.data, tags=event.tags)
    stored = tuple(sorted(set(new.tags)))
    if new.tags == stored:
        return new
    return replace(new, metadata={_TAG_ORDER: json.dumps([stored.index(tag) for tag in new.tags])})


def _sequenced(event: Event) -> api.DCBSequencedEvent:
    tags = event.tags
    if order := event.metadata.get(_TAG_ORDER):
        tags = [tags[place] for place in json.loads(order)]
    return api.DCBSequencedEvent(api.DCBEvent(event.type, event.payload, tags), event.revision + 1)
