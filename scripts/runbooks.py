#!/usr/bin/env python3
"""Breaks a region of three nodes, runs the commands of the runbooks, and checks that they answer as the pages say.

Needs target/checked/anabranch (`cargo checked`), or another one in $ANABRANCH. Takes about a minute.
Runs in namespaces of its own: there it can fill a small disk, and commands of the pages find no other process.
"""

import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "jepsen/clients"))
import regions

ROOT = Path(__file__).parent.parent
BINARY = Path(regions.BINARY).resolve()
# Loopback addresses of this run alone.
HOST = f"127.{random.randint(1, 250)}.{random.randint(1, 250)}"
NODES = (1, 2, 3)


def main() -> None:
    if not BINARY.exists():
        sys.exit(f"error: there is no binary at {BINARY}; build it: cargo checked")
    if os.getpid() != 1:
        own = ["--map-root-user"] * (os.geteuid() != 0) + ["--pid", "--kill-child", "--mount-proc"]
        os.execvp("unshare", ["unshare", *own, sys.executable, __file__])
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=128m", "disk", folder], check=True)
        cluster = Cluster("runbooks", 7101, sizes={"eu": len(NODES), "us": 1}, folder=folder, binary=BINARY)
        Path(folder, "node.toml").write_text(cluster.config("eu", 1))
        Path(folder, "clock").write_text("0")
        clock = f"--test-clock-offset={folder}/clock"
        try:
            nodes = {node: cluster.start_node("eu", node, clock, stderr=subprocess.DEVNULL) for node in NODES}
            answers = Answers(folder)
            answers.of("until anabranch health; do sleep 0.5; done; anabranch append cart-1 ItemAdded")
            # Region us is in the configuration, but does not run.
            answers.check("region-silent", "`down`", "the global order waits for it", "global order is final up to …, waits for …")

            answers.check("backups", "failed to open the directory")
            answers.of("sed -i /not-mounted/d node.toml")

            answers.check("signatures", "members have to agree to the next one")

            # A new group needs both regions.
            us = cluster.start_node("us", 1, stderr=subprocess.DEVNULL)
            answers.of("until anabranch groups create billing --attempts 1; do sleep 0.5; done")
            us.kill()
            us.wait()
            answers.of("anabranch groups consume billing --limit 1 --run false")
            answers.check("groups", "lag: … events", "parked at … in attempt …")

            answers.of("cp certs/us.pem certs/eu.pem; cp certs/us-key.pem certs/eu-key.pem")
            answers.check("certificates", "the certificate names region us, but this node belongs to region eu")
            assert "error" not in answers.of("anabranch serve --check"), "the page has made new certificates"

            answers.of(f"prlimit --pid {nodes[3].pid} --nofile=200:")
            answers.check("open-files", "open files")
            assert re.search(r"open files +16384", Path(f"/proc/{nodes[3].pid}/limits").read_text())

            answers.of("echo 60000 >next; mv next clock")
            answers.check("clock", "jumped ahead by … against its monotonic clock")
            answers.of("echo 0 >next; mv next clock; until anabranch append cart-1 ItemAdded; do sleep 0.5; done")

            large = "head -c 1000000 /dev/zero | anabranch append large-1 Filled --content-type '' --data -"
            answers.of(f"cat /dev/zero >ballast; {large}; cat /dev/zero >>ballast")
            answers.check("disk-full", "is full: while it leads, appends are refused")
            answers.of("rm ballast; until anabranch append cart-1 ItemAdded; do sleep 0.5; done")

            nodes[3].send_signal(signal.SIGSTOP)
            answers.check("node-hangs", "no answer within 5s")
            answers.check("slow", "no answer within 5s")
            nodes[2].kill()
            answers.check(
                "calls-fail",
                "Connection refused",
                "no answer within …",
                "no leader, or no quorum, has been heard for a while",
            )
            said = answers.of("anabranch append cart-1 ItemAdded")
            assert "no acknowledgement after" in said or re.search("no node took the append .*leader", said), said
        finally:
            cluster.kill("eu")
            subprocess.run(["umount", folder], check=True)
        check_missing_payloads(folder, answers)
        check_backup_ahead(folder, answers)
        check_damage(folder, answers)
        check_timers(folder, answers)
    alerts = Path(ROOT, "deploy/prometheus/alerts.yaml").read_text()
    unchecked = set(re.findall(r"runbook_url: \S+/([\w-]+)\.md", alerts)) - answers.checked
    assert not unchecked, f"alerts name the pages {unchecked}, but their commands did not run"
    print("The runbooks show what happens.")


def check_missing_payloads(folder: str, answers: "Answers") -> None:
    """Lets the holder ch get an event through us, while the other holder is down."""
    with Holders("holders", 7101, sizes={"ch": 1, "eu": 1, "us": 1}, folder=folder, binary=BINARY) as cluster:
        cluster.start("ch", "eu", "us")
        rule = ["residency", "set", "patient", "ch,eu"]
        regions.eventually("all have the rule", lambda: cluster.anabranch("eu", *rule).returncode == 0)
        cluster.kill("ch")
        cluster.must("eu", "append", "patient-1", "Named")
        regions.eventually("us has the event", lambda: "withheld" in cluster.must("us", "read", "--all", "--payloads-required=false"))
        cluster.kill("eu")
        cluster.start_node("ch", 1)
        answers.check("payloads-missing", "imports wait for the payload of eu/…; eu may have it")
        cluster.must("ch", "residency", "waive", "eu")
        answers.check("payloads-missing", "this holder lacks payloads of patient")


def check_backup_ahead(folder: str, answers: "Answers") -> None:
    """Starts the only region on an empty disk, after it has made a backup."""
    Path(folder, "backups").mkdir()
    with BackedUp("backed-up", 7101, sizes={"solo": 1}, folder=folder, binary=BINARY) as cluster:
        cluster.start("solo")
        answers.of("until anabranch backup verify backups/solo; do sleep 0.5; done")
        cluster.destroy("solo")
        cluster.start_node("solo", 1)
        answers.check("region-set-back", "is ahead of this region's log")


def check_damage(folder: str, answers: "Answers") -> None:
    """Flips a bit of an event on the only node of a region."""
    with Scrubbed("scrubbed", 7101, sizes={"lone": 1}, folder=folder, binary=BINARY) as cluster:
        cluster.start("lone")
        cluster.must("lone", "append", "cart-1", "RottenLater")
        cluster.must("lone", "append", "cart-1", "ItemAdded")
        [segment] = [file for file in Path(folder).glob("lone*/shard-0/log/0*") if b"RottenLater" in file.read_bytes()]
        with segment.open("r+b") as file:
            file.seek(file.read().index(b"RottenLater"))
            file.write(b"r")
        answers.check("damaged-record", "events of this node's log cannot be read", "the region has no other node")


def check_timers(folder: str, answers: "Answers") -> None:
    """Asks another region about a timer whose home is down."""
    with Holders("timers", 7101, sizes={"near": 1, "home": 1}, folder=folder, binary=BINARY) as cluster:
        cluster.start("near", "home")
        declare = ["homes", "declare", "seat", "home", "--wait"]
        regions.eventually("all know the home", lambda: cluster.anabranch("home", *declare).returncode == 0)
        cluster.must("home", "append", "seat-7", "HoldExpired", "--timer", "hold-1", "--delay", "1hour", "--regions", "2")
        cluster.kill("home")
        answers.check("timers", "seat-7 … hold-1 … HoldExpired", "homed in …")


class Holders(regions.Regions):
    """Regions of one node each. The commands of the pages reach ch."""

    def listens_at(self, region: str, node: int) -> list[str]:
        return [f"{HOST}.1:{self.ports[region][node - 1] + nth}" for nth in range(4)]

    def endpoint_flags(self, region: str, ports: list[int]) -> list[str]:
        return ["--endpoint", f"http://{HOST}.1:{ports[0]}"]


class BackedUp(Holders):
    """A region of one node with a schedule."""

    def settings_of(self, region: str) -> str:
        return f'backup = {{to = "{self.folder}/backups", every = "200ms"}}'


class Scrubbed(Holders):
    """A region of one node that soon finds damage."""

    def settings_of(self, region: str) -> str:
        return 'log = {scrub-every = "1s", compress = false}'


class Cluster(regions.Regions):
    """Nodes as the pages describe them: with default timings and ports, each on a host of its own."""

    certs = "certs"
    tuning = ""

    def settings_of(self, region: str) -> str:
        return f'backup.to = "{self.folder}/not-mounted"'

    def listens_at(self, region: str, node: int) -> list[str]:
        return [f"{HOST}.{node if region == 'eu' else 4}:{7101 + nth}" for nth in range(4)]


class Answers:
    """Answers of commands that run as the runbooks say: with the addresses of all nodes in the environment."""

    def __init__(self, folder: str) -> None:
        endpoint = ",".join(f"http://{HOST}.{node}:7101" for node in NODES)
        path = f"{BINARY.parent}:{os.environ['PATH']}"
        environment = os.environ | {"PATH": path, "ANABRANCH_ENDPOINT": endpoint, "ANABRANCH_CONFIG": "node.toml"}
        self.run = {"cwd": folder, "env": environment, "text": True, "timeout": 60}
        self.checked = set()

    def of(self, commands: str) -> str:
        output = subprocess.run(["sh", "-c", commands], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **self.run)
        return output.stdout

    def check(self, page: str, *messages: str) -> None:
        """Runs the commands of a page until they print these messages, which the page must quote."""
        self.checked.add(page)
        text = Path(ROOT, f"docs/runbooks/{page}.md").read_text()
        blocks = re.findall(r"^ *```sh\n(.*?)^ *```$", text, re.DOTALL | re.MULTILINE)
        assert blocks, f"{page}.md has commands"
        quoted = " ".join(text.split())
        missing = [message for message in messages if message not in quoted]
        assert not missing, f"{page}.md does not quote {missing}"
        end = time.monotonic() + 30
        while True:
            said = "".join(self.of(block) for block in blocks)
            missing = [message for message in messages if not fits(message.strip("`"), said)]
            if not missing:
                return
            assert time.monotonic() < end, f"{page}.md quotes {missing}, but its commands say:\n{said}"
            time.sleep(0.5)


def fits(message: str, said: str) -> bool:
    """Returns true if the message was printed. A `…` stands for any text."""
    return re.search(".*".join(map(re.escape, message.split("…"))), said) is not None


if __name__ == "__main__":
    main()
