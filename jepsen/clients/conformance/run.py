#!/usr/bin/env python3
"""Runs the conformance suite against the adapter of a client (docs/reference/conformance-suite.md)."""
import argparse
import json
import multiprocessing
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from contextlib import closing
from multiprocessing.queues import SimpleQueue
from pathlib import Path
from typing import Any

from adapter_process import AdapterProcess
from case import Case, Failure
from installations import BINARY, Installation, Secure, ThreeRegions

FEATURES = [
    "conflicts", "deletion", "dev-store", "forgetting", "homes", "mixed-endpoints", "residency", "retention", "savepoints",
    "transactions", "wrong-arguments",
]
# Each table has its own installation, whose ports begin this far after the first port.
TABLES = [("secure.json", Secure, 0), ("regions.json", ThreeRegions, 16)]


def features(text: str) -> set[str]:
    names = set(FEATURES if text == "all" else text.split(","))
    if unknown := names - set(FEATURES):
        raise argparse.ArgumentTypeError(f"no feature {', '.join(sorted(unknown))}; there are {', '.join(FEATURES)}")
    return names


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--without", type=features, default=set(), metavar="FEATURE,...",
                        help=f"features that the client lacks: {', '.join(FEATURES)}; or all")
    parser.add_argument("--only", default="", metavar="PART-OF-A-NAME", help="run only the cases with such a name")
    parser.add_argument("--port", type=int, default=21100, metavar="FIRST", help="first of 30 ports (default 21100)")
    parser.add_argument("command", nargs="+", metavar="COMMAND", help="the adapter and its arguments, after --")
    asked = parser.parse_args()
    if not shutil.which(BINARY):
        parser.error(f"cannot run {BINARY}; put the path of the server binary into $ANABRANCH")
    if not shutil.which(asked.command[0]):
        parser.error(f"cannot run {asked.command[0]}")
    return asked


def run_table(
    cases: dict[str, Any], kind: type[Installation], port: int, asked: argparse.Namespace, outcomes: SimpleQueue
) -> None:
    with (
        tempfile.TemporaryDirectory(prefix="anabranch-conformance-") as directory,
        closing(kind(port, Path(directory))) as installation,
        closing(AdapterProcess(asked.command, directory)) as adapter,
    ):
        for number, (name, written) in enumerate(cases.items(), 1):
            case = Case(installation, adapter, asked.without)
            try:
                case.run(written["steps"])
                if number == len(cases):
                    case.end_adapter()
                outcome, detail = "ok", case.remarks()
            except Failure as failure:
                outcome, detail = "FAILED", str(failure)
                # The adapter may be stuck, or its next line may answer the failed step.
                adapter.close()
            report(outcome, name, detail)
            outcomes.put(outcome)


def report(outcome: str, name: str, detail: str) -> None:
    # One write keeps the lines of the two installations apart.
    print(f"{outcome:8}{name}{detail}\n", end="", flush=True)


def main() -> int:
    asked = arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    began = time.monotonic()
    context = multiprocessing.get_context("fork")
    outcomes = context.SimpleQueue()
    counts: Counter[str] = Counter()
    chosen = 0
    workers = []
    for file, kind, offset in TABLES:
        cases = {}
        for name, case in json.loads(Path(__file__).with_name(file).read_bytes()).items():
            if asked.only not in name:
                continue
            chosen += 1
            if lacking := asked.without.intersection(case["needs"]):
                report("skipped", name, f" (needs {', '.join(sorted(lacking))})")
                counts["skipped"] += 1
            else:
                cases[name] = case
        if cases:
            # Python terminates such a process when this one exits, and the process then ends its nodes.
            table = (cases, kind, asked.port + offset, asked, outcomes)
            workers.append(context.Process(target=run_table, args=table, daemon=True))
    if not chosen:
        sys.exit(f"no case has {asked.only!r} in its name")
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    while not outcomes.empty():
        counts[outcomes.get()] += 1
    not_run = chosen - counts.total()
    summary = f"{counts['ok']} ok, {counts['skipped']} skipped, {counts['FAILED']} failed"
    print(summary + (f", {not_run} not run" if not_run else "") + f" in {time.monotonic() - began:.0f} s")
    return int(bool(counts["FAILED"] or not_run))


if __name__ == "__main__":
    sys.exit(main())
