"""Three regions of real nodes on this machine. All files are in the current folder."""
import os
import subprocess
import time
from pathlib import Path

BINARY = os.environ["ANABRANCH"]
# Longest wait for a quick result on a busy machine, in seconds.
SOON = 90
# Each node uses four ports: API, Raft, gossip, and the global address.
FIRST = 21200
PORTS = {"eu": [FIRST, FIRST + 4, FIRST + 8], "us": [FIRST + 12], "asia": [FIRST + 16]}


def eventually(what, happened):
    deadline = time.monotonic() + SOON
    while not (result := happened()):
        assert time.monotonic() < deadline, f"this took too long: {what}"
        time.sleep(0.1)
    return result


def address(region):
    """Returns the connection string of a region."""
    return "kurrentdb://" + ",".join(f"127.0.0.1:{port}" for port in PORTS[region]) + "?tls=false"


def global_address(region):
    return f"kurrentdb://127.0.0.1:{PORTS[region][0] + 3}?tls=false"


def anabranch(region, *args):
    endpoints = ",".join(f"http://127.0.0.1:{port}" for port in PORTS[region])
    return subprocess.run([BINARY, *args, "--endpoint", endpoints], capture_output=True, text=True)


class Cluster:
    def __init__(self):
        self.running = {}
        subprocess.run([BINARY, "certs", "init", ".", "--regions", ",".join(PORTS)], check=True, capture_output=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill(*self.running)

    def start(self, *regions):
        for region in regions:
            self.running[region] = [self.start_node(region, id, port) for id, port in enumerate(PORTS[region], 1)]
        for region in regions:
            eventually(f"{region} serves", lambda: anabranch(region, "health").returncode == 0)

    def start_node(self, region, id, port):
        nodes = ",".join(
            f'{{id = {id}, api = "127.0.0.1:{at}", raft = "127.0.0.1:{at + 1}", gossip = "127.0.0.1:{at + 2}"}}'
            for id, at in enumerate(PORTS[region], 1)
        )
        others = ",".join(
            f'{{name = "{other}", gossip = {[f"127.0.0.1:{at + 2}" for at in ports]}}}'
            for other, ports in PORTS.items()
            if other != region
        )
        config = Path(f"{region}-{id}.toml")
        config.write_text(f"""
            cluster = "kurrentdb"
            region = "{region}"
            node = {id}
            data-dir = "{region}-{id}"
            log-level = "error"
            nodes = [{nodes}]
            regions = [{others}]
            listen.global = "127.0.0.1:{port + 3}"
            # A busy machine must not cause an election.
            raft = {{election-min = "1s", election-max = "1500ms"}}
            access.enabled = false
            tls = {{ca = "ca.pem", cert = "{region}.pem", key = "{region}-key.pem"}}
        """)
        return subprocess.Popen([BINARY, "serve", "--config", config], stdout=subprocess.DEVNULL)

    def kill(self, *regions):
        for region in regions:
            for node in self.running.pop(region):
                node.kill()
                node.wait()
