"""Appends that run at the same time share calls of `AppendMany` or `OperateMany`, which cost less than a call each.

An append is shared only while the node's last answer was a success. So errors of connecting, of logging in and of
overload reach the next appends in calls of their own, where they are refusals.
"""
import math
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from ._process import PerProcess
from ._shared_call import Answer, SharedCall

Metadata = Sequence[tuple[str, str]]

# Number of running appends from which further ones are shared. Fewer do not pay for the threads of a shared call.
SHARE_FROM = 8
# Largest append that is shared. A larger one would delay the others, and may end the call by breaking a limit.
BYTES_MAX = 32 * 1024
# Time without shared calls after a node or a proxy has refused one.
REFUSED_FOR = 60


class Shared:
    """Method in place of `alone` of a stub. `numbered` makes a request of `many` from a request of `alone`."""

    def __init__(self, alone: Any, many: Any, numbered: Callable[[Any], Any]) -> None:
        self._appends = PerProcess(partial(_Appends, alone, many, numbered))

    def __call__(self, request: Any, timeout: float, metadata: Metadata = ()) -> Any:
        return self._appends.get().call(request, timeout, metadata)

    def future(self, request: Any, timeout: float, metadata: Metadata = ()) -> Any:
        return self._appends.get().future(request, timeout, metadata)


class _Appends:
    """Appends of one process to one node."""

    def __init__(self, alone: Any, many: Any, numbered: Callable[[Any], Any]) -> None:
        self._alone = alone
        self._many = many
        self._numbered = numbered
        self._running: set[object] = set()
        self._has_succeeded = False
        self._refused_until = -math.inf
        self._calls: dict[object, SharedCall] = {}
        self._choosing = threading.Lock()

    def call(self, request: Any, timeout: float, metadata: Metadata) -> Any:
        if shared := self._share(request, timeout, metadata):
            try:
                return shared.result()
            finally:
                shared.cancel()
        has_succeeded = False
        self._running.add(mark := object())
        try:
            answer = self._alone(request, timeout=timeout, metadata=metadata)
            has_succeeded = True
            return answer
        finally:
            self._running.discard(mark)
            self._has_succeeded = has_succeeded

    def future(self, request: Any, timeout: float, metadata: Metadata) -> Any:
        shared = self._share(request, timeout, metadata)
        return shared or self._counted(self._alone.future(request, timeout=timeout, metadata=metadata))

    def _share(self, request: Any, timeout: float, metadata: Metadata) -> Answer | None:
        if len(self._running) < SHARE_FROM or not self._has_succeeded:
            return None
        if time.monotonic() < self._refused_until or request.ByteSize() > BYTES_MAX:
            return None
        key = (timeout, *metadata)
        answer = Answer(request, self._numbered(request))
        with self._choosing:
            if not (key in self._calls and self._calls[key].take(answer)):
                self._calls = {other: call for other, call in self._calls.items() if call.is_open()}
                send_alone = partial(self._send_alone, timeout=timeout, metadata=metadata)
                self._calls[key] = SharedCall(partial(self._many, metadata=metadata), timeout, answer, send_alone)
        return self._counted(answer)

    def _send_alone(self, request: Any, **options: Any) -> Any:
        self._refused_until = time.monotonic() + REFUSED_FOR
        return self._alone.future(request, **options)

    def _counted(self, call: Any) -> Any:
        self._running.add(call)
        call.add_done_callback(self._on_end)
        return call

    def _on_end(self, call: Any) -> None:
        self._running.discard(call)
        self._has_succeeded = not call.cancelled() and call.exception() is None
