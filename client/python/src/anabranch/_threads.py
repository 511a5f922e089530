"""Turns blocking methods into coroutines and asynchronous generators. They run in threads."""
import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import wraps
from itertools import islice
from typing import Any, Concatenate, ParamSpec, TypeVar

from . import _cancel
from ._process import PerProcess

P = ParamSpec("P")
T = TypeVar("T")

# Items that a read takes from its thread at a time.
CHUNK = 256
_calls = PerProcess(lambda: ThreadPoolExecutor(64, "anabranch"))
# Work without an end must not wait for a thread, or keep one from the calls. Threads start only when needed.
endless_work = PerProcess(lambda: ThreadPoolExecutor(2**20, "anabranch-endless"))


def start(
    pool: PerProcess[ThreadPoolExecutor], work: Callable[[], T], cancellation: _cancel.Cancellation | None = None
) -> asyncio.Future[T]:
    context = copy_context()
    context.run(_cancel.current.set, cancellation)
    return asyncio.get_running_loop().run_in_executor(pool.get(), context.run, work)


async def run(work: Callable[P, T], /, *args: P.args, **options: P.kwargs) -> T:
    """Runs a call. After a cancellation, the present attempt may still succeed, but no further one begins."""
    cancellation = _cancel.Cancellation()
    try:
        return await start(_calls, lambda: work(*args, **options), cancellation)
    finally:
        cancellation.cancel()


def awaited(method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """Returns a method that calls `method` of `self._blocking`."""

    @wraps(method)
    async def call(self: Any, /, *args: P.args, **options: P.kwargs) -> T:
        return await run(method, self._blocking, *args, **options)

    return call


def iterated(
    method: Callable[Concatenate[Any, P], Iterator[T]], *, endless: bool = False
) -> Callable[Concatenate[Any, P], AsyncGenerator[T, None]]:
    """Does as `awaited`, for a generator."""
    pool, count = (endless_work, 1) if endless else (_calls, CHUNK)

    @wraps(method)
    async def iterate(self: Any, /, *args: P.args, **options: P.kwargs) -> AsyncGenerator[T, None]:
        items = method(self._blocking, *args, **options)
        cancellation = _cancel.Cancellation()
        try:
            while True:
                chunk = await start(pool, lambda: list(islice(items, count)), cancellation)
                for item in chunk:
                    yield item
                if len(chunk) < count:
                    return
        finally:
            cancellation.cancel()

    return iterate
