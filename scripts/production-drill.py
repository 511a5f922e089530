#!/usr/bin/env python3
"""Installs three regions with the plan and the commands of docs/deploy/production.md. Then, under load, replaces the CA,
loses a disk, a quorum, a region and everything, and follows the runbooks. Fails if an event is doubled, or lost against
their promise.

Hosts are loopback addresses with a folder each, and buckets are folders. ssh, systemd and the commands that need root
are stand-ins. Needs target/checked/anabranch, or another one in $ANABRANCH.
"""

import base64
import http.client
import itertools
import json
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

REPOSITORY = Path(__file__).resolve().parents[1]
sys.path.append(str(REPOSITORY / "jepsen/clients"))
from regions import BINARY, eventually  # noqa: E402

NODES = {region: [f"{region}-{node}" for node in (1, 2, 3)] for region in ("eu", "us", "asia")}
HOSTS = {node: f"127.0.45.{nth}" for nth, node in enumerate(itertools.chain(*NODES.values()), 1)}
PORTS = {"api": 25711, "raft": 25712, "gossip": 25713, "console": 25714, "http": 25716}
PASSWORD = os.urandom(16).hex()
PATIENCE = 300
# Small segments and short pauses keep the archive and the backups busy.
SETTINGS = """
log = {segment-size = "64KiB", compact-every = "2s", reserve-size = "0B"}
raft = {heartbeat = "200ms", election-min = "1s", election-max = "1500ms"}
archive.after = "1s"
backup.every = "2s"
"""
STAND_INS = {
    "anabranch": f'exec {shlex.quote(str(Path(BINARY).resolve()))} "$@"',
    "ssh": 'HOST=$1 DESTDIR=$PWD/$1 exec sh -c "$2"',
    "sudo": 'shift; exec "$@"',
    "systemctl": 'echo "$1 $HOST" >orders; read -r code <answers; exit "$code"',
    "sysctl": '[ "$1" != -n ] || echo 212992',
    "useradd": "",
    "chown": "",
}


def sh(command: str, given: str = "") -> str:
    done = subprocess.run(["sh", "-ec", command], input=given, capture_output=True, text=True, timeout=2 * PATIENCE)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def at(node: str, command: str, given: str = "") -> str:
    """Runs a command of anabranch on a node's host."""
    return sh(f"{HOSTS[node]}/etc/anabranch/run {command}", given)


def await_ready(*nodes: str) -> None:
    def is_ready(node: str) -> bool:
        with suppress(OSError), closing(http.client.HTTPConnection(HOSTS[node], PORTS["console"], timeout=9)) as web:
            web.request("GET", "/readyz")
            return web.getresponse().status == 200
        return False

    eventually(f"{nodes} are ready", lambda: all(map(is_ready, nodes)), PATIENCE)


class Machines:
    """Runs the installed units, as systemd would."""

    def __init__(self) -> None:
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        os.mkfifo("orders")
        os.mkfifo("answers")
        threading.Thread(target=self.obey, daemon=True).start()

    def obey(self) -> None:
        with open(os.open("orders", os.O_RDWR)) as orders, open(os.open("answers", os.O_RDWR), "w") as answers:
            for verb, host in map(str.split, orders):
                self.systemctl(verb, host)
                has_ended = verb == "is-active" and (host not in self.running or self.running[host].poll() is not None)
                print(int(has_ended), file=answers, flush=True)

    def systemctl(self, verb: str, host: str) -> None:
        if verb in ("stop", "restart") and host in self.running:
            self.running[host].terminate()
            self.running[host].wait()
        if verb == "restart":
            text = Path(host, "etc/systemd/system/anabranch.service").read_text()
            unit = dict(re.findall(r"(\w+)=(.*)", re.sub(r"(?<=[ =])/", f"{host}/", text)))
            command = f"set -a; . {unit['EnvironmentFile']}; exec {unit['ExecStart']} 2>>{host}.log"
            self.running[host] = subprocess.Popen(["sh", "-c", command])

    def start(self, *nodes: str) -> None:
        for node in nodes:
            self.systemctl("restart", HOSTS[node])

    def destroy(self, *nodes: str, folder: str = "") -> None:
        """Kills these nodes at once, and removes a folder of each machine, or all."""
        struck = {HOSTS[node]: self.running.pop(HOSTS[node]) for node in nodes if HOSTS[node] in self.running}
        for process in struck.values():
            process.kill()
        for host, process in struck.items():
            process.wait()
            shutil.rmtree(Path(host, folder))


class Ack(NamedTuple):
    region: str
    regions: int
    time: float


class Load:
    """A user in each region. It appends events with a subject, and repeats each request until it has an outcome."""

    def __init__(self) -> None:
        self.acks: dict[str, Ack] = {}
        self.refusals: dict[str, object] = {}
        self.tls = ssl.create_default_context(cafile="site/keys/ca.pem")
        for region in NODES:
            threading.Thread(target=self.write, args=(region,), daemon=True).start()

    def write(self, region: str) -> None:
        hosts = [HOSTS[node] for node in NODES[region]]
        nodes = itertools.cycle(http.client.HTTPSConnection(it, PORTS["http"], context=self.tls, timeout=15) for it in hosts)
        web = next(nodes)
        log_in = "Basic " + base64.b64encode(f"clerk:{PASSWORD}".encode()).decode()
        for number in itertools.count():
            name = f"{region}.{number}"
            event = {"type": "Placed", "data": [name, "secret" * 150], "metadata": {"$subject": f"p-{number // 20}"}}
            regions = 2 if number % 4 == 0 else 1
            body = json.dumps({"events": [event], "regions": regions})
            while name not in self.acks:
                time.sleep(0.05)
                try:
                    web.request("POST", f"/v1/streams/order-{region}", body, {"Authorization": log_in, "Idempotency-Key": name})
                    answer = web.getresponse()
                    text = answer.read()
                    if answer.status != 200:
                        raise OSError(text)
                    self.acks[name] = Ack(region, regions, time.time())
                except (OSError, http.client.HTTPException) as error:
                    self.refusals[region] = error
                    with suppress(OSError):
                        self.tls.load_verify_locations("site/keys/ca.pem")
                    web.close()
                    web = next(nodes)
                    time.sleep(0.2)

    def await_appends(self) -> None:
        now = time.time()
        eventually("all regions append", lambda: all(len(self.times(region, now)) > 2 for region in NODES), PATIENCE)

    def times(self, region: str, since: float) -> list[float]:
        return [ack.time for ack in self.acks.copy().values() if ack.region == region and ack.time > since]


def stored(node: str) -> Counter[str]:
    """Counts the events of a node, once it has all that any region has acknowledged so far."""
    Path("session").unlink(missing_ok=True)
    for nodes in NODES.values():
        at(nodes[0], "append mark-1 Marked --session session")
    lines = at(node, "read --category order --json --session session").splitlines()
    return Counter(json.loads(line)["data"][0] for line in lines)


def backed_up_until(region: str = "eu") -> float:
    return max((int(file.read_text().split()[1]) for file in Path(f"shop-backups-{region}", region).glob("*/whole")), default=0) / 1000


def edit_plan(old: str, new: str) -> None:
    Path("plan.toml").write_text(Path("plan.toml").read_text().replace(old, new))
    sh("anabranch init plan.toml")


def install() -> None:
    plan, commands = re.findall(r"```\w+\n(.*?)```", (REPOSITORY / "docs/deploy/production.md").read_text(), re.S)[:2]
    for bucket, region in itertools.product(re.findall(r's3://([^"]+)', plan), NODES):
        os.mkdir(bucket.format(region=region))
    plan = re.sub(r"(\w+-\d)\.example\.com", lambda it: HOSTS[it[1]], plan).replace("s3:/", os.getcwd())
    listen = "".join(f'listen.{name} = "{{host}}:{port}"\n' for name, port in PORTS.items())
    Path("plan.toml").write_text(f'data-dir = "{os.getcwd()}/{{host}}/data"\n{listen}{SETTINGS}{plan}')
    sh(commands, PASSWORD)
    await_ready(*HOSTS)
    for command in ("password clerk", "allow clerks append order", "assign clerk clerks"):
        sh(f"ANABRANCH_PASSWORD={PASSWORD} site/asia-1/run access {command} --user root", PASSWORD)
    assert "lacks the key" in sh("anabranch init plan.toml --out other; ! other/install eu-1 2>&1")


# Each disaster is repaired, and returns a test for the acknowledgements that must survive it.
Promise = Callable[[Ack], bool]


def the_ca(_: Machines) -> Promise:
    """Replaces the CA as the manual says. First tries to leave out the installations between its steps."""
    page = (REPOSITORY / "docs/deploy/production.md").read_text().partition("## Replace the CA")[2]
    steps = re.findall(r"```sh\n(.*?)```", page, re.S)[:3]
    shutil.copytree("site", "before")
    for step in steps:
        sh(step.replace("site/install", ""))
    assert "do not accept its new files" in sh("! site/install eu-1 2>&1")
    shutil.rmtree("site")
    os.rename("before", "site")
    for step in steps:
        sh(step)
    return lambda _: True


def a_node_that_cannot_start(machines: Machines) -> Promise:
    """Repeats an installation that fails. It must not take a second node down."""
    plan = Path("plan.toml").read_text()
    edit_plan(plan, re.sub(r"(?m)^archive\..*\n", "", plan))
    assert "get more warnings" in sh("! site/install eu-1 eu-2 eu-3 2>&1")
    for _ in range(2):
        assert "node 1 does not start" in sh("! site/install --force eu-1 eu-2 eu-3 2>&1")
    edit_plan(Path("plan.toml").read_text(), plan)
    assert "nodes [1] do not serve" in sh("! site/install eu-2 2>&1")
    sh("site/install eu-1")
    return lambda _: True


def a_disk(machines: Machines) -> Promise:
    machines.destroy("eu-1", folder="data")
    machines.start("eu-1")
    return lambda _: True


def rejoin(machines: Machines, first: str) -> None:
    machines.start(*NODES["eu"])
    members = f"{HOSTS[first]}/etc/anabranch/run members >/dev/null && echo yes || true"
    eventually(f"{first} answers", lambda: sh(members), PATIENCE, pause=0.3)
    at(first, "members --voters 1,2,3 --within 600")


def a_quorum(machines: Machines) -> Promise:
    machines.destroy("eu-1", "eu-2", folder="data")
    machines.systemctl("stop", HOSTS["eu-3"])
    at("eu-3", "recover --as region")
    down = time.time()
    rejoin(machines, "eu-3")
    at("us-1", "regions rebuild eu --within 600")
    return lambda ack: ack.region != "eu" or ack.regions == 2 or ack.time > down


def restore(machines: Machines, part: str) -> float:
    """Returns a time at which the region was down."""
    sh("site/install --stopped eu-1 eu-2 eu-3")
    at("eu-1", f"restore --as {part}")
    down = time.time()
    rejoin(machines, "eu-1")
    return down


def a_region(machines: Machines) -> Promise:
    machines.destroy(*NODES["eu"])
    until = backed_up_until()
    down = restore(machines, "region")
    at("us-1", "regions rebuild eu --within 600")
    return lambda ack: ack.region != "eu" or ack.regions == 2 or not until <= ack.time <= down


def a_region_that_returns(_: Machines) -> Promise:
    """Removes a region, and brings it back from its disks with the commands that the plan prints."""
    page = (REPOSITORY / "docs/recover/disaster-recovery.md").read_text().partition("## If you cannot wait")[2]
    remove, rebuild = re.findall(r"```sh\n(.*?)```", page, re.S)[:2]
    assert "serves clients" in sh("! site/install --empty eu-1 eu-2 eu-3 2>&1", "delete\n")
    sh("site/install --stopped eu-1 eu-2 eu-3")
    sh(remove)
    rebuild = rebuild.replace("eu-1.example.com:7101", f"{HOSTS['eu-1']}:{PORTS['api']}")
    with subprocess.Popen(["sh", "-c", f"ANABRANCH_PASSWORD={PASSWORD} {rebuild}"], stdout=subprocess.PIPE, text=True) as plan:
        assert plan.stdout
        for before, line in itertools.pairwise(plan.stdout):
            if before.startswith("step ") and line.lstrip().startswith("site/"):
                sh(line, "delete\n")
    assert plan.returncode == 0
    return lambda ack: ack.region != "eu" or ack.regions == 2


def everything(machines: Machines) -> Promise:
    machines.destroy(*HOSTS)
    until = backed_up_until()
    for region in NODES:
        shutil.rmtree(f"shop-archive-{region}")
        os.mkdir(f"new-archive-{region}")
    edit_plan("shop-archive", "new-archive")
    down = restore(machines, "installation")
    sh(f"site/install --empty {' '.join(NODES['us'] + NODES['asia'])}", "delete\n")
    for region in ("us", "asia"):
        at("eu-1", f"regions rebuild {region} --take-rights --within 600")
    return lambda ack: (ack.region == "eu" and ack.time < until) or ack.time > down


def await_backup(region: str = "eu") -> None:
    now = time.time()
    eventually(f"{region} is backed up", lambda: backed_up_until(region) > now, PATIENCE)


def drill(machines: Machines, load: Load) -> None:
    eventually("segments are archived", lambda: len(list(Path("shop-archive-eu/eu").glob("*/*/*/parts-*/*"))) > 0, PATIENCE)
    print("| lost | all nodes serve after | appends in `eu` paused | acknowledged so far | lost | doubled |")
    held = stored("eu-3")
    gone: set[str] = set()
    for disaster in (the_ca, a_node_that_cannot_start, a_disk, a_quorum, a_region, a_region_that_returns, everything):
        await_backup()
        load.await_appends()
        began = time.time()
        is_promised = disaster(machines)
        await_ready(*HOSTS)
        took = time.time() - began
        load.await_appends()
        pause = max(later - sooner for sooner, later in itertools.pairwise([began, *load.times("eu", began)]))
        acks = load.acks.copy()
        copies = [stored(node) for node in ("us-2", "asia-2", *NODES["eu"])]
        lost = acks.keys() - copies[0].keys() - gone
        doubled = {name for copy in copies for name, count in copy.items() if count > 1}
        name = disaster.__name__.replace("_", " ")
        print(f"| {name} | {took:.1f} s | {pause:.1f} s | {len(acks)} | {len(lost)} | {len(doubled)} |", flush=True)
        assert not doubled, doubled
        assert not (broken := {name: acks[name] for name in lost if name in held or is_promised(acks[name])}), broken
        gone |= lost
        assert all(acks.keys() - copy.keys() == gone for copy in copies), "the nodes differ"
        held = copies[-1]
    for region, nodes in NODES.items():
        at(nodes[0], "backup take-over")
        await_backup(region)


def main() -> None:
    os.mkdir("bin")
    for name, script in STAND_INS.items():
        Path("bin", name).write_text(f"#!/bin/sh\n{script}\n")
        Path("bin", name).chmod(0o700)
    path = f"{os.getcwd()}/bin:{os.environ['PATH']}"
    os.environ.clear()
    os.environ["PATH"] = path
    # The real commands must never run instead, as they would in a folder that is mounted with noexec.
    assert shutil.which("ssh") == f"{os.getcwd()}/bin/ssh", "programs cannot run in TMPDIR"
    machines = Machines()
    load = None
    try:
        install()
        drill(machines, load := Load())
    except BaseException:
        print(sh("tail -n 15 *.log || true"), "last refusals:", load and load.refusals, file=sys.stderr)
        raise
    finally:
        machines.destroy(*HOSTS)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        main()
