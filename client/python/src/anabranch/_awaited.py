"""Turns the methods of the blocking client into coroutines and asynchronous generators."""
import asyncio
import math
import threading
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from functools import partial, wraps
from itertools import islice
from types import MethodType
from typing import Any, Concatenate, ParamSpec, TypeVar

from . import _cancel, _threads
from ._waits import nested

P = ParamSpec("P")
T = TypeVar("T")

# Items that a read takes from its thread at a time.
CHUNK = 256
# Most calls of one method that begin at a time. Without a limit, a burst of calls would use up their time limits in
# the node's queue.
AT_ONCE = 64
# Times after which a call counts as waiting, and lets the next one begin: while no other call ends, and in any case.
STALLED_AFTER = 0.1
WAITING_AFTER = 1
_of_thread = threading.local()


class _Pace:
    """Slots for the calls of one method in one event loop."""

    def __init__(self) -> None:
        self._slots = asyncio.Semaphore(AT_ONCE)
        self._last_end = -math.inf

    async def run(self, work: Callable[[], Awaitable[T]]) -> T:
        loop = asyncio.get_running_loop()
        await self._slots.acquire()
        began = loop.time()
        # It is None once the call has given its slot back.
        timer: asyncio.TimerHandle | None

        def look() -> None:
            nonlocal timer
            if loop.time() - self._last_end < STALLED_AFTER and loop.time() - began < WAITING_AFTER:
                timer = loop.call_later(STALLED_AFTER, look)
            else:
                timer = None
                self._slots.release()

        timer = loop.call_later(STALLED_AFTER, look)
        try:
            return await work()
        finally:
            self._last_end = loop.time()
            if timer:
                timer.cancel()
                self._slots.release()


def _paced(method: object, work: Callable[[], Awaitable[T]]) -> Awaitable[T]:
    loop = asyncio.get_running_loop()
    if getattr(_of_thread, "loop", None) is not loop:
        _of_thread.loop = loop
        _of_thread.paces = defaultdict(_Pace)
    return _of_thread.paces[method].run(work)


async def call(method: Callable[P, T], /, *args: P.args, **options: P.kwargs) -> T:
    """Awaits a method of a blocking object."""
    return await _paced(method.__qualname__, nested(method, *args, **options).awaiting)


def awaited(method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """Returns a method that calls `method` of `self._blocking`."""

    @wraps(method, updated=())
    async def of_blocking(self: Any, /, *args: P.args, **options: P.kwargs) -> T:
        return await call(MethodType(method, self._blocking), *args, **options)

    return of_blocking


def iterated(
    method: Callable[Concatenate[Any, P], Iterator[T]], *, endless: bool = False
) -> Callable[Concatenate[Any, P], AsyncGenerator[T, None]]:
    """Does as `awaited`, for a generator. It runs in a thread."""
    count = 1 if endless else CHUNK

    @wraps(method)
    async def iterate(self: Any, /, *args: P.args, **options: P.kwargs) -> AsyncGenerator[T, None]:
        items = method(self._blocking, *args, **options)
        cancellation = _cancel.Cancellation()
        take = partial(_threads.start, lambda: list(islice(items, count)), cancellation)
        try:
            while True:
                chunk = await (take() if endless else _paced(method, take))
                for item in chunk:
                    yield item
                if len(chunk) < count:
                    return
        finally:
            cancellation.cancel()

    return iterate
