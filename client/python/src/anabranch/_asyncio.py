"""The client for asyncio. The blocking client makes all decisions."""
import asyncio
import copy
import inspect
import threading
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar, overload

from ._awaited import awaited, call, iterated
from ._classes import Classes
from ._client import Client
from ._conflicts import Conflicts
from ._errors import AnabranchError
from ._query import EventQuery
from ._states import StateCache
from ._threads import start
from ._types import Appended, Delivery, Event, NewEvent
from ._update import Update, listed

S = TypeVar("S")
Decided = Iterable[NewEvent] | Awaitable[Iterable[NewEvent]]


class AsyncConflicts:
    """`Conflicts` for asyncio."""

    def __init__(self, blocking: Conflicts) -> None:
        self._blocking = blocking

    set_policy = awaited(Conflicts.set_policy)
    resolve = awaited(Conflicts.resolve)
    list = iterated(Conflicts.list)
    feed = iterated(Conflicts.feed, endless=True)


class AsyncClasses:
    """`Classes` for asyncio."""

    def __init__(self, blocking: Classes) -> None:
        self._blocking = blocking

    declare = awaited(Classes.declare)
    move = awaited(Classes.move)
    end = awaited(Classes.end)
    get = awaited(Classes.get)
    await_all = awaited(Classes.await_all)
    list = iterated(Classes.list)


class AsyncClient:
    """`Client` for asyncio, with the same options and calls. The outcome of a cancelled write is unknown.

    A call that waits holds no thread. Only an open read, a subscription and a concurrent handler take one each.
    Up to 64 calls of one method run at a time, not counting those that wait long.

    Your handlers and `decide` run in your event loop. Cancel a task to end its subscription or its `consume`.
    """

    def __init__(self, endpoints: Sequence[str], **options: Any) -> None:
        self._blocking = Client(endpoints, **options)

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    close = awaited(Client.close)
    session_token = awaited(Client.session_token)
    give_up = awaited(Client.give_up)
    append = awaited(Client.append)
    read_with_cursor = awaited(Client.read_with_cursor)
    retry = awaited(Client.retry)
    prepare_transaction = awaited(Client.prepare_transaction)
    commit = awaited(Client.commit)
    abort = awaited(Client.abort)
    save = awaited(Client.save)
    savepoint = awaited(Client.savepoint)
    create_group = awaited(Client.create_group)
    define = awaited(Client.define)
    prepare = awaited(Client.prepare)
    operate = awaited(Client.operate)
    aggregate = awaited(Client.aggregate)
    changes = awaited(Client.changes)
    delete = awaited(Client.delete)
    tombstone = awaited(Client.tombstone)
    truncate = awaited(Client.truncate)
    set_retention = awaited(Client.set_retention)
    retention = awaited(Client.retention)
    forget = awaited(Client.forget)
    erasure = awaited(Client.erasure)
    set_residency = awaited(Client.set_residency)
    remove_residency = awaited(Client.remove_residency)
    residency = awaited(Client.residency)
    in_doubt = iterated(Client.in_doubt)
    timers = iterated(Client.timers)
    read = iterated(Client.read)
    query = iterated(Client.query)
    follow = iterated(Client.follow, endless=True)
    watch = iterated(Client.watch, endless=True)

    def with_session(self, token: bytes = b"") -> "AsyncClient":
        """Returns a client with the same connections and its own session, which begins at `token`."""
        return self._around(self._blocking.with_session(token))

    def in_region(self, name: str) -> "AsyncClient":
        """Returns a client with the same connections and session, whose own region is `name`."""
        return self._around(self._blocking.in_region(name))

    def conflicts(self) -> AsyncConflicts:
        """Returns the calls that list and resolve conflicts."""
        return AsyncConflicts(self._blocking.conflicts())

    def homes(self) -> AsyncClasses:
        """Returns the calls that manage the homes of categories."""
        return AsyncClasses(self._blocking.homes())

    @overload
    async def update(
        self, stream: str, decide: Callable[[S], Decided], *, upcast: bool = False, cache: StateCache[S], **options: Any
    ) -> Appended | None: ...
    @overload
    async def update(
        self, stream: str | EventQuery, decide: Callable[[list[Event]], Decided], *, upcast: bool = False,
        strict: bool = False, **options: Any,
    ) -> Appended | None: ...
    async def update(
        self, stream: str | EventQuery, decide: Callable[[Any], Decided], *, upcast: bool = False,
        strict: bool = False, cache: StateCache[Any] | None = None, **options: Any,
    ) -> Appended | None:
        """Does as `Client.update`. `decide` runs in this task, and may be a coroutine function."""
        update = Update(self._blocking, stream, upcast, strict, cache, options)
        while not update.is_done:
            with update.basis(await call(update.read)) as basis:
                decided = listed(await _result(decide, basis))
            await call(update.append, decided)
        return update.appended

    async def consume(
        self, group: str, handler: Callable[[Delivery], object], stop: asyncio.Event | None = None, *,
        upcast: bool = False, at_once: int = 1,
    ) -> None:
        """Does as `Client.consume`, with handlers in this event loop.

        A cancellation acts like `stop`: the running handlers finish, and their events are settled.
        """
        if not callable(handler):
            raise TypeError(f"handler must be a function, not {handler!r}")
        if stop is not None and not isinstance(stop, asyncio.Event):
            raise TypeError(f"stop must be an asyncio.Event, not {stop!r}")
        loop = asyncio.get_running_loop()
        stopping = _Stop(stop)

        def handle(delivery: Delivery) -> object:
            return asyncio.run_coroutine_threadsafe(_result(handler, delivery), loop)

        consume = partial(self._blocking.consume, group, handle, stopping, upcast=upcast, at_once=at_once)
        member = start(consume)
        try:
            await asyncio.shield(member)
        except asyncio.CancelledError:
            stopping.set()
            # A closed connection raises ValueError.
            with suppress(AnabranchError, ValueError):
                await member
            raise

    def _around(self, blocking: Client) -> "AsyncClient":
        client = copy.copy(self)
        client._blocking = blocking
        return client


class _Stop(threading.Event):
    """Event that also counts as set while `other` is set. A member asks, and never waits."""

    def __init__(self, other: asyncio.Event | None) -> None:
        super().__init__()
        self._other = other

    def is_set(self) -> bool:
        return super().is_set() or bool(self._other and self._other.is_set())


async def _result(function: Callable[[Any], Any], argument: object) -> Any:
    result = function(argument)
    while inspect.isawaitable(result):
        result = await result
    return result
