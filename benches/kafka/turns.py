"""Lets one client write to one store for a turn, and measures the store's processes."""

import json
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from broker import HERE, JAVA
from regions import Regions

PAYLOAD_BYTES = 256
REGION = "eu"
# Seconds after the last write in which the work of the servers still counts.
SETTLING = 0.3


@dataclass(frozen=True)
class Turn:
    events_per_second: float
    cpu_us_per_event: float


def cpu_seconds(pids: list[int]) -> float:
    """Returns the CPU time of these processes, without that of a JVM's compiler, which ends in a long run."""
    # This is the id that clock_getcpuclockid(3) gives on Linux.
    seconds = sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)
    for thread in (thread for pid in pids for thread in Path(f"/proc/{pid}/task").iterdir()):
        with suppress(FileNotFoundError, ProcessLookupError):
            if "CompilerThre" in (thread / "comm").read_text():
                seconds -= int((thread / "schedstat").read_text().split()[0]) / 1e9
    return seconds


def check_count(stored: int, acknowledged: int) -> None:
    if stored != acknowledged or acknowledged == 0:
        raise RuntimeError(f"{acknowledged} events were acknowledged, and {stored} were stored")


@dataclass(frozen=True)
class JavaClient:
    """A running Writers.java, and the process ids of the servers that it writes to."""

    process: subprocess.Popen[str]
    pids: list[int]

    def answer(self) -> str:
        assert self.process.stdout
        if line := self.process.stdout.readline():
            return line
        raise RuntimeError("the Java client has ended")

    def ask(self, command: str) -> int:
        print(command, file=self.process.stdin, flush=True)
        return int(self.answer())

    def warm_up(self, batch: int, batches: int) -> None:
        """Writes a number of batches. A JVM compiles code by its number of calls, so a fixed time would not do."""
        while batches > 0:
            batches -= self.ask(f"write {batch} 1000") // batch

    def turn(self, batch: int, seconds: int) -> Turn:
        stored = self.ask("stored")
        cpu = cpu_seconds(self.pids)
        started = time.monotonic()
        events = self.ask(f"write {batch} {seconds * 1000}")
        took = time.monotonic() - started
        time.sleep(SETTLING)
        spent = cpu_seconds(self.pids) - cpu
        check_count(self.ask("stored") - stored, events)
        return Turn(events / took, spent * 1e6 / events)


@contextmanager
def java_client(addresses: list[str], pids: list[int], *, writers: int, partitions: int) -> Iterator[JavaClient]:
    """Starts the producers, and waits until their topic exists."""
    numbers = map(str, [writers, partitions, PAYLOAD_BYTES])
    command = [*JAVA, str(HERE / "Writers.java"), ",".join(addresses), *numbers]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            client = JavaClient(process, pids)
            client.answer()
            yield client
        finally:
            process.kill()


@dataclass(frozen=True)
class RustClient:
    """`anabranch-bench load`, and the nodes that it writes to.

    That command measures the disk before it writes, and replays afterwards. Neither may count. So a turn begins when
    the first events appear, and ends by pausing the command while it still writes.
    """

    bench: str
    nodes: Regions
    pids: list[int]
    writers: int

    def stored(self) -> int:
        lines = self.nodes.must(REGION, "streams", "load", "--categories", "--json").splitlines()
        return sum(json.loads(line)["events"] for line in lines)

    def command(self, batch: int, seconds: int) -> list[str]:
        leader = self.nodes.listens_at(REGION, self.nodes.leader(REGION))[0]
        load = f"load --batch {batch} --clients {self.writers} --payload {PAYLOAD_BYTES} --seconds {seconds}"
        return [self.bench, *load.split(), "--endpoint", f"http://{leader}", "--data", str(self.nodes.folder)]

    def wait_for_writes(self, process: subprocess.Popen[str], stored: int) -> tuple[float, float]:
        """Returns the time and the nodes' CPU time at the last look that found no new events."""
        quiet = time.monotonic(), cpu_seconds(self.pids)
        while process.poll() is None:
            now = time.monotonic(), cpu_seconds(self.pids)
            if self.stored() > stored:
                return quiet
            quiet = now
            time.sleep(0.02)
        raise RuntimeError("the Rust client has ended before it wrote")

    def turn(self, batch: int, seconds: int) -> Turn:
        stored = self.stored()
        with subprocess.Popen(self.command(batch, seconds), stdout=subprocess.PIPE, text=True) as process:
            try:
                started, cpu = self.wait_for_writes(process, stored)
                time.sleep(max(0, started + seconds - 0.1 - time.monotonic()))
                process.send_signal(signal.SIGSTOP)
                took = time.monotonic() - started
                time.sleep(SETTLING)
                spent = cpu_seconds(self.pids) - cpu
                events = self.stored() - stored
                process.send_signal(signal.SIGCONT)
                report, _ = process.communicate()
            finally:
                process.kill()
        acknowledged = re.search(r"\((\d+) events\)", report)
        if not acknowledged:
            raise RuntimeError("the Rust client has failed")
        check_count(self.stored() - stored, int(acknowledged[1]))
        return Turn(events / took, spent * 1e6 / events)
