"""Calls that are written once, and run both blocking and under asyncio.

Such a call is a coroutine that awaits nothing but a `Wait`. `finish` runs it in the calling thread. `drive` runs it
in an event loop, where it holds no thread while it sleeps or waits for a node.
"""
import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial, wraps
from typing import Any, Generic, ParamSpec, TypeVar

import grpc

from . import _threads

P = ParamSpec("P")
T = TypeVar("T")
Steps = Coroutine[Any, Any, T]


@dataclass(frozen=True)
class Wait(Generic[T]):
    """Two ways to wait for one result."""

    blocking: Callable[[], T]
    awaiting: Callable[[], Awaitable[T]]

    def __await__(self) -> Generator["Wait[T]", T, T]:
        return (yield self)


def finish(steps: Steps[T]) -> T:
    resume = partial(steps.send, None)
    while True:
        try:
            wait = resume()
        except StopIteration as end:
            return end.value
        try:
            resume = partial(steps.send, wait.blocking())
        except BaseException as error:
            resume = partial(steps.throw, error)


async def drive(steps: Steps[T]) -> T:
    resume = partial(steps.send, None)
    while True:
        try:
            wait = resume()
        except StopIteration as end:
            return end.value
        try:
            resume = partial(steps.send, await wait.awaiting())
        except BaseException as error:
            resume = partial(steps.throw, error)


def blocking(call: Callable[P, Steps[T]]) -> Callable[P, T]:
    """Turns such a coroutine function into a plain one. `nested` finds the original."""

    @wraps(call)
    def finished(*args: P.args, **options: P.kwargs) -> T:
        return finish(call(*args, **options))

    finished.__dict__["steps"] = call
    return finished


def nested(method: Callable[P, T], /, *args: P.args, **options: P.kwargs) -> Wait[T]:
    """Calls a method of an object. Under asyncio, it takes a thread unless it is marked as `blocking`."""
    bound: Any = method
    work = partial(method, *args, **options)
    if hasattr(bound, "steps"):
        return Wait(work, lambda: drive(bound.steps(bound.__self__, *args, **options)))
    return Wait(work, partial(_threads.run, work))


def sleep(seconds: float) -> Wait[None]:
    return Wait(partial(time.sleep, seconds), partial(asyncio.sleep, seconds))


def unary(method: Any, request: Any, on_start: Callable[[Any], None] | None = None, **options: Any) -> Wait[Any]:
    """Makes one attempt of a call with one answer. `on_start` gets the attempt, so that it can cancel it."""

    def start() -> Any:
        call = method.future(request, **options)
        if on_start:
            on_start(call)
        return call

    async def awaiting() -> Any:
        # The application's function for tokens may block.
        call = await _threads.run(start) if getattr(method, "may_block", False) else start()
        loop = asyncio.get_running_loop()
        ended = asyncio.Event()

        def wake(_: object) -> None:
            # The loop may be closed after a cancellation.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(ended.set)

        call.add_done_callback(wake)
        try:
            await ended.wait()
        finally:
            call.cancel()
        return _answer(call)

    # A future needs a further thread of gRPC.
    return Wait(lambda: _answer(start()) if on_start else method(request, **options), awaiting)


def _answer(call: Any) -> Any:
    try:
        return call.result()
    except grpc.FutureCancelledError:
        # The call is an `RpcError` too.
        raise call from None
