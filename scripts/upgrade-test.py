#!/usr/bin/env python3
"""Rolls nine real nodes from the last release to a new binary, back, and forth again, under load.
Then finalizes, if that release has an older format.

Usage: upgrade-test.py NEW_BINARY

ANABRANCH_OLD names a binary of the last release. Without it, that release is built from git.
UPGRADE_PORT is the first of 36 ports on loopback.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "jepsen/clients"))
from regions import Regions, eventually

LAST_RELEASE = "76c1dcf0"
REGIONS = ["eu", "us", "asia"]
IDS = [1, 2, 3]
NODES = [(region, number) for number in IDS for region in REGIONS]
PORT = int(os.environ.get("UPGRADE_PORT", "21000"))
PATIENCE_SECONDS = 180
FRACTION = {"category": "shop", "version": 1, "fields": {"price": "pn-counter"}, "on": {"Sold": ["price += 4.99"]}}
NEW_FORMAT = 6

Node = tuple[str, int]


def last_release() -> Path:
    if named := os.environ.get("ANABRANCH_OLD"):
        return Path(named).resolve()
    root = Path(__file__).resolve().parent.parent
    tree = root / "target" / f"release-{LAST_RELEASE}"
    tree.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x"], input=subprocess.check_output(["git", "archive", LAST_RELEASE], cwd=root), cwd=tree, check=True)
    subprocess.run(["cargo", "build", "--locked", "-p", "anabranch-cli", "--target-dir", "target"], cwd=tree, check=True)
    return tree / "target/debug/anabranch"


def nodes_of(region: str) -> list[Node]:
    return [(region, number) for number in IDS]


def name(node: Node) -> str:
    return f"{node[0]}-{node[1]}"


def until(what: str, is_done: Callable[[], bool]) -> None:
    eventually(what, is_done, within=PATIENCE_SECONDS, pause=0.3)


class Drill(Regions):
    """Nodes and clients in the current folder."""

    # Nine nodes share one machine, and may be debug builds.
    tuning = 'raft = {heartbeat = "500ms", election-min = "2s", election-max = "3s"}\nlog.reserve-size = "64KiB"'

    def __init__(self, old: Path, new: Path) -> None:
        super().__init__("upgrade", PORT, sizes=dict.fromkeys(REGIONS, len(IDS)), folder=".", binary=old)
        self.old = old
        self.new = new
        self.acknowledged: dict[str, list[str]] = {region: [] for region in REGIONS}
        # Each subject has one event, whose payload names it.
        self.subjects: list[str] = []
        self.forgotten: list[str] = []
        self.quiet = threading.Event()

    def settings_of(self, region: str) -> str:
        return 'master-key-file = "master.key"\n' + ('disk-key-file = "disk.key"' if region == "us" else "")

    def ask(self, nodes: list[Node], command: str) -> subprocess.CompletedProcess[str]:
        env = {"ANABRANCH_ENDPOINT": ",".join(f"http://{self.listens_at(*node)[0]}" for node in nodes)}
        return subprocess.run([self.new, *command.split()], env=env, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)

    def succeeds(self, nodes: list[Node], command: str, saying: str = "") -> None:
        def has_succeeded() -> bool:
            answer = self.ask(nodes, command)
            return answer.returncode == 0 and saying in answer.stdout

        until(f"`{command}` succeeds at {nodes}", has_succeeded)

    def refuses(self, node: Node, command: str, saying: str) -> None:
        def says_why() -> bool:
            answer = self.ask([node], command)
            print(f"  {command}: {answer.stderr.strip()}")
            assert answer.returncode != 0, f"`{command}` was not refused"
            return saying in answer.stderr

        until(f"`{command}` says {saying}", says_why)

    def stop(self, node: Node) -> None:
        if process := self.running.get(node):
            # An orderly stop leaves a checkpoint for the other release, and a crash leaves the tail of a log.
            (process.kill if node[1] == 2 else process.terminate)()
            process.wait(PATIENCE_SECONDS)

    def restart(self, node: Node, binary: Path) -> None:
        self.stop(node)
        with Path(f"{name(node)}.log").open("ab") as log:
            self.start_node(*node, binary=binary, env={}, stdout=log, stderr=log)

    def load(self, region: str) -> None:
        while not self.quiet.wait(0.2):
            key = f"{region}{time.monotonic_ns()}"
            if self.ask(nodes_of(region), f"append shop-{key} Sold").returncode == 0:
                self.acknowledged[region].append(f"shop-{key}")
            if self.ask(nodes_of(region), f'append person-{key} Named --subject {key} --data "{key}"').returncode == 0:
                self.subjects.append(key)

    def forget_two(self) -> None:
        """Forgets the oldest and the newest subject. Their keys may have been written by different releases."""
        for subject in (self.subjects.pop(0), self.subjects.pop()):
            self.succeeds(NODES[:1], f"forget {subject}")
            self.forgotten.append(subject)

    def await_writes(self) -> None:
        before = {region: len(streams) for region, streams in self.acknowledged.items()}
        until("all regions write", lambda: all(len(self.acknowledged[region]) > before[region] + 1 for region in REGIONS))

    def roll(self, nodes: list[Node], binary: Path) -> None:
        print(f"rolling {', '.join(map(name, nodes))} to {binary}")
        for node in nodes:
            self.restart(node, binary)
            self.succeeds([node], "health")
            self.succeeds([node], "append probe-1 Probed --regions 3")
        self.await_writes()
        self.forget_two()

    def upgrade(self) -> None:
        first = NODES[0]
        self.await_writes()
        self.succeeds([first], "aggregate define shop.json")
        self.roll(NODES[:-1], self.new)
        has_old_format = json.loads(self.ask([first], "status --json").stdout)[0]["format"] < NEW_FORMAT
        if has_old_format:
            self.refuses(first, "upgrade finalize", "node 3 of asia is too old")
        self.succeeds([first], "groups create billing --category shop")
        self.succeeds([first], "delete probe-1")
        self.roll(NODES[-1:], self.new)
        self.roll(NODES, self.old)
        self.roll(NODES, self.new)
        assert not any("cannot read the checkpoint" in log.read_text() for log in Path().glob("*.log"))
        if has_old_format:
            self.finalize()
            self.go_back_too_late()
        else:
            print(f"nothing to finalize: the last release already has format {NEW_FORMAT}")

    def finalize(self) -> None:
        first = NODES[0]
        self.stop(("eu", 3))
        self.refuses(first, "upgrade finalize", "node 3 of eu has not reported")
        shutil.copytree("eu-3", "before")
        self.roll([("eu", 3)], self.new)
        self.succeeds([first], "append seat-1 Sold --expect none")
        self.refuses(first, "upgrade finalize", "conflicts policy '*' keep-all")
        self.succeeds([first], "conflicts policy * keep-all")
        self.succeeds([first], "upgrade finalize", "finalized at format")
        self.succeeds([first], "append seat-2 Sold --expect none")
        self.succeeds([NODES[-1]], "append late-1 Written")
        print(self.ask([first], "upgrade status").stdout)

    def go_back_too_late(self) -> None:
        for node in [("eu", 2), ("us", 2)]:
            self.succeeds([node], "read --stream late-1", "late-1@0")
            self.restart(node, self.old)
            assert self.running[node].wait(PATIENCE_SECONDS) != 0
            print(f"  the last release on {name(node)}: {Path(f'{name(node)}.log').read_text().splitlines()[-1]}")
            self.roll([node], self.new)
        # With a folder from before, it starts. But it must stop at the entry that finalizes.
        node = ("eu", 3)
        self.stop(node)
        shutil.rmtree("eu-3")
        shutil.move("before", "eu-3")
        self.restart(node, self.old)
        assert self.running[node].wait(PATIENCE_SECONDS) != 0
        assert "is finalized at format" in Path(f"{name(node)}.log").read_text()
        self.roll([node], self.new)

    def check(self, node: Node) -> None:
        acknowledged = {stream for streams in self.acknowledged.values() for stream in streams}
        expected = {subject: subject for subject in self.subjects} | dict.fromkeys(self.forgotten)

        def holds_all() -> bool:
            held = [json.loads(line)["stream"] for line in self.ask([node], "read --category shop --json").stdout.splitlines()]
            assert len(held) == len(set(held)), f"{name(node)} holds an event twice"
            return acknowledged <= set(held)

        def reads_subjects() -> bool:
            events = map(json.loads, self.ask([node], "read --category person --json").stdout.splitlines())
            payloads = {event["stream"].removeprefix("person-"): event.get("data") for event in events}
            return expected.items() <= payloads.items()

        until(f"{name(node)} holds every acknowledged event", holds_all)
        until(f"{name(node)} reads the payloads of all subjects but the forgotten ones", reads_subjects)
        self.succeeds([node], "groups list", "billing")
        self.succeeds([node], f"aggregate get {min(acknowledged)}", "4.99")
        print(f"{name(node)} holds all {len(acknowledged)} acknowledged events, {len(self.subjects)} subjects and {len(self.forgotten)} forgotten ones")

    def run(self) -> None:
        for key in ("disk.key", "master.key"):
            Path(key).write_text(os.urandom(32).hex())
        Path("shop.json").write_text(json.dumps(FRACTION))
        for node in NODES:
            self.restart(node, self.old)
        with ThreadPoolExecutor(len(REGIONS)) as pool:
            loads = pool.map(self.load, REGIONS)
            try:
                self.upgrade()
            finally:
                self.quiet.set()
            list(loads)
        for node in NODES:
            self.check(node)
        self.succeeds(NODES[:3], "verify")


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    old = last_release()
    new = Path(sys.argv[1]).resolve()
    folder = tempfile.mkdtemp(prefix="anabranch-upgrade-")
    print(f"data and logs are in {folder}, and stay there if the test fails")
    os.chdir(folder)
    os.umask(0o077)
    with Drill(old, new) as drill:
        drill.run()
    shutil.rmtree(folder)
    print("the upgrade test has passed")


if __name__ == "__main__":
    main()
