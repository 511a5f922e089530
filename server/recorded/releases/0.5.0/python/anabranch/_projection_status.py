"""Lag and problem of one copy of a projection, for the application, the log and `anabranch workers`."""
import logging
import secrets
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
import grpc
from ._regions import Regions
from ._types import Event
from .v1.workers_pb2 import WORKER_KIND_PROJECTION, ReportRequest, WorkerProblem
_REPORT_EVERY = 2
_log = logging.getLogger('anabranch.projection')

@dataclass(frozen=True)
class ProjectionProblem:
    """Reason why a projection does not go on."""
    reason: str
    'Cause and remedy, without any text of a payload.'
    event: Event | None = None
    'Event at which it has stopped.'

@dataclass(frozen=True)
class ProjectionStatus:
    """State of the copy of a projection that runs in this process."""
    lag: float
    'Age in seconds of the oldest event that it has received and not applied; 0 if it is caught up.'
    problem: ProjectionProblem | None
    dead_letters: int

class Monitor:
    """The copy writes the fields, and any thread reads them."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._problem: ProjectionProblem | None = None
        self.behind_since: float | None = None
        self.dead_letters = 0

    def status(self) -> ProjectionStatus:
        pass

    def log(self, text: str) -> None:
        pass

    def show(self, problem: ProjectionProblem, detail: object='') -> None:
        pass

    def clear(self) -> None:
        pass

    @contextmanager
    def reporting(self, regions: Regions, category: str) -> Iterator[None]:
        pass

    def _report(self, regions: Regions, copy: ReportRequest, ended: threading.Event) -> None:
        pass

def _request(copy: ReportRequest, status: ProjectionStatus) -> ReportRequest:
    pass
