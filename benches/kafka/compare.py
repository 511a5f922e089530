#!/usr/bin/env python3
"""Measures appends to Kafka's broker and to Anabranch by turns, and prints a table in Markdown.

benches/kafka.md has the method. Needs Java 17, Maven, and the release builds of `anabranch` and `anabranch-bench`, or
the paths of others in $ANABRANCH and $ANABRANCH_BENCH.
"""

import argparse
import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

sys.path.append(str(Path(__file__).resolve().parents[2] / "jepsen/clients"))
import broker
from regions import Regions
from turns import REGION, JavaClient, RustClient, Turn, java_client

RELEASE = Path(__file__).resolve().parents[2] / "target/release"
BINARY = str(Path(os.environ.get("ANABRANCH", RELEASE / "anabranch")).resolve())
BENCH = str(Path(os.environ.get("ANABRANCH_BENCH", RELEASE / "anabranch-bench")).resolve())
BROKER = "Kafka, Java client"
# The line of the file in `--out` after which the results stand.
MARK = "<!-- written by `benches/kafka/compare.py` -->\n"
HEAD = (
    "| nodes | batch | store and client | events/s | ÷ Kafka | CPU µs an event | ÷ Kafka (range) |\n"
    "|---|---|---|---|---|---|---|"
)

Clients = dict[str, JavaClient | RustClient]


@contextmanager
def anabranch(folder: Path, nodes: int, first_port: int, extra: str | None) -> Iterator[tuple[Regions, list[int]]]:
    """Starts one region. Yields it with the ids of its processes."""
    with Regions("bench", first_port, extra, {REGION: nodes}, folder=folder, binary=BINARY) as region:
        region.start(REGION)
        yield region, [process.pid for process in region.running.values()]


@contextmanager
def warm_clients(nodes: int, args: argparse.Namespace) -> Iterator[Clients]:
    """Starts a cluster for each client, and warms up the JVMs."""
    with ExitStack() as stack:
        enter = stack.enter_context
        folder = Path(enter(tempfile.TemporaryDirectory(prefix="anabranch-kafka-", dir=args.data)))
        shape = {"writers": args.writers, "partitions": args.partitions}

        addresses, pids = enter(broker.brokers(folder / "kafka", nodes, args.first_port))
        to_broker = enter(java_client(addresses, pids, **shape))

        region, pids = enter(anabranch(folder / "java", nodes, args.first_port + 20, "kafka"))
        addresses = [region.listens_at(REGION, node)[3] for node in region.nodes(REGION)]
        to_anabranch = enter(java_client(addresses, pids, **shape))

        region, pids = enter(anabranch(folder / "rust", nodes, args.first_port + 40, None))
        rust = RustClient(BENCH, region, pids, args.writers)

        # Single events warm up the code for a request without filling the disk.
        to_broker.warm_up(1, args.warm_up)
        for batch in args.batches:
            to_broker.warm_up(batch, args.warm_up // 10)
            # Here only the client is a JVM, and its CPU time does not count.
            to_anabranch.turn(batch, args.seconds)
        yield {BROKER: to_broker, "Anabranch, Java client": to_anabranch, "Anabranch, Rust client": rust}


def measure(clients: Clients, batch: int, args: argparse.Namespace) -> dict[str, list[Turn]]:
    """Returns the turns of each client. Each round begins with another client."""
    names = list(clients)
    turns: dict[str, list[Turn]] = {name: [] for name in names}
    for first in range(args.rounds):
        for nth in range(len(names)):
            name = names[(first + nth) % len(names)]
            turns[name].append(clients[name].turn(batch, args.seconds))
            print(f"batches of {batch}, {name}: {turns[name][-1]}", file=sys.stderr)
    return turns


def cells(turns: list[Turn], of_broker: list[Turn]) -> str:
    """Formats the medians of a client. Each ratio compares two turns of the same round."""
    pairs = list(zip(turns, of_broker, strict=True))
    rate = median(turn.events_per_second for turn in turns)
    cpu = median(turn.cpu_us_per_event for turn in turns)
    if turns is of_broker:
        return f"{rate:,.0f} | | {cpu:.2f} |"
    rates = [ours.events_per_second / theirs.events_per_second for ours, theirs in pairs]
    cpus = [ours.cpu_us_per_event / theirs.cpu_us_per_event for ours, theirs in pairs]
    return f"{rate:,.0f} | {median(rates):.1f} | {cpu:.2f} | {median(cpus):.2f} ({min(cpus):.2f} to {max(cpus):.2f})"


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--nodes", type=int, nargs="+", choices=[1, 3, 5], default=[1, 3], help="sizes of the clusters")
    add("--batches", type=int, nargs="+", choices=[1, 10, 100, 1000], default=[1, 100], help="events in a batch")
    add("--writers", type=int, default=16, help="number of batches in flight")
    add("--partitions", type=int, default=16, help="number of partitions of the Java client's topic")
    add("--rounds", type=int, default=3, help="number of turns of each client")
    add("--seconds", type=int, default=2, help="length of a turn")
    add("--warm-up", type=int, default=30_000, help="number of requests that warm up the broker")
    add("--first-port", type=int, default=28400, help="first of 60 ports")
    add("--data", type=Path, help="folder on the disk that is measured, instead of the temporary folder")
    add("--out", type=Path, help="page whose results are replaced")
    return parser.parse_args()


def main() -> None:
    args = arguments()
    version = broker.download()
    rows = []
    for nodes in args.nodes:
        with warm_clients(nodes, args) as clients:
            for batch in args.batches:
                turns = measure(clients, batch, args)
                rows += [f"| {nodes} | {batch} | {name} | {cells(turns[name], turns[BROKER])} |" for name in turns]
    settings = (
        f"Kafka {version}. Writers: {args.writers}. Partitions: {args.partitions}. "
        f"Rounds: {args.rounds}, with turns of {args.seconds} s. Warm-up: {args.warm_up:,} requests."
    )
    results = "\n".join([settings, "", HEAD, *rows])
    print(results)
    if args.out:
        method = args.out.read_text().partition(MARK)[0] if args.out.exists() else ""
        args.out.write_text(f"{method}{MARK}\n{results}\n")


if __name__ == "__main__":
    main()
