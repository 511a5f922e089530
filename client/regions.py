"""Regions of real nodes, for the checks with clients of other systems. All files are below the current folder."""

import json
import os
import subprocess
import time
from pathlib import Path

BINARY = os.environ["ANABRANCH"]
# Longest wait for a quick result on a busy machine, in seconds.
SOON = 90
THREE_REGIONS = {"eu": 3, "us": 1, "asia": 1}


def eventually(what, happened):
    deadline = time.monotonic() + SOON
    while not (result := happened()):
        assert time.monotonic() < deadline, f"this took too long: {what}"
        time.sleep(0.1)
    return result


class Regions:
    """The nodes of one installation. They count from 1 in each region, and are killed when the `with` block ends.

    Each node uses four ports, beginning at `first`: API, Raft, gossip, and one for the key `listen.<extra>`.
    `sizes` has the number of nodes of each region. `settings` is added to the file of each node.
    """

    def __init__(self, name, first, extra, sizes=THREE_REGIONS, settings="access.enabled = false"):
        self.name = name
        self.extra = extra
        self.settings = settings
        ports = iter(range(first, 65536, 4))
        self.ports = {region: [next(ports) for _ in range(size)] for region, size in sizes.items()}
        self.running = {}
        self.folder = Path(name)
        subprocess.run([BINARY, "certs", "init", name, "--regions", ",".join(sizes)], check=True, capture_output=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill(*self.ports)

    def endpoint_flags(self, region, ports):
        """Returns the flags that lead a command to these nodes."""
        return ["--endpoint", ",".join(f"http://127.0.0.1:{port}" for port in ports)]

    def anabranch(self, region, *args, node=None, input=""):
        """Runs a command against a region, or against one of its nodes."""
        ports = [self.ports[region][node - 1]] if node else self.ports[region]
        command = [BINARY, *args, *self.endpoint_flags(region, ports)]
        return subprocess.run(command, input=input, capture_output=True, text=True, timeout=2 * SOON)

    def must(self, region, *args, **options):
        """Runs a command that must succeed, and returns its output."""
        done = self.anabranch(region, *args, **options)
        assert done.returncode == 0, f"anabranch {args}: {done.stdout}{done.stderr}"
        return done.stdout

    def nodes(self, region):
        return range(1, len(self.ports[region]) + 1)

    def start(self, *regions):
        """Starts the nodes of these regions that do not run, and waits until all serve."""
        for region in regions:
            for node in self.nodes(region):
                if (region, node) not in self.running:
                    self.start_node(region, node)
        for region in regions:
            eventually(f"{region} serves", lambda: self.anabranch(region, "health").returncode == 0)

    def start_node(self, region, node):
        """Starts one node, and does not wait for it."""
        nodes = ",".join(
            f'{{id = {id}, api = "127.0.0.1:{at}", raft = "127.0.0.1:{at + 1}", gossip = "127.0.0.1:{at + 2}"}}'
            for id, at in enumerate(self.ports[region], 1)
        )
        others = ",".join(
            f'{{name = "{other}", gossip = {[f"127.0.0.1:{at + 2}" for at in ports]}}}'
            for other, ports in self.ports.items()
            if other != region
        )
        extra = f'listen.{self.extra} = "127.0.0.1:{self.ports[region][node - 1] + 3}"' if self.extra else ""
        config = self.folder / f"{region}-{node}.toml"
        config.write_text(f"""
            cluster = "{self.name}"
            region = "{region}"
            node = {node}
            data-dir = "{region}-{node}"
            log-level = "error"
            nodes = [{nodes}]
            regions = [{others}]
            # A busy machine must not cause an election.
            raft = {{election-min = "1s", election-max = "1500ms"}}
            tls.ca = "ca.pem"
            tls.cert = "{region}.pem"
            tls.key = "{region}-key.pem"
            {extra}
            {self.settings}
        """)
        self.running[region, node] = subprocess.Popen([BINARY, "serve", "--config", config], stdout=subprocess.DEVNULL)

    def kill(self, *regions):
        for region in regions:
            for node in self.nodes(region):
                self.kill_node(region, node)

    def kill_node(self, region, node):
        if process := self.running.pop((region, node), None):
            process.kill()
            process.wait()

    def leader(self, region):
        """Returns the number of the running node that leads a region. Waits if there is none."""

        def leads(node):
            status = self.anabranch(region, "status", "--json", node=node)
            return status.returncode == 0 and json.loads(status.stdout)[0]["leader"] == node

        running = lambda: (node for node in self.nodes(region) if (region, node) in self.running)
        return eventually(f"{region} has a leader", lambda: next(filter(leads, running()), None))
