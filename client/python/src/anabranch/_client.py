"""The client and its calls."""
import copy
import logging
import math
import os
import threading
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, TypeVar, overload

import grpc

from . import _cursors, _json, _regions
from ._attempts import Attempts, refusal_of
from ._calls import Calls
from ._classes import Classes
from ._conflicts import Conflicts
from ._errors import Refused, RegionsShort
from ._health import Health
from ._member import HELD_MAX, Member
from ._nodes import Node, Nodes
from ._operations import Operations, fit_one_call
from ._process import PerProcess
from ._query import TAG_PREFIX, Condition, EventQuery, texts, wire_condition, wire_query
from ._recorded import event_of
from ._session import Session
from ._states import StateCache
from ._types import (
    Aggregate, Appended, Batch, ChangePage, Comparison, Delivery, Event, Expected, GivenUp, Login, NewEvent, Order,
    RetryKey, Tls, appended_of,
)
from ._update import Update, listed
from ._waits import blocking, finish, nested
from .v1 import (
    aggregates_pb2, events_pb2, groups_pb2, residency_pb2, retention_pb2, timers_pb2, transactions_pb2, types_pb2,
)

S = TypeVar("S")
# Default of a name. It differs from None, which is usually a value that is missing by mistake.
_OMITTED: Any = object()
# Longest time that a node waits for other regions to confirm an erasure.
_ERASURE_WITHIN = 6


class Client:
    """Client of a region and its fallback regions. Threads and forked processes may share it. Times are in seconds.

    `endpoints` are nodes of one region, such as `http://127.0.0.1:7101`. If a node fails, or does not answer
    within `attempt_timeout`, a call tries the next one. No attempt begins after `timeout`.

    `region` names that region. If it accepts no connection, or fails for `region_patience`, calls move to the
    `fallback_regions`, in their order. They return when the own region is healthy.

    A client cannot be pickled, so a spawned process makes its own.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        tls: Tls | None = None,
        login: Login | None = None,
        timeout: float = 10,
        attempt_timeout: float = 4,
        region: str = "",
        fallback_regions: Mapping[str, Sequence[str]] | None = None,
        region_patience: float = 3,
    ) -> None:
        own = Nodes(region, endpoints, tls, login)
        regions = _regions.connect(own, fallback_regions or {}, region_patience, tls, login)
        self._calls = Calls(regions, Session(), timeout, attempt_timeout)
        # Each producer has one append in progress at most, so its sequences arrive in order.
        # If two processes had the same producer, the appends of one would count as retries of the other.
        self._idle_producers: PerProcess[list[events_pb2.Producer]] = PerProcess(list)

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections, which the clients from `with_session` and `in_region` share."""
        for region in self._calls.regions.all:
            for node in region.all:
                node.channel.close()

    @blocking
    async def session_token(self) -> bytes:
        """Returns a token for everything that this client has written and seen. It is valid in every region."""
        await self._calls.check_cookies()
        return b"".join(await self._calls.tokens())

    def with_session(self, token: bytes = b"") -> "Client":
        """Returns a client with the same connections and its own session, which begins at `token`."""
        client = copy.copy(self)
        client._calls = replace(self._calls, session=Session(token), is_side_session=True)
        return client

    @blocking
    async def give_up(self, cursor: bytes | None = None, *, missing: bool = False) -> GivenUp:
        """Removes lost events from the session, and from a copy of `cursor`.

        With `missing`, it also removes those that the asked region lacks. If they arrive, readers get them again.
        Without a cursor, only the session changes.
        """
        if not isinstance(cursor, bytes | None):
            raise TypeError(f"cursor must be bytes, not {type(cursor).__name__}")
        given_up = await self._calls.give_up(cursor, missing)
        if cursor and given_up.cursor:
            for _, selection in _cursors.metadata_for(cursor):
                _cursors.remember(given_up.cursor, selection)
        return given_up

    def in_region(self, name: str) -> "Client":
        """Returns a client with the same connections and session, whose own region is `name`."""
        client = copy.copy(self)
        client._calls = replace(self._calls, regions=self._calls.regions.based_in(name))
        return client

    @blocking
    async def append(
        self,
        events: Iterable[NewEvent],
        *,
        expect: Mapping[str, Expected] | None = None,
        condition: Condition | None = None,
        done: Delivery | None = None,
        regions: int = 1,
        regions_within: float = 5,
        first_sent_ago: float = 0,
        timeout: float | None = None,
        expect_elsewhere: bool = False,
        retry_elsewhere: bool = False,
        own_rights_only: bool = False,
        fail_fast: bool = False,
    ) -> Appended:
        """Writes all events or none. Raises `Refused`, `Unknown` or `RegionsShort`.

        `expect` has conditions on streams. `regions` must hold the events, at most `regions_within` after this
        region does. Set `first_sent_ago` if events with these ids may have been sent before, for example before
        a restart; `math.inf` means that the time is unknown.

        `condition` has a query. If an event after its cursor matches, this raises `ConditionFailed`.

        `done` settles an event of a group in the same write. If its attempt has ended, this raises `GroupRefused`.

        An append with a condition moves to a fallback region only with `expect_elsewhere`. Two regions may then accept
        the same revision. One that may have been written moves only with `retry_elsewhere`, and may be written twice.
        A strict `condition` needs no `expect_elsewhere`, because its home checks it.

        With `own_rights_only`, a bounded counter does not ask other regions for more rights.

        With `fail_fast`, this raises `Unavailable` at once if the node is overloaded, or knows that the home is away.
        It raises `Unknown` as soon as the client leaves a region that may hold the events.
        """
        if expect is not None and not isinstance(expect, Mapping):
            raise TypeError(f"expect must map streams to conditions, such as {{'order-1': 0}}, not {expect!r}")
        idle = self._idle_producers.get()
        try:
            producer = idle.pop()
        except IndexError:
            producer = events_pb2.Producer(id=os.urandom(16), epoch=1)
        producer.sequence += 1
        tokens = await self._calls.tokens()
        request = events_pb2.AppendRequest(
            events=map(_new_event, events),
            expectations=[_expectation(*each) for each in (expect or {}).items()],
            done={"group": done.group, "receipts": [done.receipt]} if done else None,
            producer=producer,
            regions=regions,
            regions_deadline_ms=max(1, _ms(regions_within)) if regions > 1 else 0,
            session_token=b"".join(tokens),
            first_sent_ms_ago=_ms(first_sent_ago),
            own_rights_only=own_rights_only,
        )
        if condition is not None:
            request.expectations.append(wire_condition(condition))
        own = self._calls.regions.own
        stays = (_is_checked_here(request) and not expect_elsewhere) or (first_sent_ago > 0 and not retry_elsewhere)
        operations = events if isinstance(events, Operations) else None
        key = RetryKey(request, time.monotonic() - first_sent_ago, own.endpoints, expect_elsewhere, operations)
        timeout = self._calls.timeout if timeout is None else timeout
        attempts = self._attempts(key, own if stays else None, timeout)
        attempts.move_in_doubt = retry_elsewhere
        attempts.fails_fast = fail_fast
        try:
            return await self._send(key, tokens, timeout, attempts)
        finally:
            idle.append(producer)

    @blocking
    async def retry(self, key: RetryKey, *, retry_elsewhere: bool = False) -> Appended:
        """Repeats an append whose outcome is unknown, in the region that may hold it. It never raises `Refused`.

        It never writes twice, unless `retry_elsewhere` lets it move to another region. An append with a condition
        moves only if it had `expect_elsewhere`.
        """
        if key is None:
            raise TypeError("key is None: only an append has a retry key; repeat any other call itself")
        region = next((each for each in self._calls.regions.all if each.endpoints == key._endpoints), None)
        if not region:
            raise ValueError("the retry key belongs to other endpoints; another region could write twice")
        attempts = self._attempts(key, region, self._calls.timeout)
        attempts.in_doubt = True
        stays = _is_checked_here(key._request) and not key._expect_elsewhere
        attempts.may_move = attempts.move_in_doubt = retry_elsewhere and not stays
        # The first token needs fewer events than the session now has, but it may need some that were given up.
        # An expected revision keeps that token, because other events can take the revisions of lost ones.
        has_revision = any(each.HasField("revision") for each in key._request.expectations)
        if self._calls.session.gave_up_at > key._first_sent and not has_revision:
            try:
                key._request.session_token = b"".join(await self._calls.tokens())
            except Refused as refused:
                raise attempts.outcome(refused) from None
        return await self._send(key, [key._request.session_token], self._calls.timeout, attempts)

    @overload
    def update(
        self, stream: str, decide: Callable[[S], Iterable[NewEvent]], *, upcast: bool = False, cache: StateCache[S],
        **options: Any,
    ) -> Appended | None: ...
    @overload
    def update(
        self, stream: str | EventQuery, decide: Callable[[list[Event]], Iterable[NewEvent]], *, upcast: bool = False,
        strict: bool = False, **options: Any,
    ) -> Appended | None: ...
    def update(
        self, stream: str | EventQuery, decide: Callable[[Any], Iterable[NewEvent]], *, upcast: bool = False,
        strict: bool = False, cache: StateCache[Any] | None = None, **options: Any,
    ) -> Appended | None:
        """Reads a stream, and appends the events that `decide` returns for it. Returns None if there are none.

        If the stream has changed in between, this begins again, so keep side effects out of `decide`.
        After the time-out it raises `Conflict`. It never decides again after `Unknown`.
        It raises `Withheld` if the region lacks a payload. `options` are those of `append`.

        A query in place of the stream is read, and becomes the `Condition` of the append, with `strict`.

        With a `cache`, `decide` gets the stream's state, and must not change it. Only new events are then read.
        """
        update = Update(self, stream, upcast, strict, cache, options)
        while not update.is_done:
            with update.basis(update.read()) as basis:
                decided = listed(decide(basis))
            update.append(decided)
        return update.appended

    @blocking
    async def prepare_transaction(self, name: str, events: Iterable[NewEvent], *, regions: int = 1) -> bytes:
        """Stores events durably, without appending them yet. Returns the ticket for `commit` and `abort`.

        Raises `Invalid` while the name has a transaction in doubt, and `Unknown` unless `regions` have stored it in time.
        """
        request = transactions_pb2.PrepareTransactionRequest(
            name=name, events=map(_new_event, events), id=os.urandom(16), regions=regions
        )
        answer = await self._calls.write_here(lambda node: node.transactions.Prepare, request)
        return answer.ticket

    @blocking
    async def commit(self, ticket: bytes) -> None:
        """Appends the prepared events, once. It may be repeated in any region. Raises `Invalid` after an abort."""
        request = transactions_pb2.DecideTransactionRequest(ticket=ticket, commit=True)
        await self._calls.decide(request)

    @blocking
    async def abort(self, ticket: bytes) -> None:
        """Gives the prepared events up. It may be repeated in any region. Raises `Invalid` after a commit."""
        request = transactions_pb2.DecideTransactionRequest(ticket=ticket, commit=False)
        await self._calls.decide(request)

    def in_doubt(self, prefix: str = "") -> Generator[transactions_pb2.Transaction, None, None]:
        """Yields the transactions that are neither committed nor aborted, and whose names begin with `prefix`.

        A name with `/` at its end matches only that name.
        """
        if prefix is None:
            raise TypeError("prefix is None; leave it out to list all transactions")
        request = transactions_pb2.InDoubtRequest(prefix=prefix)
        for page in self._calls.pages(lambda node: node.transactions.InDoubt, request):
            yield from page.transactions

    def timers(self, stream: str = "") -> Generator[timers_pb2.Timer, None, None]:
        """Yields the timers that have not fired yet: those of a stream by id, or else all, the earliest first."""
        if stream is None:
            raise TypeError("stream is None; leave it out to list all timers")
        request = timers_pb2.ListTimersRequest(stream=stream, limit=1000)
        for page in self._calls.pages(lambda node: node.timers.List, request):
            yield from page.timers

    def read(
        self,
        stream: str | EventQuery | None = _OMITTED,
        *,
        category: str | None = _OMITTED,
        types: Sequence[str] = (),
        order: Order = "regional",
        from_revision: int | None = None,
        backwards: bool = False,
        limit: int = 0,
        upcast: bool = False,
        with_conflicts: bool = False,
        payloads_required: bool = True,
    ) -> Generator[Event, None, None]:
        """Yields the existing events of a stream, a query, a category, or else of all streams. Limit 0 means all.

        With `upcast`, old events come in the newest form of their schema. `types` matches old and new types.
        With `with_conflicts`, each event that has concurrent events has an `outcome`.

        If the region does not hold a payload, this raises `Withheld` at that event. `payloads_required=False` gives a
        placeholder instead.
        """
        request = _selection(stream, category, types, order)
        request.max_events = limit
        request.upcast = upcast
        request.with_conflicts = with_conflicts
        if backwards:
            request.direction = events_pb2.DIRECTION_BACKWARDS
        if from_revision is not None:
            request.revision = from_revision
        yield from self._read(request, payloads_required)

    def read_with_cursor(
        self, stream: str | EventQuery, *, cursor: bytes | None = None, from_revision: int | None = None,
        limit: int = 0, upcast: bool = False, payloads_required: bool = True, backwards: bool = False,
    ) -> tuple[list[Event], bytes]:
        """Returns the events of a stream or a query, and the cursor after them, even if there are none.

        The cursor is for a `Condition`, for `follow`, or for the next call, which then returns only newer events.
        A read with `backwards` begins at the end, and its cursor covers all events that existed then.
        """
        if cursor and from_revision is not None:
            raise ValueError("name a cursor or a revision, not both")
        request = _selection(stream, _OMITTED, (), "regional")
        request.MergeFrom(
            events_pb2.ReadRequest(cursor=cursor or None, revision=from_revision, max_events=limit, upcast=upcast)
        )
        if backwards:
            request.direction = events_pb2.DIRECTION_BACKWARDS
            request.with_cursor = True
        ends: list[bytes] = []
        events = list(self._read(request, payloads_required, ends))
        return events, ends[-1] if backwards else request.cursor

    def follow(
        self,
        stream: str | EventQuery | None = _OMITTED,
        *,
        category: str | None = _OMITTED,
        types: Sequence[str] = (),
        order: Order = "regional",
        cursor: bytes | None = None,
        upcast: bool = False,
        with_conflicts: bool = False,
        with_health: bool = False,
        payloads_required: bool = True,
        from_end: bool = False,
        without_losers: bool = False,
        with_truncations: bool = False,
    ) -> Generator[Batch, None, None]:
        """Yields existing and new events, from the start or after `cursor`. Reconnects without a time limit.

        With `from_end` and no cursor, it leaves out the events that exist when its first batch is requested.

        Raises `Invalid` if the cursor is of another order, or its selection left out events that this one wants.

        With `without_losers`, an event that can lose under a conflict policy waits until all regions hold it, and
        losers are left out.

        With `with_truncations`, each deletion that leaves no marker comes as an event of the type `$truncated`.

        With `with_health`, batches tell if the region is cut off. Empty ones then also come while no node answers.
        """
        request = _selection(stream, category, types, order)
        selection = _cursors.describe(request.stream, request.category, request.filter.types)
        request.follow = True
        request.upcast = upcast
        request.without_losers = without_losers
        request.with_truncations = with_truncations
        request.with_conflicts = with_conflicts
        if cursor:
            request.cursor = cursor
        elif from_end:
            request.end.SetInParent()
        attempts = self._calls.attempts(timeout=math.inf)
        health = Health()
        request.payloads_required = payloads_required is not False
        frames = self._calls.stream(lambda node: node.events.Read, request, attempts, endless=True, gaps=with_health)
        for frame in frames:
            if frame is None:
                health.lost(str(attempts.failure))
                frame = events_pb2.ReadResponse()
            elif with_health:
                health.refresh(attempts.node)
            if frame.cursor:
                request.cursor = frame.cursor
            events = list(map(event_of, frame.batch.events))
            # A selection cannot describe a query.
            cursor = request.cursor if request.HasField("query") else _cursors.remember(request.cursor, selection)
            yield Batch(
                events, cursor, frame.HasField("caught_up"), list(frame.heartbeat.blocked_by), attempts.region.name,
                list(health.cut_off_from), health.problem, _logged_gap(frame),
            )

    @blocking
    async def save(self, name: str, cursor: bytes) -> None:
        """Saves a cursor under a name, for all regions. It replaces an earlier one of that name."""
        if not cursor:
            raise ValueError("the cursor is empty")
        request = groups_pb2.SavepointRequest(name=name, cursor=cursor)
        metadata = _cursors.metadata_for(cursor)
        await self._calls.write(lambda node: node.groups.Savepoint, request, metadata=metadata)

    @blocking
    async def savepoint(self, name: str) -> bytes:
        """Returns the cursor that was saved under a name. Raises `Invalid` if there is none."""
        answer = await self._calls.call(lambda node: node.groups.Savepoint, groups_pb2.SavepointRequest(name=name))
        return answer.cursor

    @blocking
    async def create_group(
        self, group: str, *, category: str = "", regional: bool = False, timeout: float | None = None,
        attempts: int | None = None, home: str = "", types: Sequence[str] = (), cursor: bytes | None = None,
        from_end: bool = False, count_losers: bool = False,
    ) -> None:
        """Creates a consumer group for a category, or else for all streams. Repeating it has no effect.

        A member has `timeout` for an event, by default 30 s. With `attempts`, an event is parked after so many failures.
        With `regional`, each region hands out the events that were written there. Otherwise the region `home` hands out all events.

        With `types`, it has only such events. It begins after `cursor`, or else at the start, or the end with `from_end`.
        Under a conflict policy that picks winners, it gets the losers too, and is refused without `count_losers`.
        """
        if category is None:
            raise TypeError("category is None; leave it out to select all streams")
        timeout_ms = None if timeout is None else _ms(timeout)
        settings = {"category": category, "regional": regional, "timeout_ms": timeout_ms, "attempts": attempts}
        request = groups_pb2.CreateGroupRequest(group=group, settings=settings, home=home, count_losers=count_losers)
        request.settings.filter.types.extend(texts("types", types))
        if cursor:
            request.start.cursor = cursor
        elif from_end:
            request.start.end.SetInParent()
        await self._calls.write(lambda node: node.groups.Create, request)

    def consume(
        self, group: str, handler: Callable[[Delivery], object], stop: threading.Event, *, upcast: bool = False,
        at_once: int = 1,
    ) -> None:
        """Calls `handler` for the events of a group. Reconnects without a time limit until `stop` is set.

        If the handler returns, the event is done. `Park` parks it, `RetryAfter` delays it, and any other exception
        retries it. After `stop`, this settles the present events and leaves the group. If no node answers then, it
        raises `Unavailable`.

        If the handler returns a coroutine or a future, its result counts. A coroutine runs in an event loop of the
        consumer. A generator raises `TypeError`, and its event stays in the group.

        An exception of the handler is not printed, but kept as the reason. The group's time-out retries an event, but
        does not end its handler.

        `at_once` threads, including the calling one, handle events of different streams at the same time.
        """
        if not callable(handler):
            raise TypeError(f"handler must be a function, not {handler!r}")
        if type(at_once) is not int or not 1 <= at_once <= HELD_MAX:
            raise ValueError(f"at_once must be a whole number from 1 to {HELD_MAX}, not {at_once!r}")
        member = Member(group, self._calls, stop, at_once=at_once, upcast=upcast)
        member.run(lambda wire: handler(Delivery(event_of(wire.event), wire.attempt, group, wire.receipt)))

    @blocking
    async def define(self, definition: Mapping[str, Any], *, force: bool = False) -> None:
        """Declares the aggregates of a category, for all regions. Repeating it has no effect.

        A version under which stored operations or events would stop counting raises `Invalid`, unless `force` is set.
        """
        text = _json.dumps(definition, allow_nan=True)
        request = aggregates_pb2.DefineRequest(definition=text.encode(), force=force)
        await self._calls.write_here(lambda node: node.aggregates.Define, request)

    @blocking
    async def prepare(self, stream: str, operations: Iterable[Mapping[str, Any]], *, observed: bytes = b"") -> NewEvent:
        """Checks operations on an aggregate, and returns their event. Append the event to apply them.

        With the token of an aggregate as `observed`, they remove or replace only what that aggregate includes,
        and indexes refer to its lists.
        """
        request = aggregates_pb2.PrepareRequest(stream=stream, operations=_texts_of(operations), observed=observed)
        answer, _ = await self._calls.ask(lambda node: node.aggregates.Prepare, request)
        return NewEvent(stream, answer.event.type, answer.event.payload, dict(answer.event.metadata))

    @blocking
    async def operate(
        self, /, stream: str, operations: Iterable[Mapping[str, Any]], *, observed: bytes = b"", **options: Any
    ) -> Appended:
        """Prepares operations and appends their event. `options` are those of `append`."""
        operations = list(operations)
        # A subclass or a mock that replaces one of the two steps must see it.
        is_plain = [getattr(each, "__func__", None) for each in (self.prepare, self.append)] == _STEPS_OF_OPERATE
        # With fallback regions, `prepare` finds a region that works, so that the write is not in doubt in a failed one.
        has_one_region = len(self._calls.regions.all) == 1
        if is_plain and has_one_region and observed == b"" and fit_one_call(operations, options):
            return await nested(self.append, Operations(stream, _texts_of(operations)), **options)
        prepared = await nested(self.prepare, stream, operations, observed=observed)
        return await nested(self.append, [prepared], **options)

    @blocking
    async def aggregate(
        self, stream: str, *, final: bool = False, select: Iterable[str] = (), top: int = 0
    ) -> Aggregate:
        """Returns the aggregate of a stream. With `final`, it includes only the final part of the global order.

        `select` names the parts to return, such as `["title", "points[ada]", "items[0..10]"]`. With `top`, each whole map
        of counters, max, min or lww-register is a list of that many best entries.
        """
        request = aggregates_pb2.GetAggregateRequest(stream=stream, final=final, select=texts("select", select), top=top)
        answer, tokens = await self._calls.ask(lambda node: node.aggregates.Get, request)
        # The token of a final aggregate does not cover the session.
        self._calls.session.add(answer.session_token, [] if final else tokens)
        return _aggregate(answer, answer.session_token)

    def watch(self, stream: str, *, select: Iterable[str] = (), top: int = 0) -> Generator[Aggregate, None, None]:
        """Yields the aggregate now, and again after changes. Reconnects without a time limit.

        `select` and `top` are those of `aggregate`.
        """
        request = aggregates_pb2.GetAggregateRequest(stream=stream, select=texts("select", select), top=top)
        last = None
        attempts = self._calls.attempts(timeout=math.inf)
        for answer in self._calls.stream(lambda node: node.aggregates.Watch, request, attempts, endless=True):
            # A new connection begins with the present aggregate, which may have been delivered already.
            state = (answer.version, answer.events, answer.value)
            if state != last:
                yield _aggregate(answer, answer.session_token)
            last = state

    def query(
        self, category: str, where: Iterable[tuple[str, Comparison, Any]] = (), *, select: Iterable[str] = (),
        top: int = 0,
    ) -> Generator[Aggregate, None, None]:
        """Yields the aggregates of a category that meet all conditions, ordered by stream name.

        A condition names a field, or a key such as `points[ada]`. `select` and `top` are those of `aggregate`.
        """
        request = aggregates_pb2.QueryRequest(category=category, select=texts("select", select), top=top)
        for field, comparison, value in where:
            text = _json.dumps(value, allow_nan=True)
            request.conditions.add(field=field, comparison=comparison, value=text.encode())
        while True:
            page = finish(self._calls.call(lambda node: node.aggregates.Query, request))
            yield from (_aggregate(each, page.session_token) for each in page.aggregates)
            if not page.next:
                return
            request.after = page.next

    @blocking
    async def changes(self, category: str, cursor: bytes = b"", *, limit: int = 100, wait: float = 0) -> ChangePage:
        """Returns the aggregates of a category that have changed since a cursor. Without one, it begins with all.

        It waits up to `wait` for a change. It neither waits for the session, nor adds to it. If no region holds the
        cursor's events, it raises `Unavailable` with the reason `not_caught_up`: wait, or begin again.
        """
        request = aggregates_pb2.ChangesRequest(category=category, cursor=cursor, limit=limit, wait_ms=int(wait * 1000))
        calls = self._calls
        calls = replace(calls, session=Session(), timeout=calls.timeout + wait, attempt_timeout=calls.attempt_timeout + wait)
        page, _ = await calls.ask(lambda node: node.aggregates.Changes, request)
        return ChangePage([_aggregate(each, b"") for each in page.aggregates], page.cursor, page.reset, page.caught_up)

    @blocking
    async def delete(self, /, stream: str, **options: Any) -> Appended:
        """Deletes the events of a stream that the region holds, by appending a marker with the options of `append`."""
        return await nested(self.append, [NewEvent(stream, "$stream-deleted")], **options)

    @blocking
    async def tombstone(self, /, stream: str, **options: Any) -> Appended:
        """Does as `delete`. Later appends raise `Refused` with the reason `tombstoned`."""
        return await nested(self.append, [NewEvent(stream, "$stream-tombstoned")], **options)

    @blocking
    async def truncate(self, stream: str, before: int) -> None:
        """Deletes the events of a stream before a revision of the client's own region."""
        if type(before) is not int:
            raise TypeError(f"before must be a revision, not {before!r}")
        request = retention_pb2.TruncateRequest(stream=stream, before=before)
        await self._calls.write_here(lambda node: node.retention.Truncate, request)

    @blocking
    async def set_retention(
        self, *, stream: str | None = None, category: str | None = None, max_events: int | None = None,
        max_age: float | None = None, max_idle: float | None = None,
    ) -> None:
        """Replaces the rule of a stream or a category. A rule without limits keeps all events.

        With `max_idle`, a stream of the category is deleted whole once its newest event is that many seconds old.
        """
        if (category is None) == (stream is None):
            raise TypeError("name either a stream or a category")
        rule = retention_pb2.RetentionRule(stream=stream, category=category, max_events=max_events)
        for name, seconds in (("max_age", max_age), ("max_idle", max_idle)):
            if seconds is None:
                continue
            if type(seconds) not in (int, float) or not seconds > 0:
                raise ValueError(f"{name} must be a positive number of seconds, not {seconds!r}")
            setattr(rule, f"{name}_ms", _ms(seconds))
        await self._calls.write(lambda node: node.retention.SetRule, retention_pb2.SetRuleRequest(rule=rule))

    @blocking
    async def retention(self) -> list[retention_pb2.RetentionRule]:
        """Returns the rules of retention that apply."""
        answer, _ = await self._calls.ask(lambda node: node.retention.ListRules, retention_pb2.ListRulesRequest())
        return list(answer.rules)

    @blocking
    async def forget(self, /, subject: str, **options: Any) -> Appended:
        """Makes every node destroy the keys of a subject, for good. `options` are those of `append`."""
        if not isinstance(subject, str):
            raise TypeError(f"subject must be a string, not {subject!r}")
        return await nested(self.append, [NewEvent(f"$forgotten-{subject}", "SubjectForgotten")], **options)

    @blocking
    async def erasure(self, subject: str) -> retention_pb2.ErasureResponse:
        """Returns the streams of a subject, and the nodes that have and have not destroyed its keys."""
        calls = replace(self._calls, attempt_timeout=self._calls.attempt_timeout + _ERASURE_WITHIN)
        attempts = calls.attempts(timeout=calls.timeout + _ERASURE_WITHIN)
        request = retention_pb2.ErasureRequest(subject=subject)
        answer, _ = await calls.ask(lambda node: node.retention.Erasure, request, attempts)
        return answer

    @blocking
    async def set_residency(self, category: str, regions: Sequence[str], *, keep_existing: bool = False) -> None:
        """Keeps the payloads of new events of a category in these regions.

        If other regions hold earlier events, this raises `Invalid`. With `keep_existing`, those events stay there.
        It raises `RegionsShort` unless all regions have confirmed the rule.
        """
        request = residency_pb2.SetResidencyRequest(
            category=category, regions=texts("regions", regions), keep_existing=keep_existing
        )
        await self._calls.write_here(lambda node: node.residency.Set, request)

    @blocking
    async def remove_residency(self, category: str) -> None:
        """Removes the rule of a category. Earlier events keep their holders."""
        request = residency_pb2.RemoveResidencyRequest(category=category)
        await self._calls.write_here(lambda node: node.residency.Remove, request)

    @blocking
    async def residency(self) -> list[residency_pb2.ResidencyRule]:
        """Returns the residency rules. All regions follow a rule once its `waits_for` is empty."""
        answer, _ = await self._calls.ask(lambda node: node.residency.List, residency_pb2.ListResidencyRequest())
        return list(answer.rules)

    def conflicts(self) -> Conflicts:
        """Returns the calls that list and resolve conflicts."""
        return Conflicts(self._calls)

    def homes(self) -> Classes:
        """Returns the calls that manage the homes of categories."""
        return Classes(self._calls)

    def _read(
        self, request: events_pb2.ReadRequest, payloads_required: bool, ends: list[bytes] | None = None
    ) -> Generator[Event, None, None]:
        """Yields the events of a request, and keeps the place after them in it. A backward cursor goes to `ends`."""
        # Revisions and regional positions differ between regions. Cursors and global positions do not.
        attempts = self._calls.attempts(only=self._calls.regions.own if request.HasField("revision") else None)
        request.payloads_required = payloads_required is not False
        for frame in self._calls.stream(lambda node: node.events.Read, request, attempts):
            _logged_gap(frame)
            events = list(map(event_of, frame.batch.events))
            yield from events
            if frame.cursor and request.with_cursor and ends is not None:
                ends.append(frame.cursor)
            elif frame.cursor:
                request.cursor = frame.cursor
                attempts.may_move = True
            elif events:
                # A backward read continues by position.
                request.with_cursor = False
                if events[-1].position == 0:
                    return
                request.position = events[-1].position - 1
                attempts.may_move = request.order == types_pb2.ORDER_GLOBAL
            if request.max_events:
                request.max_events -= len(events)
                if request.max_events == 0:
                    return

    def _attempts(self, key: RetryKey, only: Nodes | None, timeout: float) -> Attempts:
        within = key._request.regions_deadline_ms / 1000
        attempts = self._calls.attempts(only=only, writes=True, timeout=timeout + within)
        attempts.key = key
        return attempts

    async def _send(self, key: RetryKey, tokens: list[bytes], timeout: float, attempts: Attempts) -> Appended:
        request = key._request
        limit = min(timeout, self._calls.attempt_timeout) + request.regions_deadline_ms / 1000
        while True:
            if attempts.in_doubt or request.first_sent_ms_ago:
                request.first_sent_ms_ago = _ms(time.monotonic() - key._first_sent) + 1
            try:
                if key._operations:
                    operate = key._operations.request(request)
                    answer = await attempts.send(lambda node: node.aggregates.Operate, operate, limit)
                else:
                    answer = await attempts.send(lambda node: node.events.Append, request, limit)
                return self._appended(answer, tokens, attempts)
            except grpc.RpcError as error:
                short = refusal_of(error).regions_short
                if short.HasField("appended"):
                    appended = self._appended(short.appended, tokens, attempts)
                    raise RegionsShort(appended, short.missing, error.details() or "") from None
                tokens = await self._calls.failed(error, attempts, tokens)
                request.session_token = b"".join(tokens)

    def _appended(self, answer: events_pb2.AppendResponse, tokens: list[bytes], attempts: Attempts) -> Appended:
        attempts.answered()
        appended = appended_of(answer, attempts.region.name)
        first = answer.first
        # The token covers more than one origin after a retry, a condition, or a rule, which each shard writes.
        has_condition = attempts.key and attempts.key._request.expectations
        if answer.repeated or has_condition or not first.seq or any(stream.startswith("$") for stream in appended.revisions):
            self._calls.session.add(answer.session_token, tokens)
        else:
            self._calls.session.add_append(answer.session_token, tokens, first.origin.SerializeToString(), first.seq)
        return appended


_STEPS_OF_OPERATE = [Client.prepare, Client.append]


def _texts_of(operations: Iterable[Mapping[str, Any]]) -> list[str]:
    return [_json.dumps(each, allow_nan=True) for each in operations]


def _is_checked_here(request: events_pb2.AppendRequest) -> bool:
    return any(not each.HasField("any") and not each.condition.strict for each in request.expectations)


def _logged_gap(frame: events_pb2.ReadResponse) -> str:
    if frame.gap:
        logging.getLogger("anabranch").warning("retention has deleted events of %r before they were read", frame.gap)
    return frame.gap


def _ms(seconds: float) -> int:
    return math.ceil(min(seconds * 1000, 2**53))


def _expectation(stream: str, expected: Expected) -> events_pb2.Expectation:
    is_revision = isinstance(expected, int) and not isinstance(expected, bool) and expected >= 0
    if not is_revision and expected not in ("no_stream", "exists", "any"):
        raise ValueError(f'expectation {expected!r} of {stream} is not a revision, "no_stream" or "exists"')
    condition: dict[str, Any] = {"revision": expected} if isinstance(expected, int) else {expected: {}}
    return events_pb2.Expectation(stream=stream, **condition)


def _selection(
    stream: str | EventQuery | None, category: str | None, types: Sequence[str], order: Order
) -> events_pb2.ReadRequest:
    if isinstance(stream, EventQuery):
        if category is not _OMITTED:
            raise ValueError("name the category in the query")
        request = _selection(_OMITTED, _OMITTED, types, order)
        request.query.CopyFrom(wire_query(stream))
        return request
    names = {key: name for key, name in [("stream", stream), ("category", category)] if name is not _OMITTED}
    stream, category = names.get("stream"), names.get("category")
    if names and stream is None and category is None:
        raise TypeError(f"{next(iter(names))} is None; leave it out to select all streams")
    if isinstance(types, str):
        raise TypeError(f"types must be a list, such as [{types!r}]")
    if stream is not None and category is not None:
        raise ValueError("name a stream or a category, not both")
    request = events_pb2.ReadRequest(
        stream=stream, category=category, filter={"types": types}, order=f"ORDER_{order.upper()}"
    )
    if stream is None and category is None:
        request.all.SetInParent()
    return request


def _new_event(new: NewEvent) -> events_pb2.NewEvent:
    if getattr(new, "payload", None) is None:
        raise TypeError(f"this {type(new).__name__} is not an event with a payload; make one with `event`")
    if new.id and not hasattr(new.id, "bytes"):
        raise TypeError(f"id must be a UUID, such as uuid.UUID(text), not {new.id!r}")
    for key, value in (new.metadata or {}).items():
        if not isinstance(key, str | bytes) or not isinstance(value, str | bytes):
            raise TypeError(f"metadata must map strings to strings, not {key!r} to {value!r}")
    id = new.id.bytes if new.id else b""
    wire = events_pb2.NewEvent(stream=new.stream, type=new.type, payload=new.payload, metadata=new.metadata, id=id)
    for tag in getattr(new, "tags", ()):
        wire.metadata[TAG_PREFIX + tag] = ""
    return wire


def _aggregate(wire: aggregates_pb2.Aggregate, token: bytes) -> Aggregate:
    text = wire.value.decode()
    value = _json.loads(wire.value)
    # One event can be in both counts, so their sum could exceed the number of events.
    bad_events = max(wire.bad_events, wire.ordered.tentative_bad_events)
    return Aggregate(wire.stream, wire.version, value, wire.events, bad_events, token, text, not wire.absent)
