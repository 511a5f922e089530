"""One call of `AppendMany` or `OperateMany`.

It takes appends only for a moment, and ends once all are answered. So its own time limit serves for all of them, its
log-in is fresh, and nothing keeps running in an idle process, which may fork.
"""
import math
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any

import grpc
from grpc import StatusCode as Code

# Part of the appends' time limit during which a call takes them, and the longest such time.
OPEN_PART = 0.025
OPEN_MAX = 0.1
# Codes with which a node or a proxy refuses a call before it reads any request.
NOT_TAKEN = {Code.UNIMPLEMENTED, Code.UNAUTHENTICATED, Code.PERMISSION_DENIED}
CODES = {each.value[0]: each for each in Code}


class Failure(grpc.RpcError):  # type: ignore[misc]
    """Status of a shared append, in the form of that of a call."""

    def __init__(self, code: Code, message: str, details: bytes = b"") -> None:
        super().__init__(message)
        self._code = code
        self._message = message
        self._details = details

    def code(self) -> Code:
        return self._code

    def details(self) -> str:
        return self._message

    def trailing_metadata(self) -> list[tuple[str, bytes]]:
        return [("grpc-status-details-bin", self._details)]


class Answer(Future[Any]):
    """Outcome of a shared append. The first one counts."""

    def __init__(self, request: Any, numbered: Any) -> None:
        super().__init__()
        self.request = request
        self.numbered = numbered

    def succeed(self, response: object) -> None:
        with suppress(InvalidStateError):
            self.set_result(response)

    def fail(self, error: BaseException) -> None:
        with suppress(InvalidStateError):
            self.set_exception(error)

    def cancel(self) -> bool:
        """Ends the wait with a status, as the cancellation of a call does."""
        if not self.done():
            self.fail(Failure(Code.CANCELLED, "the append was cancelled"))
        return False

    def follow(self, call: Any) -> None:
        """Takes the outcome of a call of its own."""
        self.add_done_callback(lambda _: call.cancel())
        call.add_done_callback(lambda _: self.succeed(call.result()) if call.code() == Code.OK else self.fail(call))


class SharedCall:
    """Call that begins with one append. If it is refused as a whole, `send_alone` starts a call for each append."""

    def __init__(self, many: Any, timeout: float, first: Answer, send_alone: Callable[[Any], Any]) -> None:
        open_for = min(timeout * OPEN_PART, OPEN_MAX)
        self._open_until = time.monotonic() + open_for
        self._within_ms = max(1, math.ceil(min(timeout * 1000, 2**32 - 1)))
        self._send_alone = send_alone
        self._taken = 0
        self._waiting: dict[int, Answer] = {}
        # None ends the requests.
        self._unsent: SimpleQueue[Answer | None] = SimpleQueue()
        self._changing = threading.Lock()
        self._add(first)
        call = many(self._requests(), timeout=open_for + timeout)
        threading.Thread(target=self._receive, args=[call], name="anabranch-appends", daemon=True).start()

    def is_open(self) -> bool:
        return time.monotonic() < self._open_until

    def take(self, answer: Answer) -> bool:
        """Returns false if the call takes no more appends."""
        with self._changing:
            if is_open := self.is_open():
                self._add(answer)
            return is_open

    def _add(self, answer: Answer) -> None:
        self._taken += 1
        answer.numbered.number = self._taken
        answer.numbered.within_ms = self._within_ms
        self._waiting[self._taken] = answer
        self._unsent.put(answer)

    def _close(self) -> None:
        self._open_until = -math.inf
        self._unsent.put(None)

    def _requests(self) -> Iterator[Any]:
        while True:
            try:
                answer = self._unsent.get(timeout=max(self._open_until - time.monotonic(), 0))
            except Empty:
                with self._changing:
                    self._close()
                continue
            if answer is None:
                return
            if not answer.done():
                yield answer.numbered

    def _receive(self, call: Any) -> None:
        message = "the node ended the call before the answer"
        is_refused = False
        try:
            for response in call:
                self._deliver(response)
        except grpc.RpcError as error:
            message = error.details() or error.code().name
            with self._changing:
                is_refused = error.code() in NOT_TAKEN and len(self._waiting) == self._taken
        finally:
            call.cancel()
            with self._changing:
                self._close()
            for answer in self._waiting.values():
                if is_refused and not answer.done():
                    # A closed connection raises ValueError.
                    with suppress(ValueError):
                        answer.follow(self._send_alone(answer.request))
                        continue
                # The call's code and details may be about another append. Without them, this one is in doubt.
                answer.fail(Failure(Code.UNAVAILABLE, message))

    def _deliver(self, response: Any) -> None:
        with self._changing:
            answer = self._waiting.pop(response.number)
            if not self._waiting:
                self._close()
        if response.HasField("appended"):
            answer.succeed(response.appended)
        else:
            failed = response.failed
            answer.fail(Failure(CODES.get(failed.code, Code.UNKNOWN), failed.message, failed.details))
