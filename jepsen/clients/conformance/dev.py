"""Runs `anabranch dev` for a client that has no DevStore."""
import random
import re
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from threading import Timer

from cluster import BINARY, SOON

# First ports to choose from. Three regions take 300 ports. The Rust tests reserve lower ones for nodes that start later.
PORTS = range(29_000, 32_600, 300)


class Dev:
    def __init__(self, directory: Path) -> None:
        self.endpoints: dict[str, list[str]] = {}
        self._directory = directory
        self._open = ExitStack()

    def start(self, regions: int) -> None:
        """Finds free ports, and waits until the nodes serve."""
        for port in random.sample(PORTS, len(PORTS)):
            self._port = port
            problem = self._try_start(regions)
            if problem is None:
                return
            self.close()
            if "in use" not in problem:
                break
        raise AssertionError(f"anabranch dev did not start: {problem}")

    def command(self, *words: str) -> None:
        must("dev", *words, f"--port={self._port}")

    def operator(self, region: str, command: str) -> None:
        must(*command.split(), f"--endpoint={','.join(self.endpoints[region])}")

    def close(self) -> None:
        self._open.close()

    def _try_start(self, regions: int) -> str | None:
        """Returns the reason why the nodes do not serve."""
        data = self._open.enter_context(tempfile.TemporaryDirectory(dir=self._directory))
        log = self._open.enter_context(tempfile.TemporaryFile("w+"))
        command = [BINARY, "dev", f"--regions={regions}", f"--port={self._port}", f"--data={data}"]
        process = self._open.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True))
        self._open.callback(process.kill)
        timer = Timer(SOON, process.kill)
        timer.start()
        try:
            for line in process.stdout:
                if found := re.match(r" +(\w+) +(https?://.*)", line):
                    self.endpoints[found[1]] = found[2].split()
                    if len(self.endpoints) == regions:
                        return None
        finally:
            timer.cancel()
        log.seek(0)
        return log.read().strip() or f"it ended, or was not ready within {SOON} s"


def must(*words: str) -> None:
    done = subprocess.run([BINARY, *words], input="", capture_output=True, text=True, timeout=SOON, check=False)
    assert done.returncode == 0, f"anabranch {' '.join(words)}: {done.stdout}{done.stderr}"
