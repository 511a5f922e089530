"""Lag and problem of one copy of a projection, for the application, the log and `anabranch workers`."""
import logging
import secrets
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from ._regions import Regions
from ._types import Event
from .v1.workers_pb2 import WORKER_KIND_PROJECTION, ReportRequest, WorkerProblem

# Time between two reports, and the longest wait for an answer.
_REPORT_EVERY = 2
# Time after which the status names an event that is still being applied.
_SLOW_AFTER = 5

_log = logging.getLogger("anabranch.projection")


@dataclass(frozen=True)
class ProjectionProblem:
    """Reason why a projection does not go on."""

    reason: str
    """Cause and remedy, without any text of a payload."""
    event: Event | None = None
    """Event at which it has stopped."""


@dataclass(frozen=True)
class ProjectionStatus:
    """State of the copy of a projection that runs in this process."""

    lag: float
    """Age in seconds of the oldest event that it has received and not applied; 0 if it is caught up."""
    problem: ProjectionProblem | None
    dead_letters: int


class Monitor:
    """The copy writes the fields, and any thread reads them."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._problem: ProjectionProblem | None = None
        self.behind_since: float | None = None  # Unix time of the oldest event that waits
        self.dead_letters = 0
        self.has_gap = False
        self.applying: tuple[Event, float] | None = None  # event within `apply`, and the monotonic time of the call

    def status(self) -> ProjectionStatus:
        since = self.behind_since
        # A node's clock may be ahead, but 0 means that nothing waits.
        lag = 0 if since is None else max(time.time() - since, 0.001)
        problem = self._problem
        if (applying := self.applying) and time.monotonic() - applying[1] >= _SLOW_AFTER:
            problem = ProjectionProblem(f"`apply` has not returned for {_SLOW_AFTER} s", applying[0])
        if self.has_gap and not problem:
            problem = ProjectionProblem(
                "retention has deleted events before they were applied; rebuild the projection, or delete its row"
                f" {self._name}:gap in anabranch_cursors"
            )
        return ProjectionStatus(lag, problem, self.dead_letters)

    def log(self, text: str) -> None:
        _log.warning("projection %s: %s", self._name, text)

    def show(self, problem: ProjectionProblem, detail: object = "") -> None:
        """Sets the problem. `detail` goes only to the log."""
        if problem != self._problem:
            self.log(f"{problem.reason} ({detail})" if detail else problem.reason)
        self._problem = problem

    def clear(self) -> None:
        if self._problem:
            self.log("continues")
        self._problem = None

    @contextmanager
    def reporting(self, regions: Regions, category: str) -> Iterator[None]:
        """Reports the status while the block runs, and once more at its end."""
        ended = threading.Event()
        copy = ReportRequest(kind=WORKER_KIND_PROJECTION, name=self._name, process=secrets.randbits(64), category=category)
        thread = threading.Thread(target=self._report, args=[regions, copy, ended], name="anabranch-report", daemon=True)
        thread.start()
        has_failed = False
        try:
            yield
        except Exception:
            has_failed = True
            raise
        finally:
            copy.leaving = not has_failed
            ended.set()
            thread.join(2 * _REPORT_EVERY)

    def _report(self, regions: Regions, copy: ReportRequest, ended: threading.Event) -> None:
        # Reports choose their own node, so that their failures do not move the client's other calls.
        failures = 0
        while True:
            is_last = ended.is_set()
            region = regions.present
            node = region.all[(region.all.index(region.current) + failures) % len(region.all)]
            try:
                node.workers.Report(_request(copy, self.status()), timeout=_REPORT_EVERY)
            except Exception:
                failures += 1
            if is_last:
                return
            ended.wait(_REPORT_EVERY)


def _request(copy: ReportRequest, status: ProjectionStatus) -> ReportRequest:
    request = ReportRequest(lag_ms=round(status.lag * 1000), parked=status.dead_letters)
    request.MergeFrom(copy)
    if status.problem:
        request.problem.reason = status.problem.reason
        if (event := status.problem.event) and (dot := event.dot):
            origin = {"region": dot.region, "incarnation": dot.incarnation, "shard": dot.shard}
            request.problem.MergeFrom(
                WorkerProblem(dot={"origin": origin, "seq": dot.seq}, stream=event.stream, type=event.type)
            )
    return request
