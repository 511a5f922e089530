"""A real, empty store for the tests of an application."""
import os
import random
import re
import shutil
import subprocess
import tempfile
import threading
from contextlib import ExitStack
from typing import Any

from ._client import Client

__all__ = ["DevStore"]

# First ports to choose from. Three regions take 300 ports. Systems use higher ones for outgoing connections.
_PORTS = range(10_000, 16_000, 300)
_START_WITHIN = 90


class DevStore:
    """Runs `anabranch dev` with region eu, or with eu, us and asia. `close` ends it and removes its events.

    The program is `binary`, or else $ANABRANCH, or else `anabranch` on the PATH. Without `port`, it finds free ports.
    """

    def __init__(self, *, regions: int = 1, binary: str | None = None, port: int | None = None) -> None:
        binary = binary or os.environ.get("ANABRANCH") or "anabranch"
        if not shutil.which(binary):
            raise FileNotFoundError(f"cannot run {binary}; put anabranch on the PATH, or its path into $ANABRANCH")
        self.endpoints: dict[str, list[str]] = {}  # addresses of the nodes of each region
        self._binary = binary
        self._open = ExitStack()
        for first in random.sample(_PORTS, len(_PORTS)) if port is None else [port]:
            self._port = first
            with ExitStack() as stack:
                problem = self._start(regions, stack)
                if not problem:
                    self._open = stack.pop_all()
                    return
            if "in use" not in problem:
                break
        raise RuntimeError(f"anabranch dev did not start: {problem}")

    def __enter__(self) -> "DevStore":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._open.close()

    def client(self, region: str = "eu", **options: Any) -> Client:
        """Returns a client of a region, with the others as fallback regions. It is closed with the store."""
        if region not in self.endpoints:
            raise ValueError(f"this store has no region {region!r}, only {list(self.endpoints)}")
        others = {name: nodes for name, nodes in self.endpoints.items() if name != region}
        options.setdefault("fallback_regions", others)
        client = Client(self.endpoints[region], region=region, **options)
        self._open.callback(client.close)
        return client

    def cut(self, region: str) -> None:
        """Cuts a region off from the others. Clients still reach it."""
        self._command("cut", region)

    def heal(self) -> None:
        """Restores all links."""
        self._command("heal")

    def kill(self, region: str) -> None:
        """Stops all nodes of a region at once. Their data stays."""
        self._command("kill", region)

    def restart(self, region: str) -> None:
        """Starts a killed region again. Its nodes serve a moment later."""
        self._command("start", region)

    def seal(self, region: str) -> None:
        """Gives up a region that is killed or cut off, for good. Events that only it holds are lost."""
        self._command("seal", region)

    def _command(self, *words: str) -> None:
        done = subprocess.run([self._binary, "dev", *words, f"--port={self._port}"], capture_output=True, text=True)
        if done.returncode != 0:
            raise RuntimeError(done.stderr.strip())

    def _start(self, regions: int, stack: ExitStack) -> str | None:
        """Waits until the nodes serve, or returns the reason why they do not."""
        data = stack.enter_context(tempfile.TemporaryDirectory(prefix="anabranch-"))
        log = stack.enter_context(tempfile.TemporaryFile("w+"))
        command = [self._binary, "dev", f"--regions={regions}", f"--port={self._port}", f"--data={data}"]
        process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True))
        stack.callback(process.kill)
        timer = threading.Timer(_START_WITHIN, process.kill)
        timer.start()
        try:
            for line in process.stdout or ():
                if found := re.match(r" +(\w+) +(http://.*)", line):
                    self.endpoints[found[1]] = found[2].split()
                    if len(self.endpoints) == regions:
                        return None
        finally:
            timer.cancel()
        log.seek(0)
        return log.read().strip() or f"it ended, or was not ready within {_START_WITHIN} s"
