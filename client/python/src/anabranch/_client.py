"""The client and its calls."""
import copy
import json
import math
import os
import threading
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import UUID

import grpc

from . import _cursors
from ._errors import RegionsShort
from ._member import Member
from ._nodes import Attempts, Node, Nodes, refusal_of
from ._process import PerProcess
from ._session import Session
from ._types import (
    Aggregate, Appended, Batch, Comparison, Delivery, Event, Expected, Login, NewEvent, Order, RetryKey, Tls,
)
from .v1 import aggregates_pb2, events_pb2, groups_pb2, transactions_pb2

Method = Callable[[Node], Any]
# Default of a name. It differs from None, which is usually a value that is missing by mistake.
_OMITTED: Any = object()


class Client:
    """Client of one region. Threads and forked processes may share it. All times are in seconds.

    `endpoints` are nodes of one region, such as `http://127.0.0.1:7101`. If a node fails, or does not answer
    within `attempt_timeout`, a call tries the next one. No attempt begins after `timeout`.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        tls: Tls | None = None,
        login: Login | None = None,
        timeout: float = 10,
        attempt_timeout: float = 4,
    ) -> None:
        self._nodes = Nodes(endpoints, tls, login)
        self._timeout = timeout
        self._attempt_timeout = attempt_timeout
        self._session = Session()
        # Each producer has one append in progress at most, so its sequences arrive in order.
        # If two processes had the same producer, the appends of one would count as retries of the other.
        self._idle_producers: PerProcess[list[events_pb2.Producer]] = PerProcess(list)

    def close(self) -> None:
        """Closes the connections, which the clients from `with_session` share."""
        for node in self._nodes.all:
            node.channel.close()

    def session_token(self) -> bytes:
        """Returns a token for everything that this client has written and seen. It is valid in every region."""
        return b"".join(self._tokens())

    def with_session(self, token: bytes = b"") -> "Client":
        """Returns a client with the same connections and its own session, which begins at `token`."""
        client = copy.copy(self)
        client._session = Session(token)
        return client

    def append(
        self,
        events: Iterable[NewEvent],
        *,
        expect: Mapping[str, Expected] | None = None,
        done: Delivery | None = None,
        regions: int = 1,
        regions_within: float = 5,
        first_sent_ago: float = 0,
        timeout: float | None = None,
    ) -> Appended:
        """Writes all events or none. Raises `Refused`, `Unknown` or `RegionsShort`.

        `expect` has conditions on streams. `regions` must hold the events, at most `regions_within` after this
        region does. Set `first_sent_ago` if events with these ids may have been sent before, for example before
        a restart; `math.inf` means that the time is unknown.

        `done` settles an event of a group in the same write. If its attempt has ended, this raises `GroupRefused`.
        """
        if expect is not None and not isinstance(expect, Mapping):
            raise TypeError(f"expect must map streams to conditions, such as {{'order-1': 0}}, not {expect!r}")
        idle = self._idle_producers.get()
        try:
            producer = idle.pop()
        except IndexError:
            producer = events_pb2.Producer(id=os.urandom(16), epoch=1)
        producer.sequence += 1
        tokens = self._tokens()
        request = events_pb2.AppendRequest(
            events=map(_new_event, events),
            expectations=[_expectation(*each) for each in (expect or {}).items()],
            done={"group": done.group, "receipts": [done.receipt]} if done else None,
            producer=producer,
            regions=regions,
            regions_deadline_ms=max(1, _ms(regions_within)) if regions > 1 else 0,
            session_token=b"".join(tokens),
            first_sent_ms_ago=_ms(first_sent_ago),
        )
        key = RetryKey(request, time.monotonic() - first_sent_ago, self._nodes.endpoints)
        try:
            return self._send(key, tokens, self._timeout if timeout is None else timeout, in_doubt=False)
        finally:
            idle.append(producer)

    def retry(self, key: RetryKey) -> Appended:
        """Repeats an append whose outcome is unknown. It never writes twice, and never raises `Refused`."""
        if key._endpoints != self._nodes.endpoints:
            raise ValueError("the retry key belongs to other endpoints; another region could write twice")
        return self._send(key, [], self._timeout, in_doubt=True)

    def prepare_transaction(self, name: str, events: Iterable[NewEvent]) -> bytes:
        """Stores events durably, without appending them yet. Returns the ticket for `commit` and `abort`.

        Raises `Invalid` while the name has a transaction in doubt.
        """
        request = transactions_pb2.PrepareTransactionRequest(
            name=name, events=map(_new_event, events), id=os.urandom(16)
        )
        return self._call(lambda node: node.transactions.Prepare, request, writes=True).ticket

    def commit(self, ticket: bytes) -> None:
        """Appends the prepared events, once. It may be repeated in any region. Raises `Invalid` after an abort."""
        request = transactions_pb2.DecideTransactionRequest(ticket=ticket, commit=True)
        self._call(lambda node: node.transactions.Decide, request, writes=True)

    def abort(self, ticket: bytes) -> None:
        """Gives the prepared events up. It may be repeated in any region. Raises `Invalid` after a commit."""
        request = transactions_pb2.DecideTransactionRequest(ticket=ticket, commit=False)
        self._call(lambda node: node.transactions.Decide, request, writes=True)

    def in_doubt(self, prefix: str = "") -> Generator[transactions_pb2.Transaction, None, None]:
        """Yields the transactions that are neither committed nor aborted, and whose names begin with `prefix`."""
        if prefix is None:
            raise TypeError("prefix is None; leave it out to list all transactions")
        request = transactions_pb2.InDoubtRequest(prefix=prefix)
        while True:
            page, _ = self._ask(lambda node: node.transactions.InDoubt, request)
            yield from page.transactions
            if not page.next:
                return
            request.after = page.next

    def read(
        self,
        stream: str | None = _OMITTED,
        *,
        category: str | None = _OMITTED,
        types: Sequence[str] = (),
        order: Order = "regional",
        from_revision: int | None = None,
        backwards: bool = False,
        limit: int = 0,
        upcast: bool = False,
    ) -> Generator[Event, None, None]:
        """Yields the existing events of a stream, of a category, or else of all streams. Limit 0 means all.

        With `upcast`, old events come in the newest form of their schema. `types` selects by the stored type.
        """
        request = _selection(stream, category, types, order)
        request.max_events = limit
        request.upcast = upcast
        if backwards:
            request.direction = events_pb2.DIRECTION_BACKWARDS
        if from_revision is not None:
            request.revision = from_revision
        for frame in self._stream(lambda node: node.events.Read, request):
            events = [_event(each) for each in frame.batch.events]
            yield from events
            if limit:
                request.max_events -= len(events)
                if request.max_events == 0:
                    return
            if frame.cursor:
                request.cursor = frame.cursor
            elif events:
                # A backward read has no cursor.
                if events[-1].position == 0:
                    return
                request.position = events[-1].position - 1

    def follow(
        self,
        stream: str | None = _OMITTED,
        *,
        category: str | None = _OMITTED,
        types: Sequence[str] = (),
        order: Order = "regional",
        cursor: bytes | None = None,
        upcast: bool = False,
    ) -> Generator[Batch, None, None]:
        """Yields existing and new events, from the start or after `cursor`. Reconnects without a time limit.

        Use a cursor only with the stream, category, types and order that it came from.
        """
        request = _selection(stream, category, types, order)
        selection = _cursors.describe(request.stream, request.category, request.filter.types)
        request.follow = True
        request.upcast = upcast
        if cursor:
            request.cursor = cursor
        for frame in self._stream(lambda node: node.events.Read, request, endless=True):
            if frame.cursor:
                request.cursor = frame.cursor
            events = [_event(each) for each in frame.batch.events]
            cursor = _cursors.remember(request.cursor, selection)
            yield Batch(events, cursor, frame.HasField("caught_up"), list(frame.heartbeat.blocked_by))

    def save(self, name: str, cursor: bytes) -> None:
        """Saves a cursor under a name, for all regions. It replaces an earlier one of that name."""
        if not cursor:
            raise ValueError("the cursor is empty")
        request = groups_pb2.SavepointRequest(name=name, cursor=cursor)
        metadata = _cursors.metadata_for(cursor)
        self._call(lambda node: partial(node.groups.Savepoint, metadata=metadata), request, writes=True)

    def savepoint(self, name: str) -> bytes:
        """Returns the cursor that was saved under a name. Raises `Invalid` if there is none."""
        return self._call(lambda node: node.groups.Savepoint, groups_pb2.SavepointRequest(name=name)).cursor

    def create_group(
        self, group: str, *, category: str = "", regional: bool = False, timeout: float = 30, attempts: int = 10
    ) -> None:
        """Creates a consumer group for a category, or else for all streams. Repeating it has no effect.

        A member has `timeout` for an event. After `attempts` failures, the event is parked. With `regional`, each
        region hands out the events that were written there.
        """
        if category is None:
            raise TypeError("category is None; leave it out to select all streams")
        settings = {"category": category, "regional": regional, "timeout_ms": _ms(timeout), "attempts": attempts}
        request = groups_pb2.CreateGroupRequest(group=group, settings=settings)
        self._call(lambda node: node.groups.Create, request, writes=True)

    def consume(
        self, group: str, handler: Callable[[Delivery], object], stop: threading.Event, *, upcast: bool = False
    ) -> None:
        """Calls `handler` for one event of a group at a time. Reconnects without a time limit until `stop` is set.

        If the handler returns, the event is done. `Park` parks it, and any other exception retries it. After `stop`,
        this settles the present event and leaves the group. If no node answers then, it raises `Unavailable`.

        If the handler returns a coroutine or a future, its result counts. A generator raises `TypeError`.
        """
        if not callable(handler):
            raise TypeError(f"handler must be a function, not {handler!r}")
        # The member repeats calls itself, because each fetch needs a new number. A fetch may wait for a second.
        once = copy.copy(self)
        once._timeout = 0
        once._attempt_timeout = max(self._attempt_timeout, 2)
        member = Member(group, once._call, stop, self._timeout, upcast=upcast)
        member.run(lambda wire: handler(Delivery(_event(wire.event), wire.attempt, group, wire.receipt)))

    def define(self, definition: Mapping[str, Any]) -> None:
        """Declares the aggregates of a category, for all regions. Repeating it has no effect."""
        request = aggregates_pb2.DefineRequest(definition=json.dumps(definition).encode())
        self._call(lambda node: node.aggregates.Define, request, writes=True)

    def prepare(self, stream: str, operations: Iterable[Mapping[str, Any]], *, observed: bytes = b"") -> NewEvent:
        """Checks operations on an aggregate, and returns their event. Append the event to apply them.

        With the token of an aggregate as `observed`, they remove or replace only what that aggregate includes.
        """
        texts = [json.dumps(each) for each in operations]
        request = aggregates_pb2.PrepareRequest(stream=stream, operations=texts, observed=observed)
        answer, _ = self._ask(lambda node: node.aggregates.Prepare, request)
        return NewEvent(stream, answer.event.type, answer.event.payload, dict(answer.event.metadata))

    def aggregate(self, stream: str, *, final: bool = False) -> Aggregate:
        """Returns the aggregate of a stream. With `final`, it includes only the final part of the global order."""
        request = aggregates_pb2.GetAggregateRequest(stream=stream, final=final)
        answer, tokens = self._ask(lambda node: node.aggregates.Get, request)
        # The token of a final aggregate does not cover the session.
        self._session.add(answer.session_token, [] if final else tokens)
        return _aggregate(answer, answer.session_token)

    def watch(self, stream: str) -> Generator[Aggregate, None, None]:
        """Yields the aggregate now, and again after changes. Reconnects without a time limit."""
        request = aggregates_pb2.GetAggregateRequest(stream=stream)
        last = None
        for answer in self._stream(lambda node: node.aggregates.Watch, request, endless=True):
            # A new connection begins with the present aggregate, which may have been delivered already.
            state = (answer.version, answer.events, answer.value)
            if state != last:
                yield _aggregate(answer, answer.session_token)
            last = state

    def query(
        self, category: str, where: Iterable[tuple[str, Comparison, Any]] = ()
    ) -> Generator[Aggregate, None, None]:
        """Yields the aggregates of a category that meet all conditions, ordered by stream name."""
        request = aggregates_pb2.QueryRequest(category=category)
        for field, comparison, value in where:
            text = str(value) if isinstance(value, Decimal) else json.dumps(value)
            request.conditions.add(field=field, comparison=comparison, value=text.encode())
        while True:
            page = self._call(lambda node: node.aggregates.Query, request)
            yield from (_aggregate(each, page.session_token) for each in page.aggregates)
            if not page.next:
                return
            request.after = page.next

    def _tokens(self) -> list[bytes]:
        return self._session.tokens(self._combine)

    def _combine(self, tokens: bytes) -> bytes:
        """Returns one token that covers several. A subscription at the end answers with one at once."""
        request = events_pb2.ReadRequest(all={}, end={}, follow=True)
        frames = self.with_session(tokens)._stream(lambda node: node.events.Read, request)
        return next(frames).session_token

    def _send(self, key: RetryKey, tokens: list[bytes], timeout: float, *, in_doubt: bool) -> Appended:
        request = key._request
        within = request.regions_deadline_ms / 1000
        attempts = Attempts(self._nodes, timeout + within, writes=True, key=key)
        attempts.in_doubt = in_doubt
        while True:
            if attempts.in_doubt or request.first_sent_ms_ago:
                request.first_sent_ms_ago = _ms(time.monotonic() - key._first_sent) + 1
            try:
                answer = attempts.node.events.Append(request, timeout=min(timeout, self._attempt_timeout) + within)
                return self._appended(answer, tokens)
            except grpc.RpcError as error:
                short = refusal_of(error).regions_short
                if short.HasField("appended"):
                    raise RegionsShort(self._appended(short.appended, tokens)) from None
                attempts.failed(error)

    def _appended(self, answer: events_pb2.AppendResponse, tokens: list[bytes]) -> Appended:
        self._session.add(answer.session_token, tokens)
        revisions = {each.stream: each.last_revision for each in answer.revisions}
        return Appended(revisions, answer.position, answer.regions, answer.repeated)

    def _call(self, method: Method, request: Any, *, writes: bool = False) -> Any:
        """Returns the answer to a request, and adds its token to the session."""
        answer, tokens = self._ask(method, request, writes=writes)
        self._session.add(answer.session_token, tokens)
        return answer

    def _ask(self, method: Method, request: Any, *, writes: bool = False) -> tuple[Any, list[bytes]]:
        """Returns the answer to a request, and the session tokens that were sent with it."""
        tokens = self._tokens()
        request.session_token = b"".join(tokens)
        attempts = Attempts(self._nodes, self._timeout, writes=writes)
        while True:
            try:
                return method(attempts.node)(request, timeout=self._attempt_timeout), tokens
            except grpc.RpcError as error:
                attempts.failed(error)

    def _stream(self, method: Method, request: Any, *, endless: bool = False) -> Generator[Any, None, None]:
        """Yields answers. After a failure it sends `request` again, so the caller must keep its place there."""
        tokens = self._tokens()
        attempts = Attempts(self._nodes, math.inf if endless else self._timeout)
        while True:
            request.session_token = b"".join(tokens)
            call = method(attempts.node)(request)
            answered = False
            try:
                for answer in call:
                    answered = True
                    if tokens != [answer.session_token]:
                        self._session.add(answer.session_token, tokens)
                        tokens = [answer.session_token]
                    yield answer
                if not endless:
                    return
                attempts.move_on("the node ended the call", events_pb2.Refusal())
            except grpc.RpcError as error:
                if answered:
                    attempts.restart()
                attempts.failed(error)
            finally:
                call.cancel()


def _ms(seconds: float) -> int:
    return math.ceil(min(seconds * 1000, 2**53))


def _expectation(stream: str, expected: Expected) -> events_pb2.Expectation:
    is_revision = isinstance(expected, int) and not isinstance(expected, bool) and expected >= 0
    if not is_revision and expected not in ("no_stream", "exists", "any"):
        raise ValueError(f'expectation {expected!r} of {stream} is not a revision, "no_stream" or "exists"')
    condition: dict[str, Any] = {"revision": expected} if isinstance(expected, int) else {expected: {}}
    return events_pb2.Expectation(stream=stream, **condition)


def _selection(stream: str | None, category: str | None, types: Sequence[str], order: Order) -> events_pb2.ReadRequest:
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
    id = new.id.bytes if new.id else b""
    return events_pb2.NewEvent(stream=new.stream, type=new.type, payload=new.payload, metadata=new.metadata, id=id)


def _event(wire: events_pb2.RecordedEvent) -> Event:
    position = wire.global_position if wire.HasField("global_position") else wire.position
    return Event(
        wire.stream, wire.type, wire.payload, dict(wire.metadata), UUID(bytes=wire.id),
        wire.dot.origin.region, wire.unix_ms, wire.revision, position,
    )


def _aggregate(wire: aggregates_pb2.Aggregate, token: bytes) -> Aggregate:
    text = wire.value.decode()
    return Aggregate(wire.stream, wire.version, json.loads(text), wire.events, wire.bad_events, token, text)
