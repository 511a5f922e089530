"""Runs a handler to its end. A call that returns has not always done its work."""
import asyncio
import inspect
from collections.abc import Awaitable
from concurrent.futures import Future


class NotRun(TypeError):
    """The handler is of a kind that cannot be run. Its event is not at fault."""


class Finisher:
    """Waits for the results of one member's handler. Coroutines share one event loop."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None

    def finish(self, result: object) -> None:
        """Returns when the work behind `result` is done, or raises its error."""
        while isinstance(result, Future) or inspect.isawaitable(result):
            result = result.result() if isinstance(result, Future) else self._run(result)
        if inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise NotRun("the handler returned a generator, whose code has not run; remove its `yield`")

    def close(self) -> None:
        if self._loop:
            self._loop.close()

    def _run(self, work: Awaitable[object]) -> object:
        if _in_event_loop():
            if inspect.iscoroutine(work):
                work.close()
            raise NotRun("consume blocks the event loop that the handler needs; call it with asyncio.to_thread")
        self._loop = self._loop or asyncio.new_event_loop()
        if asyncio.isfuture(work) and work.get_loop() is not self._loop:
            raise NotRun("the handler returned a future of another event loop; use asyncio.run_coroutine_threadsafe")
        return self._loop.run_until_complete(work)


def _in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
