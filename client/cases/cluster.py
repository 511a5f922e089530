"""Real nodes on this machine, and a relay that loses answers. All files are in the current folder."""
import math
import os
import shutil
import socket
import subprocess
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread

BINARY = os.environ["ANABRANCH"]
# Longest wait for a quick result on a busy machine, in seconds.
SOON = 90


def eventually(what, happened):
    deadline = time.monotonic() + SOON
    while not happened():
        assert time.monotonic() < deadline, f"this took too long: {what}"
        time.sleep(0.1)


@contextmanager
def running(*command, **options):
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def succeeds(*args):
    return subprocess.run([BINARY, *args], capture_output=True).returncode == 0


class Cluster:
    """Region eu with three nodes, TLS and access control, and region us with one node. Each node uses three ports."""

    def __init__(self, port):
        self.ports = {"eu": [port, port + 3, port + 6], "us": [port + 9]}
        self.running = {}
        self.relay = Relay()
        self.endpoints = {
            "eu": [f"https://localhost:{each}" for each in self.ports["eu"]],
            "us": [f"http://127.0.0.1:{port + 9}"],
            "relay": [f"https://localhost:{self.relay.listen(each)}" for each in self.ports["eu"]],
            "nobody": ["https://localhost:1"],
        }
        assert succeeds("certs", "init", ".", "--regions", "eu,us")
        # The region's certificate may do everything.
        for end in [".pem", "-key.pem"]:
            shutil.copy(f"eu{end}", f"app{end}")
        for name in ["jwks.json", "alice.jwt"]:
            shutil.copy(Path(__file__).parents[2] / "server/login/testdata" / name, name)
        assert succeeds("certs", "init", "other", "--regions", "eu")
        self.configure("eu", other="us", tls="true")
        self.configure("us", other="eu", tls="false")

    def configure(self, region, other, tls):
        nodes = ",".join(
            f'{{id = {id}, api = "127.0.0.1:{at}", raft = "127.0.0.1:{at + 1}", gossip = "127.0.0.1:{at + 2}"}}'
            for id, at in enumerate(self.ports[region], 1)
        )
        Path(f"{region}.toml").write_text(f"""
            cluster = "cases"
            region = "{region}"
            log-level = "error"
            nodes = [{nodes}]
            regions = [{{name = "{other}", gossip = {[f"127.0.0.1:{at + 2}" for at in self.ports[other]]}}}]
            # A busy machine must not cause an election, which can turn a refusal into an unknown outcome.
            raft = {{election-min = "1s", election-max = "1500ms"}}
            [access]
            enabled = {tls}
            issuers.corp = {{issuer = "https://login.example", audience = "anabranch", keys-file = "jwks.json", roles-claim = "roles"}}
            [tls]
            ca = "ca.pem"
            cert = "{region}.pem"
            key = "{region}-key.pem"
            api = {tls}
            client-certificates = {tls}
        """)

    def start(self, *regions):
        for region in regions:
            for id, port in enumerate(self.ports[region], 1):
                flags = ["--config", f"{region}.toml", "--node", str(id), "--data-dir", f"{region}-{id}"]
                self.running[port] = subprocess.Popen([BINARY, "serve", *flags], stdout=subprocess.DEVNULL)
        for region in regions:
            tls = ["--ca", "ca.pem", "--cert", "app.pem", "--key", "app-key.pem"] if region == "eu" else []
            endpoints = ",".join(self.endpoints[region])
            eventually(f"{region} serves", lambda: succeeds("health", "--endpoint", endpoints, *tls))

    def kill(self, ports):
        for port in ports:
            if node := self.running.pop(port, None):
                node.kill()
                node.wait()


class Relay:
    """TCP proxy in front of nodes. `answers` has the pipe towards the client of each connection."""

    def __init__(self):
        self.answers = []

    def listen(self, target):
        """Returns a new port that leads to the port `target`."""
        listener = socket.create_server(("127.0.0.1", 0))
        Thread(target=self.accept, args=(listener, target), daemon=True).start()
        return listener.getsockname()[1]

    def accept(self, listener, target):
        while True:
            client, _ = listener.accept()
            with suppress(ConnectionError):
                node = socket.create_connection(("127.0.0.1", target))
                self.answers.append(Pipe(node, client))
                Pipe(client, node)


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
