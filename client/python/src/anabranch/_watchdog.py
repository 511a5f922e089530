"""Notices that no node of a region answers, before each waiting call has used up its time limit."""
import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from queue import SimpleQueue
from typing import Any

from grpc import StatusCode as Code

from ._nodes import Nodes

# Least wait before a probe. It is longer than the interval of heartbeats, so that subscriptions cause none.
QUIET_MIN = 1.2
# Least time that a probe has.
PROBE_MIN = 1
LOOK_EVERY = 0.1


class Watchdog:
    """Probes one region while attempts wait for it. A silent region is noticed after about `patience`."""

    def __init__(self, region: Nodes, patience: float) -> None:
        self._region = region
        self._quiet = max(0.4 * patience, QUIET_MIN)
        self._probe_within = min(max(0.5 * patience, PROBE_MIN), threading.TIMEOUT_MAX)
        self._waiting_since: dict[Callable[[], None], float] = {}
        self._changing = threading.Lock()
        self._is_running = False

    @contextmanager
    def watching(self, on_silence: Callable[[], None]) -> Iterator[None]:
        """Calls `on_silence` from another thread, if the region is found silent before the block ends."""
        with self._changing:
            self._waiting_since[on_silence] = time.monotonic()
            if not self._is_running:
                threading.Thread(target=self._run, daemon=True).start()
                self._is_running = True
        try:
            yield
        finally:
            with self._changing:
                self._waiting_since.pop(on_silence, None)

    def _run(self) -> None:
        answered = -math.inf
        while True:
            time.sleep(LOOK_EVERY)
            with self._changing:
                if not self._waiting_since:
                    self._is_running = False
                    return
                oldest = next(iter(self._waiting_since.values()))
            if time.monotonic() - max(oldest, answered) < self._quiet:
                continue
            if self._is_any_node_alive():
                answered = time.monotonic()
                continue
            with self._changing:
                while self._waiting_since:
                    on_silence, _ = self._waiting_since.popitem()
                    on_silence()

    def _is_any_node_alive(self) -> bool:
        ended: SimpleQueue[Any] = SimpleQueue()
        try:
            probes = [node.health_check.future(b"", timeout=self._probe_within) for node in self._region.all]
        except ValueError:
            # The client is closed, and its calls end by themselves.
            return True
        for probe in probes:
            probe.add_done_callback(ended.put)
        return any(ended.get().code() not in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED) for _ in probes)
