#!/usr/bin/env python3
"""Measures the Python and TypeScript clients beside Redis, and prints a table in Markdown.

It installs the clients of this checkout, and the clients of Redis, into a temporary folder. It needs pip, npm, and
target/release/anabranch or the path of another binary in $ANABRANCH. Without `redis-server` in the path, it unpacks
Debian's packages.
"""
import argparse
import json
import os
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "jepsen/clients"))
from regions import Regions, eventually

HERE = Path(__file__).resolve().parent
CHECKOUT = HERE.parents[1]
BINARY = str(Path(os.environ.get("ANABRANCH", CHECKOUT / "target/release/anabranch")).resolve())
# Meaning of each row, and the ratio that it must reach.
ROWS = {
    "operation": ("time of one operation ÷ a plain append", "≤ 1.3"),
    "operation-and-read": ("an operation and a read of its aggregate ÷ an append and a read at rest", "≤ 1.3"),
    "cached-update": ("cached `update` ÷ a plain append", "≤ 1.4"),
    "concurrent-appends": ("rate of 64 concurrent appends ÷ Redis", "≥ 0.7; 0.3"),
    "concurrent-operations": ("rate of 64 concurrent operations ÷ 64 concurrent appends", "≥ 0.8"),
    "single-appends": ("rate of single appends ÷ Redis", "≥ 0.5"),
    "read-40": ("rate of reading a stream of 40 events ÷ Redis", "≥ 0.3"),
    "replay": ("rate of a replay, with JSON parsed ÷ Redis", "≥ 0.8"),
    "group": ("rate of a consumer group with 64 handlers ÷ single appends", "≥ 4"),
    "projection-wait": ("from an append until a projection's `wait` returns ÷ the append", "≤ 4"),
}


def run(*command: str | Path, cwd: Path) -> None:
    subprocess.run(command, cwd=cwd, check=True, stdout=sys.stderr)


def install_python(work: Path) -> list[str | Path]:
    run(sys.executable, "-m", "venv", "--without-pip", "venv", cwd=work)
    pip = [sys.executable, "-m", "pip", "--python", "venv", "install", "--quiet", "--disable-pip-version-check"]
    run(*pip, "--no-compile", "./client/python", "redis==8.2.1", "hiredis==3.5.0", cwd=work)
    return [work / "venv/bin/python", HERE / "bench.py"]


def install_node(work: Path) -> list[str | Path]:
    (work / "package.json").write_text("{}")
    run("npm", "install", "--silent", "--no-audit", "./client/typescript", "ioredis@6.2.0", cwd=work)
    return ["node", shutil.copy(HERE / "bench.mjs", work)]


LANGUAGES = {"Python": install_python, "Node.js": install_node}


def free_ports(count: int) -> int:
    """Returns the first of `count` free ports in a row. They are below those that the system gives to clients."""
    while True:
        first = random.randrange(10_000, 16_000 - count)
        with suppress(OSError), ExitStack() as listeners:
            for port in range(first, first + count):
                listeners.enter_context(socket.create_server(("127.0.0.1", port)))
            return first


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def redis(work: Path) -> Iterator[int]:
    """Runs Redis, which syncs before each answer, and gives its port."""
    binary, env = shutil.which("redis-server"), None
    if not binary:
        packages = ["redis-server", "redis-tools", "libatomic1", "libjemalloc2", "liblzf1"]
        run("apt-get", "download", "-qq", "-o", "APT::Sandbox::User=root", *packages, cwd=work)
        for package in work.glob("*.deb"):
            run("dpkg", "-x", package, ".", cwd=work)
        binary = str(work / "usr/bin/redis-server")
        env = os.environ | {"LD_LIBRARY_PATH": str(work / "usr/lib/x86_64-linux-gnu")}
    port = free_ports(1)
    flags = ["--bind", "127.0.0.1", "--port", str(port), "--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    with subprocess.Popen([binary, *flags], cwd=work, env=env, stdout=subprocess.DEVNULL) as server:
        try:
            eventually("Redis serves", lambda: is_listening(port))
            yield port
        finally:
            server.kill()


@contextmanager
def leader(folder: Path, nodes: int) -> Iterator[int]:
    """Runs a new region, and gives the first port of its leader. The fourth one serves HTTP."""
    with Regions("bench", free_ports(4 * nodes), "http", {"eu": nodes}, folder=folder, binary=BINARY) as region:
        region.start("eu")
        yield region.ports["eu"][region.leader("eu") - 1]


def measure(bench: list[str | Path], port: int, redis_port: int, word: str) -> dict[str, Any]:
    """Runs a bench, and returns its results by row."""
    lines = subprocess.check_output([*bench, f"http://127.0.0.1:{port}", str(redis_port), word], text=True).splitlines()
    return {result["row"]: result for result in map(json.loads, lines)}


def measure_http(port: int) -> dict[str, Any]:
    """Measures the row `operation` over HTTP."""

    def post(path: str, body: object) -> float:
        start = time.perf_counter()
        connection.request("POST", f"/v1/{path}", json.dumps(body).encode(), {"Content-Type": "application/json"})
        answer = connection.getresponse()
        text = answer.read()
        assert answer.status < 300, text
        return 1000 * (time.perf_counter() - start)

    calls = [
        ("aggregates/counted-1", {"operations": [{"field": "total", "do": "increment", "by": 1}]}),
        ("streams/plain-1", {"events": [{"type": "Added", "data": "x" * 254}]}),
    ]
    with closing(HTTPConnection("127.0.0.1", port)) as connection:
        post("definitions", {"category": "counted", "version": 1, "fields": {"total": "pn-counter"}})
        rounds = [[median(post(*call) for _ in range(50)) for call in calls] for _ in range(9)]
    ours, baseline = map(median, zip(*rounds, strict=True))
    return {"operation": {"ours": ours, "baseline": baseline, "unit": "ms"}}


def cell(result: dict[str, Any] | None) -> str:
    if not result:
        return ""
    ours, baseline, unit = result["ours"], result["baseline"], result["unit"]
    form = ".2f" if unit == "ms" else ",.0f"
    return f"**{ours / baseline:.2f}** ({ours:{form}} ÷ {baseline:{form}} {unit})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("word", nargs="?", default="", help=f"selects the rows whose names have it: {', '.join(ROWS)}")
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1)
    parser.add_argument("--language", choices=LANGUAGES, help="default: both")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        work = Path(folder)
        # A build writes beside its sources, so it gets a copy without the results of earlier builds.
        shutil.copytree(CHECKOUT / "proto", work / "proto")
        built = shutil.ignore_patterns("node_modules", "dist", "generated", "v1")
        shutil.copytree(CHECKOUT / "client", work / "client", ignore=built)
        benches = {name: install(work) for name, install in LANGUAGES.items() if args.language in (None, name)}
        results = {}
        with redis(work) as redis_port:
            for name, bench in benches.items():
                with leader(work / name, args.nodes) as port:
                    results[name] = measure(bench, port, redis_port, args.word)
        if args.word in "operation":
            with leader(work / "HTTP", args.nodes) as port:
                results["HTTP"] = measure_http(port + 3)
    print(f"| | {' | '.join(results)} | must |\n|{'---|' * (len(results) + 2)}")
    for row, (meaning, must) in ROWS.items():
        if any(row in each for each in results.values()):
            print(f"| {meaning} | {' | '.join(cell(each.get(row)) for each in results.values())} | {must} |")


if __name__ == "__main__":
    main()
