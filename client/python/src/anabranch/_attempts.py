"""Decisions after a failed attempt: is there another one, at which node, and when?

The most important rule: a refusal counts only if every earlier attempt was answered. An attempt without an
answer may still be on its way. After such an attempt, a write either succeeds or is unknown. It also stays in its
region, because another region may not know the first attempt yet, and would write again.
"""
import math
import random
import re
import time
from dataclasses import replace

import grpc
from google.rpc.status_pb2 import Status
from grpc import StatusCode as Code

from . import _cancel
from ._errors import (
    ConditionFailed, Conflict, Forgotten, GroupRefused, Invalid, NoDefinition, Refused, Unavailable, Unknown, Withheld,
    WriteLost,
)
from ._nodes import Nodes
from ._regions import Regions
from ._types import RetryKey
from .v1.events_pb2 import Refusal

# Codes that mean a refusal even without details. A proxy can send the others after the node has written.
REFUSING = {
    Code.INVALID_ARGUMENT, Code.NOT_FOUND, Code.ALREADY_EXISTS, Code.PERMISSION_DENIED,
    Code.FAILED_PRECONDITION, Code.UNIMPLEMENTED, Code.UNAUTHENTICATED,
}
# Only the text tells that gRPC had no connection. If gRPC changes it, the outcome is unknown, which is safe.
NEVER_SENT = ("failed to connect to all addresses", "errors resolving")
# An old node does not see a query or a condition.
TOO_OLD = re.compile(r"(target|expectations\[\d+\]\.expected): is missing")
# Reasons that a short wait at the same node does not mend.
ASK_ELSEWHERE = {"inactive", "home_unreachable", "not_member"}
WITHHELD = re.compile(r"residency: this region does not hold the payloads of .*; ask one of their holders: \S+")
# Pause after a refusal by an excluded fallback region. Without it, a call would circle while its own region is down.
EXCLUDED_PAUSE = 0.25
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
        self._regions = regions
        self._began = self.region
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
        if self.region is not self._began:
            self._regions.present = self._began = self.region

    def failed(self, error: grpc.RpcError) -> None:
        """Waits until the next attempt is due, or raises the error of the whole call."""
        _cancel.check()
        refusal = refusal_of(error)
        reason = refusal.WhichOneof("reason")
        message = error.details() or error.code().name
        never_sent = message.startswith(NEVER_SENT)
        if reason == "forgotten":
            raise Forgotten(message) from None
        if WITHHELD.fullmatch(message):
            self._excluded(Withheld(message, refusal))
            return
        if reason == "unknown" or (reason is None and error.code() not in REFUSING):
            if self._writes and not never_sent and not self.in_doubt:
                self.in_doubt = True
                self.key = self.key and replace(self.key, _endpoints=self.region.endpoints)
        elif error.code() not in (Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED):
            if TOO_OLD.fullmatch(message):
                message += "; queries and conditions need nodes of release 0.3.0 or later"
            other = NoDefinition if error.code() == Code.NOT_FOUND else Refused
            raise self._outcome(KINDS.get(reason, other)(message, refusal)) from None
        # Waiting does not repair damaged data, so each node is asked only once.
        damaged = error.code() == Code.DATA_LOSS
        if damaged and self._failures + 1 >= len(self.region.all) and not (self._is_free() and self._untried_regions):
            raise self._outcome(Refused(message)) from None
        self.move_on(Unavailable(message, refusal), hopeless=never_sent or damaged or reason in ASK_ELSEWHERE)

    def move_on(self, failure: Unavailable, *, hopeless: bool = False) -> None:
        """Chooses the next node and waits. Raises the error of the whole call if no time is left."""
        nodes = self.region.all
        self.node = self.region.current = nodes[(nodes.index(self.node) + 1) % len(nodes)]
        self._failures += 1
        self._hopeless_in_row = self._hopeless_in_row + 1 if hopeless else 0
        if failure.reason == "not_caught_up":
            self._behind = failure
        if not hopeless or self._hopeless_in_row >= len(nodes):
            self._unable = failure if failure.reason == "not_leader" else None
        # A node that is behind, or names a cause, explains more than one that is away.
        self.failure = (self._behind or self._unable or failure) if hopeless else failure
        failing = failure.reason != "overload" and time.monotonic() - self._entered >= self._regions.patience
        if self.may_move and (failing or self._hopeless_in_row >= len(nodes)):
            self._leave_region()
        backoff = min(0.005 * 2 ** min(self._failures, 7), self.pause_max)
        self._wait(max(backoff, failure.refusal.overload.retry_after_ms / 1000))

    def _excluded(self, refused: Withheld) -> None:
        """Leaves a fallback region that does not hold the payloads. The own region's refusal is final."""
        if not (self.is_away() and self._is_free()):
            raise self._outcome(refused) from None
        self.failure = self._behind = Unavailable(f"in a fallback region: {refused}", refused.refusal)
        self._leave_region()
        self._wait(EXCLUDED_PAUSE)

    def _wait(self, at_least: float) -> None:
        pause = at_least * random.uniform(1, 1.5)
        if time.monotonic() + pause >= self._deadline:
            raise self._outcome(self.failure) from None
        time.sleep(pause)
        _cancel.check()

    def _is_free(self) -> bool:
        return self.may_move and (self.move_in_doubt or not self.in_doubt)

    def _leave_region(self) -> None:
        following = self._regions.after(self.region)
        if not self._is_free():
            # This write has to stay. Later ones need not end in doubt too.
            if self._regions.present is self.region:
                self._regions.present = following
            return
        self.region = following
        self.node = following.current
        self._entered = time.monotonic()
        self._hopeless_in_row = 0
        if self._untried_regions:
            self._untried_regions -= 1
            self._failures = 0

    def _outcome(self, refused: Refused) -> Refused | Unknown:
        if self.in_doubt:
            return Unknown(f"an attempt was not answered; the last failure: {refused}", self.key)
        return refused
