"""Regions of real nodes, for scripts that kill or configure single nodes. Others use `anabranch dev`."""

import json
import os
import shutil
import subprocess
import time
import tomllib
from pathlib import Path

BINARY = os.environ.get("ANABRANCH", str(Path(__file__).resolve().parents[2] / "target/checked/anabranch"))
# Longest wait for a quick result on a busy machine, in seconds.
SOON = 90
# With this variable, all nodes move their history into an archive as early as they can.
IS_TIERED = "ANABRANCH_TEST_TIERED" in os.environ
THREE_REGIONS = {"eu": 3, "us": 1, "asia": 1}


def eventually(what, happened, within: float = SOON, pause: float = 0.1):
    deadline = time.monotonic() + within
    while not (result := happened()):
        assert time.monotonic() < deadline, f"this took too long: {what}"
        time.sleep(pause)
    return result


class Regions:
    """The nodes of one installation. They count from 1 in each region, and are killed when the `with` block ends.

    Each node uses four ports, beginning at `first`: API, Raft, gossip, and one for the key `listen.<extra>`.
    `sizes` has the number of nodes of each region. `settings` is added to the file of each node.
    All files are in `folder`, which is `name` by default. `binary` makes the certificates, and runs nodes and commands.
    """

    # Folder of the certificates, within `folder`.
    certs = "."
    # A busy machine must not cause an election, which can turn a refusal into an unknown outcome.
    tuning = 'log-level = "error"\nraft = {election-min = "1s", election-max = "1500ms"}'

    def __init__(
        self, name, first, extra=None, sizes=THREE_REGIONS, settings="access.enabled = false", folder=None, binary=BINARY
    ):
        self.binary = binary
        self.name = name
        self.extra = extra
        self.settings = settings
        ports = iter(range(first, 65536, 4))
        self.ports = {region: [next(ports) for _ in range(size)] for region, size in sizes.items()}
        self.running = {}
        # Number of ids that the lost nodes of each region have used up.
        self.used_ids: dict[str, int] = {}
        self.folder = Path(folder or name)
        certify = [binary, "certs", "init", self.folder / self.certs, "--regions", ",".join(sizes)]
        subprocess.run(certify, check=True, capture_output=True)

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
        command = [self.binary, *args, *self.endpoint_flags(region, ports)]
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

    def accept_conflicts(self) -> None:
        """Lets each running region check expected revisions and conditions by itself."""
        for region in {region for region, _ in self.running}:
            self.must(region, "conflicts", "policy", "*", "keep-all")

    def listens_at(self, region: str, node: int) -> list[str]:
        """Returns the four addresses of a node."""
        return [f"127.0.0.1:{self.ports[region][node - 1] + nth}" for nth in range(4)]

    def settings_of(self, region: str) -> str:
        """Returns the lines that only the files of this region have."""
        return ""

    def tiering(self, region: str) -> str:
        """Returns the lines for `IS_TIERED`. A region keeps the settings of its own log."""
        if not IS_TIERED:
            return ""
        archive = self.folder.resolve() / "archive"
        archive.mkdir(exist_ok=True)
        lines = f'archive = {{to = "{archive}", after = "0s"}}'
        if "log" not in tomllib.loads(f"{self.settings}\n{self.settings_of(region)}"):
            lines += '\nlog = {segment-size = "64KiB", compact-every = "500ms"}'
        return lines

    def config(self, region: str, node: int) -> str:
        member = '{{id = {}, api = "{}", raft = "{}", gossip = "{}"}}'
        used = self.used_ids.get(region, 0)
        nodes = ",".join(member.format(used + id, *self.listens_at(region, id)) for id in self.nodes(region))
        others = ",".join(
            f'{{name = "{other}", gossip = {[self.listens_at(other, id)[2] for id in self.nodes(other)]}}}'
            for other in self.ports
            if other != region
        )
        extra = f'listen.{self.extra} = "{self.listens_at(region, node)[3]}"' if self.extra else ""
        return f"""
            cluster = "{self.name}"
            region = "{region}"
            node = {used + node}
            data-dir = "{region}-{node}"
            nodes = [{nodes}]
            regions = [{others}]
            tls.ca = "{self.certs}/ca.pem"
            tls.cert = "{self.certs}/{region}.pem"
            tls.key = "{self.certs}/{region}-key.pem"
            {extra}
            {self.tuning}
            {self.tiering(region)}
            {self.settings}
            {self.settings_of(region)}
        """

    def start_node(self, region, node, *flags, binary=None, stdout=subprocess.DEVNULL, **options):
        """Starts one node, and returns its process at once. `options` are those of `Popen`."""
        config = self.folder / f"{region}-{node}.toml"
        config.write_text(self.config(region, node))
        serve = [binary or self.binary, "serve", "--config", config, *flags]
        self.running[region, node] = subprocess.Popen(serve, stdout=stdout, **options)
        return self.running[region, node]

    def operate(self, region: str, command: str, binary: str | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a command with the file of a region's first node."""
        words = [binary or self.binary, *command.split(), "--config", str(self.folder / f"{region}-1.toml")]
        return subprocess.run(words, capture_output=True, text=True, timeout=2 * SOON, check=False)

    def must_operate(self, region: str, command: str) -> None:
        done = self.operate(region, command)
        assert done.returncode == 0, done

    def seal(self, region: str, by: str, flags: str = "") -> None:
        eventually(f"{region} is sealed", lambda: self.operate(by, f"regions remove {region} {flags}").returncode == 0)

    def destroy(self, region: str) -> None:
        """Kills a region and deletes its data. Its nodes get new ids."""
        self.kill(region)
        self.used_ids[region] = self.used_ids.get(region, 0) + len(self.nodes(region))
        for node in self.nodes(region):
            shutil.rmtree(self.folder / f"{region}-{node}")
            (self.folder / f"{region}-{node}.toml").write_text(self.config(region, node))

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
            return status.returncode == 0 and json.loads(status.stdout)[0]["leader"] == self.used_ids.get(region, 0) + node

        running = lambda: (node for node in self.nodes(region) if (region, node) in self.running)
        return eventually(f"{region} has a leader", lambda: next(filter(leads, running()), None))
