"""Measures the processor time of one node for each event, with Kafka's protocol and with Anabranch's own API.

`scripts/kafka.sh cost` runs it. A further argument, such as 0.1, scales the number of events.
"""

import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from statistics import median

import grpc
from anabranch import Client, NewEvent
from anabranch.v1.events_pb2 import ReadRequest
from anabranch.v1.events_pb2_grpc import EventsStub
from cluster import SOON, Cluster, eventually
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from librdkafka import Region, send, take

FIRST_PORT = 21300
ROUNDS = 3
TOPICS = 8
BATCH = 1_000
PAYLOAD = os.urandom(256)


class Native:
    """Anabranch's own API. The events of an append go to `streams` streams in turn."""

    def __init__(self, region, name, streams=1):
        self.client = Client([f"http://127.0.0.1:{region.cluster.ports['eu'][0]}"])
        self.name = name
        self.streams = streams
        self.written = 0

    def write(self, count):
        streams = (f"{self.name}-{(self.written + nth) % self.streams}" for nth in range(count))
        self.client.append([NewEvent(stream, "Happened", PAYLOAD, {}, None) for stream in streams])
        self.written += count

    def follow(self):
        """Yields all events, also those that are written later."""
        with closing(self.client.follow(category=self.name)) as batches:
            for batch in batches:
                yield from batch.events


class LogTopic:
    def __init__(self, region, name):
        self.region = region
        self.name = region.create(name)
        self.producer = region.producer(linger_ms=1_000, batch_num_messages=BATCH)

    def write(self, count):
        send(self.producer, self.name, [{"value": PAYLOAD}] * count)

    def follow(self):
        return fetch(self.region, self.name)


class CategoryTopic(Native):
    """Events that are written with Anabranch's own API, and fetched with Kafka's protocol."""

    def __init__(self, region, name):
        super().__init__(region, name, streams=100)
        self.region = region

    def follow(self):
        return fetch(self.region, self.name)


def from_start(region: Region, topic: str) -> closing[Consumer]:
    consumer = region.consumer("never-joined", fetch_wait_max_ms=500, fetch_queue_backoff_ms=10)
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in region.partitions(topic)])
    return closing(consumer)


def fetch(region, topic):
    with from_start(region, topic) as consumer:
        while True:
            yield from take(consumer, 1)


def processor_seconds(pid):
    # This is the id that clock_getcpuclockid(3) gives on Linux.
    return time.clock_gettime(~pid << 3 | 2)


def measure(pid, way, batches, singles):
    """Returns the microseconds for each event, by case."""

    def cost(work, times, events=1):
        before = processor_seconds(pid)
        for _ in range(times):
            work()
        return (processor_seconds(pid) - before) * 1e6 / (times * events)

    costs = {"write batches of 1000": cost(lambda: way.write(BATCH), batches, BATCH)}
    with closing(way.follow()) as events:
        costs["read them all"] = cost(lambda: next(events), batches * BATCH)
        costs["write one, and read it"] = cost(lambda: (way.write(1), next(events)), singles)
    costs["write one"] = cost(lambda: way.write(1), singles)
    return costs


class Topics:
    """Log topics of keyed records. Each step takes the number of a topic."""

    def __init__(self, region: Region, partitions: int, records: int) -> None:
        self.region = region
        self.records = records
        self.names = [region.create(f"keyed{nth}", partitions) for nth in range(TOPICS)]

    def produce(self, nth: int) -> None:
        producer = self.region.producer(linger_ms=20, queue_buffering_max_messages=0)
        # Records that wait for the metadata would form larger batches.
        producer.list_topics(self.names[nth], SOON)
        for key in range(self.records):
            producer.produce(self.names[nth], os.urandom(len(PAYLOAD)), str(key))
        assert producer.flush(SOON) == 0

    def fetch(self, nth: int) -> None:
        keys = set()
        with from_start(self.region, self.names[nth]) as consumer:
            for done in range(0, self.records, BATCH):
                wanted = min(BATCH, self.records - done)
                keys.update(message.key() for message in consumer.consume(wanted, SOON) if not message.error())
                assert len(keys) == done + wanted, f"{len(keys)} different records came, not {done + wanted}"

    def replay(self, nth: int) -> None:
        """Reads a topic's share of all events. Like the Rust client, it asks for bundles as they are stored."""
        self.read(ReadRequest(all=ReadRequest.All(), runs=True, position=nth * self.records, max_events=self.records))

    def read_category(self, nth: int) -> None:
        self.read(ReadRequest(category=self.names[nth], max_events=self.records))

    def read(self, request: ReadRequest) -> None:
        with grpc.insecure_channel(self.region.cluster.listens_at("eu", 1)[0]) as channel:
            batches = (frame.batch for frame in EventsStub(channel).Read(request))
            events = sum(len(batch.events) + sum(len(run.revisions) for run in batch.runs) for batch in batches)
        assert events == self.records, f"{events} events came, not {self.records}"


@contextmanager
def new_node(name: str) -> Iterator[tuple[Region, int]]:
    """Starts a region of one node. Yields it with the id of the process."""
    with Cluster(FIRST_PORT, name, sizes={"eu": 1}) as cluster:
        cluster.start("eu")
        yield Region(cluster, "eu"), cluster.running["eu", 1].pid


def measure_step(pid: int, step: Callable[[int], None], records: int) -> list[float]:
    """Returns the microseconds for each record, by topic."""

    def seconds(work: Callable[[int], None], argument: int) -> float:
        before = processor_seconds(pid)
        work(argument)
        return processor_seconds(pid) - before

    # The indexing of earlier writes must not count as reading.
    eventually("the node is idle", lambda: seconds(time.sleep, 1) < 0.02)
    return [seconds(step, nth) * 1e6 / records for nth in range(TOPICS)]


def print_head(*titles: str) -> None:
    print(f"\n| {' | '.join(titles)} |\n{'|---' * len(titles)}|")


def print_row(title: object, columns: Iterable[list[float]]) -> None:
    print(f"| {title} | {' | '.join(f'{median(each):.2f} ({min(each):.2f}..{max(each):.2f})' for each in columns)} |")


def compare_topics(partitions: int, records: int) -> float:
    """Prints a row, and returns the cost of a fetch as a multiple of that of a replay."""
    with new_node(f"keyed{partitions}") as (region, pid):
        topics = Topics(region, partitions, records)
        steps = [topics.produce, topics.fetch, topics.replay, topics.read_category]
        costs = {step: measure_step(pid, step, records) for step in steps}
    print_row(partitions, costs.values())
    return median(costs[topics.fetch]) / median(costs[topics.replay])


def compare_ways(batches: int, singles: int) -> None:
    ways = {
        "own API, one stream": Native,
        "log topic": LogTopic,
        "own API, 100 streams": lambda region, name: Native(region, name, streams=100),
        "category topic, 100 streams": CategoryTopic,
    }
    with new_node("ways") as (region, pid):
        for nth, (title, way) in enumerate(ways.items()):
            rounds = [measure(pid, way(region, f"cost{round}x{nth}"), batches, singles) for round in range(ROUNDS)]
            if nth == 0:
                print_head("way", *rounds[0])
            print_row(title, ([costs[case] for costs in rounds] for case in rounds[0]))


def main(scale: str = "1") -> None:
    records, batches, singles = (max(1, int(count * float(scale))) for count in [150_000, 300, 3_000])
    print(f"Processor time of the node, in µs for each event of {len(PAYLOAD)} bytes: median (lowest..highest).")
    print(f"A row can take minutes.\n\n{TOPICS} topics with {records} keyed records each.")
    print_head("partitions", "produce", "fetch", "own API, replay of all", "own API, category")
    worst = max(compare_topics(partitions, records) for partitions in [4, 64])
    print(f"\n{ROUNDS} rounds. A category topic is written with the own API.")
    compare_ways(batches, singles)
    if worst > 2:
        sys.exit(f"a fetch costs {worst:.1f} times a replay with the own API; the limit is 2")


if __name__ == "__main__":
    main(*sys.argv[1:])
