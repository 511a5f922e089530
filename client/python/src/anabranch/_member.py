"""A member of a consumer group. It holds one event at a time."""
import secrets
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Any

from ._errors import GroupRefused, Park, Refused, Unavailable
from ._handler import Finisher, NotRun
from .v1.groups_pb2 import Delivery, FetchRequest, Settlement, SettleRequest

# Pause between the calls of a busy member, and after a failed call. A new leader waits only 300 ms for members.
PAUSE = 0.1


class Member:
    """`ask` makes one attempt of a call. After `stop`, a call is repeated for `timeout` at most."""

    def __init__(
        self, group: str, ask: Callable[[Any, Any], Any], stop: threading.Event, timeout: float, *, upcast: bool
    ) -> None:
        self._group = group
        self._ask = ask
        self._stop = stop
        self._timeout = timeout
        self._upcast = upcast
        self._id = secrets.randbits(64)
        self._number = 0

    def run(self, handler: Callable[[Delivery], object]) -> None:
        """Handles and settles events until `stop`, and then leaves the group."""
        try:
            with closing(Finisher()) as finisher:
                self._work(lambda delivery: finisher.finish(handler(delivery)))
        except NotRun:
            with suppress(Refused):
                self._fetch(credits=0)
            raise
        # A call without receipts gives back an event that came too late, or whose answer was lost.
        self._repeat(lambda: self._fetch(credits=0))

    def _work(self, handler: Callable[[Delivery], object]) -> None:
        while not self._stop.is_set():
            deliveries = self._repeat(lambda: [] if self._stop.is_set() else self._fetch(credits=1))
            if deliveries and not self._stop.is_set():
                with self._holding(deliveries[0].receipt):
                    request = SettleRequest(group=self._group, settlements=[_handle(handler, deliveries[0])])
                    # This has no effect if a time-out or an append with `done` has ended the attempt.
                    self._repeat(lambda: self._ask(lambda node: node.groups.Settle, request))

    def _fetch(self, *, credits: int, held: Sequence[bytes] = ()) -> Sequence[Delivery]:
        self._number += 1
        request = FetchRequest(
            group=self._group, member=self._id, number=self._number, held=held, credits=credits, at_once=credits == 0,
            upcast=self._upcast,
        )
        try:
            return self._ask(lambda node: node.groups.Fetch, request).deliveries
        except GroupRefused as error:
            if error.why != "FULL":
                raise
            time.sleep(PAUSE)
            return []

    @contextmanager
    def _holding(self, receipt: bytes) -> Iterator[None]:
        """Keeps telling the leader that this member holds an event."""
        ended = threading.Event()

        def report() -> None:
            while not ended.wait(PAUSE):
                # If the failure lasts, the next call of `run` meets it too.
                with suppress(Refused):
                    self._fetch(credits=0, held=[receipt])

        thread = threading.Thread(target=report, daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            # A late report would give back the next event.
            thread.join()

    def _repeat(self, call: Callable[[], Any]) -> Any:
        deadline = time.monotonic() + self._timeout
        while True:
            try:
                return call()
            except Unavailable as error:
                if self._stop.is_set() and time.monotonic() >= deadline:
                    raise
                time.sleep(max(PAUSE, error.refusal.overload.retry_after_ms / 1000))


def _handle(handler: Callable[[Delivery], object], delivery: Delivery) -> Settlement:
    try:
        handler(delivery)
    except NotRun:
        raise
    except Exception as error:
        outcome = Settlement.PARK if isinstance(error, Park) else Settlement.RETRY
        reason = f"{type(error).__name__}: {error}"[:256].encode(errors="replace").decode()
        return Settlement(receipt=delivery.receipt, outcome=outcome, reason=reason)
    return Settlement(receipt=delivery.receipt, outcome=Settlement.DONE)
