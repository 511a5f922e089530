#!/usr/bin/env python3
"""Tests scheduled backups and the archive against SeaweedFS, also while it is absent, hangs or is slow.

Needs target/checked/anabranch, or another one in $ANABRANCH. Installs SeaweedFS under target/tools with micromamba.
With `--bench`, it runs `anabranch-bench growth archive` against that server instead, and passes further arguments on.
Everything listens on loopback, and no credentials of the environment are used.
"""

import contextlib
import json
import os
import random
import re
import shutil
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "jepsen/clients"))
from regions import Regions, eventually

TOOLS = Path(__file__).resolve().parents[1] / "target/tools/seaweedfs"
NODE, CONSOLE, PROXY = 22600, 22603, 22604
# Each server also takes the next port, for gRPC.
PORTS = {"master": 22610, "volume": 22612, "filer": 22614, "s3": 22616}
BUCKET = f"{PORTS['filer']}/buckets/events"
SECRET = os.urandom(16).hex()
STREAMS = 6
SETTINGS = f"""
    access.enabled = false
    master-key-command = ["echo", "{"ab" * 32}"]
    log = {{segment-size = "64KiB", compact-every = "500ms"}}
    archive = {{to = "s3://events/archive", after = "0s"}}
    backup = {{to = "s3://events/backup", keys-to = "s3://events/keys", every = "500ms", keep = "1h"}}
"""


class Link(socketserver.BaseRequestHandler):
    """A connection to the store. `mode` is up, absent, hanging or slow."""

    mode = "up"
    fetched: tuple[bytes, ...] = ()

    def handle(self) -> None:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", PORTS["s3"])) as store:
            self.is_fetch = False
            threading.Thread(target=self.carry, args=(store, self.request), daemon=True).start()
            self.carry(self.request, store)

    def carry(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while (data := source.recv(4096)) and Link.mode != "absent":
                while Link.mode == "hanging":
                    time.sleep(0.1)
                if source is self.request:
                    self.is_fetch = data.startswith(b"GET /events/archive/")
                    if self.is_fetch:
                        Link.fetched += (data.split()[1],)
                elif Link.mode == "slow" and self.is_fetch:
                    # An object takes longer than the 10 s for which a node waits without progress.
                    time.sleep(len(data) / 1000)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Proxy(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True


def http(path: str, method: str = "GET", data: bytes | None = None) -> bytes:
    headers = {"Accept": "application/json", "Content-Type": "application/octet-stream"}
    with urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{path}", data, headers, method=method), timeout=90) as answer:
        return answer.read()


def listed(folder: str) -> list[str]:
    """Returns the paths in a folder of the bucket."""
    entries = json.loads(http(f"{BUCKET}/{folder}/"))["Entries"] or []
    return sorted(f"{folder}/{Path(entry['FullPath']).name}" for entry in entries)


def parts() -> list[str]:
    return listed(listed("archive/eu")[0] + "/shard-0/0/parts-000000")


def metric(name: str) -> float:
    return float(re.findall(rf"^anabranch_{name}{{.*}} (.+)$", http(f"{CONSOLE}/metrics").decode(), re.MULTILINE)[0])


def await_backup() -> None:
    """Waits until a backup holds all that was acknowledged so far."""
    began = time.time()
    eventually("a backup is made", lambda: time.time() - metric("backup_age_seconds") > began, pause=0.3)


@contextlib.contextmanager
def seaweed(folder: Path, volume_mib: int = 16) -> Iterator[None]:
    user = {"name": "test", "credentials": [{"accessKey": "test", "secretKey": SECRET}], "actions": ["Read", "Write", "List"]}
    anyone = {"name": "anonymous", "actions": ["List"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [user, anyone]}))
    flags = ["-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3", "-s3.config=s3.json"]
    flags += [f"-master.volumeSizeLimitMB={volume_mib}", "-volume.max=30", "-volume.minFreeSpace=0", "-master.peers=none", "-s3.port.iceberg=0"]
    for name, port in PORTS.items():
        flags += [f"-{name}.port={port}", f"-{name}.port.grpc={port + 1}"]

    def is_up() -> bool:
        assert weed.poll() is None, (folder / "weed.log").read_text()
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", PORTS["s3"])):
            return bool(http(f"{BUCKET}/first", "PUT", b"This creates the bucket."))
        return False

    command = [str(TOOLS / "bin/weed"), "server", *flags]
    with (folder / "weed.log").open("w") as log, subprocess.Popen(command, cwd=folder, stdout=log, stderr=log) as weed:
        try:
            eventually("SeaweedFS serves", is_up, within=300)
            yield
        finally:
            weed.kill()


def await_problem(eu: Regions, words: str) -> None:
    eventually(f"the status says {words}", lambda: words in eu.must("eu", "status"), pause=0.5)


def payload(stream: int) -> str:
    """Fills a segment, and compresses to 12 KB."""
    return json.dumps(random.Random(stream).randbytes(12_000).hex().ljust(70_000, "0"))


def holds(eu: Regions, stream: int) -> bool:
    return payload(stream) in eu.anabranch("eu", "read", "--stream", f"note-{stream}", "--json").stdout


def absent(eu: Regions) -> None:
    Link.mode = "absent"
    eu.start("eu")
    for stream in range(STREAMS):
        eu.must("eu", "append", f"note-{stream}", "Noted", "--data", payload(stream))
    await_problem(eu, "moves no segments to the archive")
    assert metric("archive_failing") == 1
    Link.mode = "up"
    eventually("segments move", lambda: metric("archive_bytes") > 200_000 and metric("archive_failing") == 0, pause=0.3)
    await_backup()


def hanging(eu: Regions) -> None:
    Link.mode = "hanging"
    await_problem(eu, "no answer from the store")
    for name in ("Lovelace", "Hopper"):
        eu.must("eu", "append", "user-1", "Named", "--subject", name.lower(), "--data", json.dumps(name))
    assert metric("backup_age_seconds") > 5
    Link.mode = "up"
    await_backup()


def lost_object(eu: Regions) -> None:
    name = parts()[0]
    whole = http(f"{BUCKET}/{name}")
    http(f"{BUCKET}/{name}", "DELETE")
    await_problem(eu, "it is missing")
    assert metric("archive_failing") == 1
    http(f"{BUCKET}/{name}", "PUT", whole[:-1])
    verified = eu.operate("eu", "archive verify")
    assert verified.returncode != 0 and "it is damaged" in verified.stderr, verified
    http(f"{BUCKET}/{name}", "PUT", whole)
    eventually("the object is found", lambda: metric("archive_failing") == 0, pause=0.3)
    eu.must_operate("eu", "archive verify")


def wrong_secret(eu: Regions) -> None:
    os.environ["AWS_SECRET_ACCESS_KEY"] = "wrong"
    refused = eu.operate("eu", "backup verify")
    os.environ["AWS_SECRET_ACCESS_KEY"] = SECRET
    assert "check the credentials" in refused.stderr, refused


def stop(eu: Regions) -> None:
    eu.running["eu", 1].terminate()
    eu.running.pop(("eu", 1)).wait()


def scrubbed(eu: Regions) -> None:
    stop(eu)
    Link.fetched = ()
    eu.start("eu")
    started = time.monotonic()
    eventually("a scrub ends", lambda: metric("scrub_age_seconds") < time.monotonic() - started - 1, pause=0.3)
    assert {f"/events/{name}".encode() for name in parts()} <= set(Link.fetched), Link.fetched


def slow(eu: Regions) -> None:
    """Four readers share one download. The scrub of this start adds none, because the last one has read the archive."""
    stop(eu)
    Link.mode, Link.fetched = "slow", tuple[bytes, ...]()
    eu.start("eu")
    with ThreadPoolExecutor(4) as readers:
        list(readers.map(lambda _: eventually("the old event is read", lambda: holds(eu, 0)), range(4)))
    Link.mode = "up"
    fetched = [name for name in Link.fetched if b"/parts-" in name]
    assert 0 < len(fetched) == len(set(fetched)), fetched


def restored_and_pruned(eu: Regions) -> None:
    eu.must("eu", "forget", "hopper")
    await_backup()
    eu.must_operate("eu", "backup create --new s3://events/by-hand --keys s3://events/by-hand.keys")
    eu.must_operate("eu", "backup verify s3://events/by-hand --keys s3://events/by-hand.keys")
    eu.kill("eu")
    shutil.rmtree(eu.folder / "eu-1")
    http(f"{BUCKET}/archive?recursive=true", "DELETE")
    restored = eu.operate("eu", "restore --as installation")
    assert "eu-1: 1\n" in restored.stdout, f"one key is left: {restored}"
    eu.settings = SETTINGS.replace('"1h"', '"2s"')
    eu.start("eu")
    eventually("all events are back", lambda: all(holds(eu, stream) for stream in range(STREAMS)))
    users = eu.must("eu", "read", "--stream", "user-1")
    assert "Lovelace" in users and "Hopper" not in users, users
    await_problem(eu, "belongs to another installation")
    eu.must_operate("eu", "backup take-over")

    def is_pruned() -> bool:
        with contextlib.suppress(OSError):
            first = listed("backup/eu")[0]
            return "/000001-" not in first or (f"{first}/manifest" not in listed(first) and not listed(f"{first}/chunks"))
        return False

    eventually("the first generation is removed", is_pruned, pause=0.3)
    eu.kill("eu")
    eu.must_operate("eu", "backup verify")


def main() -> None:
    if not (TOOLS / "bin/weed").exists():
        subprocess.run(["micromamba", "create", "-y", "-q", "-p", TOOLS, "-c", "conda-forge", "seaweedfs=4.18"], check=True)
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            del os.environ[name]
    os.environ.update(AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY=SECRET, AWS_REGION="us-east-1")
    os.environ.update(AWS_ENDPOINT=f"http://127.0.0.1:{PROXY}", AWS_ALLOW_HTTP="true")
    if sys.argv[1:2] == ["--bench"]:
        with tempfile.TemporaryDirectory() as folder, seaweed(Path(folder), volume_mib=256):
            # The benchmark's own proxy listens at the last of its 300 ports.
            ports = ["--s3-port", str(PORTS["s3"]), "--port", str(PROXY - 299)]
            sys.exit(subprocess.call([TOOLS.parents[1] / "release/anabranch-bench", "growth", "archive", *ports, *sys.argv[2:]]))
    with tempfile.TemporaryDirectory() as folder, seaweed(Path(folder)), Proxy(("127.0.0.1", PROXY), Link) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        with Regions("s3", NODE, "console", {"eu": 1}, SETTINGS, folder=f"{folder}/nodes") as eu:
            for check in (absent, hanging, lost_object, wrong_secret, scrubbed, slow, restored_and_pruned):
                began = time.monotonic()
                check(eu)
                print(f"{check.__name__}: passed in {time.monotonic() - began:.0f} s", flush=True)
        proxy.shutdown()


if __name__ == "__main__":
    main()
