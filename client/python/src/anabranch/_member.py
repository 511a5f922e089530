"""A member of a consumer group. One thread fetches events, and workers handle and settle them.

One call settles all events whose handlers have ended during the call before.
"""
import logging
import math
import secrets
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from queue import SimpleQueue
from typing import Any

from ._calls import Calls, Method
from ._errors import GroupRefused, Park, RetryAfter, Unavailable
from ._handler import Finisher, NotRun
from ._nodes import Node
from ._waits import finish
from .v1.events_pb2 import Refusal
from .v1.groups_pb2 import Delivery, FetchRequest, Settlement, SettleRequest

# Pause between the calls of a busy member, and after a failed call. A new leader waits only 300 ms for members.
PAUSE = 0.1
# Most events that a node lets a member hold.
HELD_MAX = 500

_log = logging.getLogger("anabranch")


class Member:
    def __init__(self, group: str, calls: Calls, stop: threading.Event, *, at_once: int, upcast: bool) -> None:
        self._group = group
        # A fetch may wait for a second.
        self._calls = replace(calls, attempt_timeout=max(calls.attempt_timeout, 2))
        self._stop = stop
        self._at_once = at_once
        self._request = FetchRequest(group=group, member=secrets.randbits(64), upcast=upcast)
        self._held: set[bytes] = set()
        self._freed = threading.Condition()
        # The credits bound this queue. None ends a worker.
        self._waiting: SimpleQueue[Delivery | None] = SimpleQueue()
        # Settlements that wait for the call in progress. It is None while there is no such call.
        self._unsent: list[Settlement] | None = None
        self._errors: list[BaseException] = []
        self._gap = ""

    def run(self, handler: Callable[[Delivery], object]) -> None:
        """Handles and settles events until `stop`, and then leaves the group."""
        work = partial(self._work, handler)
        try:
            threads = [self._start(job) for job in [self._supply, *[work] * (self._at_once - 1)]]
            work()
            for thread in threads:
                thread.join()
        except BaseException as error:
            # An interrupt does not wait for the other threads. They end by themselves.
            self._errors.append(error)
            with self._freed:
                self._held.clear()
            raise
        if self._errors:
            raise self._errors[0]

    def _start(self, job: Callable[[], None]) -> threading.Thread:
        def guarded() -> None:
            try:
                job()
            except BaseException as error:
                self._errors.append(error)

        thread = threading.Thread(target=copy_context().run, args=[guarded], daemon=True)
        thread.start()
        return thread

    def _is_ending(self) -> bool:
        return self._stop.is_set() or bool(self._errors)

    def _has_ended(self) -> bool:
        return self._is_ending() and not self._held

    def _credits(self) -> int:
        return 0 if self._is_ending() else self._at_once - len(self._held)

    def _supply(self) -> None:
        """Fetches events. Without credits, a fetch tells the leader which events the member still holds."""
        try:
            while True:
                with self._freed:
                    self._freed.wait_for(lambda: self._credits() or self._has_ended(), PAUSE)
                if self._has_ended():
                    break
                deliveries = self._fetch()
                with self._freed:
                    for each in deliveries:
                        if each.receipt not in self._held and not self._is_ending():
                            self._held.add(each.receipt)
                            self._waiting.put(each)
            # A call without receipts gives back an event that came too late, or whose answer was lost.
            self._fetch()
        finally:
            for _ in range(self._at_once):
                self._waiting.put(None)

    def _work(self, handler: Callable[[Delivery], object]) -> None:
        with closing(Finisher()) as finisher:
            while delivery := self._waiting.get():
                try:
                    settlement = _handle(lambda each: finisher.finish(handler(each)), delivery)
                except BaseException as error:
                    self._errors.append(error)
                    self._free([delivery.receipt])
                    if not isinstance(error, NotRun):
                        raise
                else:
                    self._settle(settlement)

    def _settle(self, settlement: Settlement) -> None:
        """Leaves a settlement to the worker that is sending, or else becomes that worker."""
        with self._freed:
            if self._unsent is not None:
                self._unsent.append(settlement)
                return
            self._unsent = []
        batch = [settlement]
        while batch:
            try:
                # This has no effect if a time-out or an append with `done` has ended the attempt.
                request = SettleRequest(group=self._group, settlements=batch)
                answer = self._repeat(lambda node: node.groups.Settle, request, self._is_ending)
                if any(each.why == Refusal.Group.NOT_OWNER for each in answer.refused):
                    _log.warning("group %s: a handler has ended too late, so its event comes again", self._group)
            except Exception as error:
                self._errors.append(error)
            with self._freed:
                self._free([each.receipt for each in batch])
                batch = self._unsent or []
                self._unsent = [] if batch else None

    def _free(self, receipts: list[bytes]) -> None:
        with self._freed:
            self._held.difference_update(receipts)
            self._freed.notify()

    def _fetch(self) -> Sequence[Delivery]:
        try:
            answer = self._repeat(self._next_fetch, self._request, self._has_ended)
        except GroupRefused as error:
            if error.why != "FULL":
                raise
            time.sleep(PAUSE)
            return []
        if answer.gap and not self._gap:
            _log.warning("group %s: retention has deleted events of %r before they were handled", self._group, answer.gap)
        self._gap = answer.gap
        return answer.deliveries

    def _next_fetch(self, node: Node) -> Any:
        """Brings the request up to date. Each attempt needs a new number."""
        with self._freed:
            self._request.number += 1
            self._request.held[:] = self._held
            self._request.credits = self._credits()
            self._request.at_once = self._request.credits == 0
        return node.groups.Fetch

    def _repeat(self, method: Method, request: Any, gives_up: Callable[[], bool]) -> Any:
        while True:
            attempts = self._calls.attempts()
            attempts.pause_max = PAUSE
            try:
                return finish(self._calls.call(method, request, attempts))
            except Unavailable as error:
                if gives_up():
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
        # On the wire, zero stands for the group's own pause.
        delay_ms = max(1, math.ceil(error.seconds * 1000)) if isinstance(error, RetryAfter) else 0
        return Settlement(receipt=delivery.receipt, outcome=outcome, reason=reason, delay_ms=delay_ms)
    return Settlement(receipt=delivery.receipt, outcome=Settlement.DONE)
