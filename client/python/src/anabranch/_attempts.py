"""Decisions after a failed attempt: is there another one, at which node, and when?

The most important rule: a refusal counts only if every earlier attempt was answered. An attempt without an
answer may still be on its way. After such an attempt, a write either succeeds or is unknown. It also stays in its
region, because another region may not know the first attempt yet, and would write again.

A client leaves a region only if the region itself fails. A call that fails because of its stream stays: a region
that reaches the stream's home would add events to the session that the own region cannot get.
"""
import math
import random
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from typing import Any

import grpc
from google.rpc.status_pb2 import Status
from grpc import StatusCode as Code

from . import _cancel
from ._errors import (
    ConditionFailed, Conflict, Forgotten, GroupRefused, Invalid, NoDefinition, Refused, RegionsShort, TimerRefused,
    Unavailable, Unknown, Withheld, WriteLost,
)
from ._health import may_wait_for_another_region
from ._nodes import Node, Nodes
from ._regions import Regions
from ._types import RetryKey, appended_of
from ._waits import sleep, unary
from .v1.cluster_pb2 import StatusRequest
from .v1.events_pb2 import Refusal

# Codes that mean a refusal even without details. A proxy can send the others after the node has written.
REFUSING = {
    Code.INVALID_ARGUMENT, Code.NOT_FOUND, Code.ALREADY_EXISTS, Code.PERMISSION_DENIED,
    Code.FAILED_PRECONDITION, Code.UNIMPLEMENTED, Code.UNAUTHENTICATED,
}
# Only the text tells that gRPC had no connection. If gRPC changes it, the outcome is unknown, which is safe.
NEVER_SENT = ("failed to connect to all addresses", "errors resolving")
# Reasons that a short wait at the same node does not mend.
ASK_ELSEWHERE = {"inactive", "not_member"}
# Reasons that concern the home of one stream or group. The region that gives them works.
OF_THE_HOME = {"home_unreachable", "not_home", "home_unconfirmed"}
# Reasons that a working region also gives while a home does not work. None stands for no answer.
MAYBE_OF_THE_HOME = {None, "unknown", "not_leader"}
# Pause after a refusal by an excluded fallback region. Without it, a call would circle while its own region is down.
EXCLUDED_PAUSE = 0.25
# Longest wait for the status of a region that is about to be left.
STATUS_WITHIN = 3
KINDS = {
    "wrong_revisions": Conflict, "condition_failed": ConditionFailed, "invalid": Invalid, "group": GroupRefused,
    "write_lost": WriteLost,
}


def refusal_of(error: grpc.RpcError) -> Refusal:
    """Returns the details of a failed call. They are empty if the server sent none."""
    refusal = Refusal()
    for key, value in error.trailing_metadata() or ():
        if key == "grpc-status-details-bin":
            for detail in Status.FromString(value).details:
                detail.Unpack(refusal)
    return refusal


class Attempts:
    """Attempts of one call. `node` of `region` is the node to ask next."""

    def __init__(self, regions: Regions, timeout: float, *, only: Nodes | None, writes: bool) -> None:
        _cancel.check()
        self.region = only or regions.present
        self.node = self.region.current
        self.may_move = only is None  # true while the request means the same in another region
        self.move_in_doubt = False
        self.in_doubt = False  # true once an attempt may have written
        self.key: RetryKey | None = None
        self.pause_max = math.inf
        self.fails_fast = False
        self.waits_if_behind = False
        self.is_side_session = False  # true if other sessions share the region in which calls begin
        self._is_silent = False  # true if no node of the region has answered during the last attempt
        self._is_checking = False  # true if the last attempt has only asked for the node's region
        self._has_moved_along = False  # true if the client has been in a fallback region together with this call
        self._limit: float | None = None  # time limit of the last attempt, unless it was a stream
        self._call: Any = None
        self._regions = regions
        # Region that later calls should leave if this one is answered elsewhere. A detour for one call has none.
        self._began: Nodes | None = self.region
        self._writes = writes
        self._timeout = timeout
        self.restart()

    def restart(self) -> None:
        """Forgets the failures so far, and starts the time limit again."""
        self._entered = time.monotonic()
        self._deadline = self._entered + self._timeout
        self._failures = 0
        self._hopeless_in_row = 0
        self._untried_regions = len(self._regions.all) - 1
        self._behind: Unavailable | None = None
        self._unable: Unavailable | None = None

    def is_away(self) -> bool:
        """Returns true if a fallback region is asked."""
        return self.region is not self._regions.own

    def answered(self) -> None:
        """Lets later calls begin in the region that this call has moved to."""
        if self._began and self._began is not self.region:
            self._regions.leave(self._began, self.region)
        self._began = self.region
        has_client_moved = self._regions.present is not self._regions.own
        self._has_moved_along = self.is_away() and (self._has_moved_along or has_client_moved)

    def follow_client(self) -> bool:
        """Returns to the own region if the client has done so. Returns true in that case.

        An endless call that stayed away would add events to the session that the own region may never get.
        """
        own = self._regions.own
        is_due = self._has_moved_along and self._regions.present is own
        if is_due:
            self._has_moved_along = False
            self.region = self._began = own
            self.node = own.current
            self.restart()
        return is_due

    async def send(self, method: Callable[[Node], Any], request: Any, limit: float, **options: Any) -> Any:
        """Makes one attempt of a call that has one answer."""
        self._limit = limit
        self._is_checking = self._writes and len(self.region.all) > 1
        if self._is_checking:
            await self._check_region(limit)
            self._is_checking = False
        # A write without an answer gains nothing from an early end, unless it may move or should fail fast.
        may_end = self._is_watched() and (self.move_in_doubt or self.fails_fast or not self._writes)
        with self.watching():
            return await unary(method(self.node), request, self._note if may_end else None, timeout=limit, **options)

    async def _check_region(self, limit: float) -> None:
        """Keeps a write from a node of another region. A node is asked before its first write, as it may be gone later."""
        node, named = self.node, self.region.named
        if node.region is None:
            with self.watching():
                status = await unary(node.cluster.Status, StatusRequest(), self._note, timeout=limit)
            named.append(status.region)
            node.region = status.region
        if node.region != named[0]:
            self._next_node()
            problem = (
                f"the endpoints lead to the regions {named[0]} and {node.region}, so a retry could write twice; "
                "name nodes of one region, and put the others into `fallback_regions`"
            )
            raise self.outcome(Invalid(problem, Refusal(invalid={"field": "endpoints", "problem": problem})))

    def _next_node(self) -> None:
        nodes = self.region.all
        self.node = self.region.current = nodes[(nodes.index(self.node) + 1) % len(nodes)]

    def watching(self, call: Any = None) -> AbstractContextManager[None]:
        """Moves the client and cancels `call`, if the whole region is silent while the block waits."""
        self._is_silent = False
        self._call = call
        if not self._is_watched():
            return nullcontext()
        return self._regions.watchdogs[self.region].get().watching(self._on_silence)

    def _is_watched(self) -> bool:
        return self.may_move and len(self._regions.all) > 1

    def _note(self, call: Any) -> None:
        self._call = call

    def _on_silence(self) -> None:
        self._is_silent = True
        self._regions.leave(self.region, self._regions.after(self.region))
        if self._call is not None:
            self._call.cancel()

    async def failed(self, error: grpc.RpcError) -> None:
        """Waits until the next attempt is due, or raises the error of the whole call."""
        _cancel.check()
        refusal = refusal_of(error)
        reason = refusal.WhichOneof("reason")
        message = error.details() or error.code().name
        never_sent = message.startswith(NEVER_SENT)
        if self._is_silent and error.code() == Code.CANCELLED:
            message = f"no node of region {self.region.name!r} answers"
        if reason == "forgotten":
            raise Forgotten(message) from None
        if refusal.regions_short.missing:
            short = refusal.regions_short
            raise RegionsShort(appended_of(short.appended, self.region.name), short.missing, message) from None
        if refusal.invalid.HasField("withheld"):
            await self._excluded(Withheld(message, refusal))
            return
        if reason in ("unknown", "regions_short") or (reason is None and error.code() not in REFUSING):
            if self._writes and not never_sent and not self._is_checking and not self.in_doubt:
                self.in_doubt = True
                self.key = self.key and replace(self.key, _endpoints=self.region.endpoints)
        elif error.code() not in (Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED):
            if refusal.invalid.field.startswith("timer."):
                raise self.outcome(TimerRefused(refusal.invalid.problem, refusal)) from None
            other = NoDefinition if error.code() == Code.NOT_FOUND else Refused
            raise self.outcome(KINDS.get(reason, other)(message, refusal)) from None
        # Waiting does not repair damaged data, so each node is asked only once.
        damaged = error.code() == Code.DATA_LOSS
        if damaged and self._failures + 1 >= len(self.region.all) and not (self._is_free() and self._untried_regions):
            raise self.outcome(Refused(message)) from None
        failure = Unavailable(message, refusal)
        if self.fails_fast and (reason == "home_unreachable" or (reason == "overload" and not self.in_doubt)):
            raise self.outcome(failure) from None
        await self.move_on(failure, hopeless=never_sent or damaged or self._is_silent or reason in ASK_ELSEWHERE)

    async def move_on(self, failure: Unavailable, *, hopeless: bool = False) -> None:
        """Chooses the next node and waits. Raises the error of the whole call if no time is left."""
        nodes = self.region.all
        self._next_node()
        self._failures += 1
        self._hopeless_in_row = self._hopeless_in_row + 1 if hopeless else 0
        if failure.reason == "not_caught_up":
            self._behind = failure
        if not hopeless or self._hopeless_in_row >= len(nodes):
            self._unable = failure if failure.reason == "not_leader" else None
        # A node that is behind, or names a cause, explains more than one that is away.
        self.failure = (self._behind or self._unable or failure) if hopeless else failure
        if failure.reason in OF_THE_HOME or (failure.reason == "not_caught_up" and self.waits_if_behind):
            self._entered = time.monotonic()
        elif self.may_move and await self._has_region_failed(failure):
            if failure.reason == "not_caught_up" and self.is_side_session and not self.is_away():
                self._began = None
            self._leave_region()
        backoff = min(0.005 * 2 ** min(self._failures, 7), self.pause_max)
        await self._wait(max(backoff, failure.refusal.overload.retry_after_ms / 1000))

    async def _has_region_failed(self, failure: Unavailable) -> bool:
        if self._is_silent or self._hopeless_in_row >= len(self.region.all):
            return True
        failing = time.monotonic() - self._entered
        if failure.reason == "overload" or failing < self._regions.patience:
            return False
        # Streams never wait for another region.
        if self._limit is None or failure.reason not in MAYBE_OF_THE_HOME or not self._is_watched():
            return True
        return not await may_wait_for_another_region(self.node, min(self._limit, STATUS_WITHIN), failing)

    async def _excluded(self, refused: Withheld) -> None:
        """Leaves a fallback region that does not hold the payloads. The own region's refusal is final."""
        if not (self.is_away() and self._is_free()):
            raise self.outcome(refused) from None
        self.failure = self._behind = Unavailable(f"in a fallback region: {refused}", refused.refusal)
        self._began = None
        self._leave_region()
        await self._wait(EXCLUDED_PAUSE)

    async def _wait(self, at_least: float) -> None:
        pause = at_least * random.uniform(1, 1.5)
        if time.monotonic() + pause >= self._deadline:
            raise self.outcome(self.failure) from None
        await sleep(pause)
        _cancel.check()

    def _is_free(self) -> bool:
        return self.may_move and (self.move_in_doubt or not self.in_doubt)

    def _leave_region(self) -> None:
        following = self._regions.after(self.region)
        if not self._is_free():
            # This write has to stay. Later ones need not end in doubt too.
            self._regions.leave(self.region, following)
            if self.fails_fast:
                raise self.outcome(self.failure) from None
            return
        self.region = following
        self.node = following.current
        self._entered = time.monotonic()
        self._hopeless_in_row = 0
        if self._untried_regions:
            self._untried_regions -= 1
            self._failures = 0

    def outcome(self, refused: Refused) -> Refused | Unknown:
        """Returns the error of a call that ends with this refusal."""
        if self.in_doubt:
            return Unknown(f"an attempt was not answered; the last failure: {refused}", self.key, refused)
        return refused
