"""Lets an asyncio task end the blocking call that a thread makes for it."""
from asyncio import CancelledError
from contextvars import ContextVar
from typing import Any


class Cancellation:
    def __init__(self) -> None:
        self.is_cancelled = False
        self.call: Any = None

    def cancel(self) -> None:
        self.is_cancelled = True
        if self.call is not None:
            self.call.cancel()


current: ContextVar[Cancellation | None] = ContextVar("cancellation", default=None)


def check(call: Any = None) -> None:
    """Raises if this thread's task was cancelled. A later cancellation ends `call`, which is an open stream."""
    if cancellation := current.get():
        if call is not None:
            cancellation.call = call
        if cancellation.is_cancelled:
            raise CancelledError
