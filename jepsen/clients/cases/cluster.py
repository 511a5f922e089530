"""Real nodes on this machine, and a pipe that can lose data."""
import math
import shutil
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread

sys.path.append(str(Path(__file__).parents[1]))
from regions import BINARY, SOON, Regions, eventually

__all__ = ["BINARY", "SOON", "Cluster", "Pipe", "Regions", "eventually", "running", "succeeds"]


@contextmanager
def running(*command, **options):
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def succeeds(*args):
    return subprocess.run([BINARY, *args], capture_output=True).returncode == 0


class Cluster(Regions):
    """Region eu with three nodes, TLS and access control, and region us with one node."""

    def __init__(self, port, folder="."):
        issuer = 'issuer = "https://login.example", audience = "anabranch", keys-file = "jwks.json", roles-claim = "roles"'
        super().__init__("cases", port, sizes={"eu": 3, "us": 1}, settings=f"access.issuers.corp = {{{issuer}}}", folder=folder)
        self.endpoints = {
            "eu": [f"https://localhost:{each}" for each in self.ports["eu"]],
            "us": [f"http://127.0.0.1:{each}" for each in self.ports["us"]],
        }
        # The region's certificate may do everything.
        for end in [".pem", "-key.pem"]:
            shutil.copy(self.folder / f"eu{end}", self.folder / f"app{end}")
        for name in ["jwks.json", "alice.jwt"]:
            shutil.copy(Path(__file__).parents[3] / "server/login/testdata" / name, self.folder)
        assert succeeds("certs", "init", self.folder / "other", "--regions", "eu")

    def settings_of(self, region: str) -> str:
        return "tls.api = true\ntls.client-certificates = true" if region == "eu" else "access.enabled = false"

    def endpoint_flags(self, region: str, ports: list[int]) -> list[str]:
        if region != "eu":
            return super().endpoint_flags(region, ports)
        files = [f"--ca={self.folder}/ca.pem", f"--cert={self.folder}/app.pem", f"--key={self.folder}/app-key.pem"]
        return ["--endpoint", ",".join(f"https://localhost:{port}" for port in ports), *files]


class Pipe:
    """One direction of a connection."""

    def __init__(self, source, sink):
        self.muted = False
        self.bytes_left = math.inf
        Thread(target=self.copy, args=(source, sink), daemon=True).start()

    def copy(self, source, sink):
        with suppress(OSError):
            while self.bytes_left > 0 and (data := source.recv(16384)):
                self.bytes_left -= len(data)
                if not self.muted:
                    sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)
