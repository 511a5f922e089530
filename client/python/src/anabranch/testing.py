"""A real, empty store for the tests of an application."""
import os
import random
import re
import secrets
import shutil
import subprocess
import tempfile
import threading
import time
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path
from typing import Any

from ._client import Client
from ._timers import delay_ms
from ._types import Login, Tls

__all__ = ["DevStore"]

# First ports to choose from. Three regions take 300 ports. Systems use higher ones for outgoing connections.
_PORTS = range(10_000, 16_000, 300)
_START_WITHIN = 90


class DevStore:
    """Runs `anabranch dev` with region eu, or with eu, us and asia. `close` ends it and removes its events.

    The program is `binary`, or else $ANABRANCH, or else `anabranch` on the PATH. Without `port`, it finds free ports.

    With `master_key`, events can have a subject. With `login`, the store has TLS, access control, and the user `admin`.
    """

    def __init__(
        self, *, regions: int = 1, binary: str | None = None, port: int | None = None, master_key: bool = False,
        login: bool = False,
    ) -> None:
        binary = binary or os.environ.get("ANABRANCH") or "anabranch"
        if not shutil.which(binary):
            raise FileNotFoundError(f"cannot run {binary}; put anabranch on the PATH, or its path into $ANABRANCH")
        self.endpoints: dict[str, list[str]] = {}  # addresses of the nodes of each region
        self.tls: Tls | None = None  # with `login`: the authority of the nodes' certificates
        self.admin: Login | None = None  # with `login`: the user that may do everything
        self._binary = binary
        self._flags = [flag for flag, is_set in [("--master-key", master_key), ("--login", login)] if is_set]
        self._open = ExitStack()
        # Another program may take a port at any time, so each failure leads to other ports.
        deadline = time.monotonic() + _START_WITHIN
        for first in random.sample(_PORTS, len(_PORTS)) if port is None else [port]:
            self._port = first
            with ExitStack() as stack:
                problem = self._start(regions, stack)
                if not problem:
                    if login:
                        self.tls = Tls(ca=(self._data / "certs/ca.pem").read_bytes())
                        self.admin = Login.password("admin", self._admin_password())
                    self._open = stack.pop_all()
                    return
            if time.monotonic() >= deadline:
                break
        raise RuntimeError(f"anabranch dev did not start: {problem}")

    def __enter__(self) -> "DevStore":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._open.close()

    def client(self, region: str = "eu", **options: Any) -> Client:
        """Returns a client of a region, with the others as fallback regions. It is closed with the store.

        It logs in as `admin`, unless the options have another `login`.
        """
        if region not in self.endpoints:
            raise ValueError(f"this store has no region {region!r}, only {list(self.endpoints)}")
        others = {name: nodes for name, nodes in self.endpoints.items() if name != region}
        defaults: dict[str, Any] = {"fallback_regions": others, "tls": self.tls, "login": self.admin}
        client = Client(self.endpoints[region], region=region, **(defaults | options))
        self._open.callback(client.close)
        return client

    def add_user(self, name: str, *permissions: str) -> Login:
        """Creates a user, and returns its `login` for `client`. A permission has the form `"read,append order"`."""
        if not self.admin:
            raise ValueError("this store has no access control; start it with login=True")
        role = f"{name}-role"
        password = secrets.token_hex(16)
        for permission in permissions:
            self._access("allow", role, *permission.split())
        self._access("assign", name, role)
        self._access("password", name, f"--regions={len(self.endpoints)}", input=password)
        return Login.password(name, password)

    def fire_timers(self, within: float | timedelta, *, stream: str | None = None) -> None:
        """Fires the timers that are due `within` so many seconds, the earliest first. The clock does not move."""
        only = [] if stream is None else [f"--stream={stream}"]
        self._command("fire-timers", f"--within={delay_ms('within', within)}ms", *only)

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

    def remove(self, region: str) -> None:
        """Force-removes a region that is killed or cut off, for good. Events that only it holds are lost."""
        self._command("remove", region)

    def _command(self, *words: str) -> None:
        self._run(["dev", *words, f"--port={self._port}"])

    def _access(self, *words: str, input: str = "") -> None:
        flags = [f"--endpoint={','.join(self.endpoints['eu'])}", f"--ca={self._data}/certs/ca.pem", "--user=admin"]
        self._run(["access", *words, *flags], input, ANABRANCH_PASSWORD=self._admin_password())

    def _admin_password(self) -> str:
        return (self._data / "admin.password").read_text().strip()

    def _run(self, words: list[str], input: str = "", **variables: str) -> None:
        # The caller's variables may belong to another installation.
        env = {name: value for name, value in os.environ.items() if not name.startswith("ANABRANCH_")} | variables
        done = subprocess.run([self._binary, *words], input=input, env=env, capture_output=True, text=True)
        if done.returncode != 0:
            raise RuntimeError(done.stderr.strip())

    def _start(self, regions: int, stack: ExitStack) -> str | None:
        """Waits until the nodes serve, or returns the reason why they do not."""
        self._data = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="anabranch-")))
        log = stack.enter_context(tempfile.TemporaryFile("w+"))
        command = [self._binary, "dev", f"--regions={regions}", f"--port={self._port}", f"--data={self._data}", *self._flags]
        process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True))
        stack.callback(process.kill)
        timer = threading.Timer(_START_WITHIN, process.kill)
        timer.start()
        try:
            for line in process.stdout or ():
                if found := re.match(r" +(\w+) +(https?://.*)", line):
                    self.endpoints[found[1]] = found[2].split()
                    if len(self.endpoints) == regions:
                        return None
        finally:
            timer.cancel()
        log.seek(0)
        return log.read().strip() or f"it ended, or was not ready within {_START_WITHIN} s"
