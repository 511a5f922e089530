"""Measures the processor time of one node for each event, with Kafka's protocol and with Anabranch's own API.

`scripts/kafka.sh cost` runs it. A further argument, such as 0.1, scales the number of events.
"""

import os
import sys
import time
from collections.abc import Callable
from contextlib import closing
from itertools import islice
from statistics import median

from anabranch import Client, NewEvent
from cluster import SOON, Cluster
from confluent_kafka import OFFSET_BEGINNING, TopicPartition
from librdkafka import Region, send, take

ROUNDS = 3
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


def fetch(region, topic):
    with closing(region.consumer("never-joined", fetch_wait_max_ms=500, fetch_queue_backoff_ms=10)) as consumer:
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in region.partitions(topic)])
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


def measure_topics(region: Region, partitions: int, records: int) -> list[float]:
    """Fills eight topics, and reads each from its start. Returns the microseconds for each record, by step."""
    pid = region.cluster.running["eu", 1].pid
    topics = [region.create(f"keyed{partitions}x{nth}", partitions) for nth in range(8)]
    producer = region.producer(linger_ms=20, queue_buffering_max_messages=0)
    client = Native(region, "unused").client

    def produce(topic: str) -> None:
        for nth in range(records):
            producer.produce(topic, os.urandom(len(PAYLOAD)), str(nth))
        assert producer.flush(SOON) == 0

    def consume(topic: str) -> None:
        with closing(fetch(region, topic)) as messages:
            assert len({message.key() for message in islice(messages, records)}) == records

    def replay(topic: str) -> None:
        assert sum(1 for _ in client.read(category=topic)) >= records

    def cost(step: Callable[[str], None], topic: str) -> float:
        before = processor_seconds(pid)
        step(topic)
        return (processor_seconds(pid) - before) * 1e6 / records

    return [median(cost(step, topic) for topic in topics) for step in [produce, consume, replay]]


def main(scale=1):
    sizes = [max(1, int(count * float(scale))) for count in [300, 3_000]]
    ways = {
        "own API, one stream": Native,
        "log topic": LogTopic,
        "own API, 100 streams": lambda region, name: Native(region, name, streams=100),
        "category topic, 100 streams": CategoryTopic,
    }
    rounds = {title: [] for title in ways}
    with Cluster(21300, sizes={"eu": 1}) as cluster:
        cluster.start("eu")
        region = Region(cluster, "eu")
        for round in range(ROUNDS):
            for nth, (title, way) in enumerate(ways.items()):
                rounds[title].append(measure(cluster.running["eu", 1].pid, way(region, f"cost{round}x{nth}"), *sizes))
        records = max(1, int(150_000 * float(scale)))
        keyed = {partitions: measure_topics(region, partitions, records) for partitions in [4, 64]}

    print(f"Processor time of the node, in µs for each event of {len(PAYLOAD)} bytes.")
    print(f"Median of {ROUNDS} rounds (lowest..highest). A category topic is written with the own API.\n")
    print(f"| case | {' | '.join(ways)} |\n{'|---' * (len(ways) + 1)}|")
    for case in rounds["log topic"][0]:
        columns = [[costs[case] for costs in rounds[title]] for title in ways]
        print(
            f"| {case} | {' | '.join(f'{median(each):.1f} ({min(each):.1f}..{max(each):.1f})' for each in columns)} |"
        )
    print(f"\nMedian of eight topics with {records} keyed records each.\n")
    print("| partitions | produce | fetch | own API reads the category |\n|---|---|---|---|")
    for partitions, costs in keyed.items():
        print(f"| {partitions} | {' | '.join(f'{each:.2f}' for each in costs)} |")
    if any(fetched > 2 * replayed for _, fetched, replayed in keyed.values()):
        sys.exit("a fetch costs more than twice a read with the own API")


if __name__ == "__main__":
    main(*sys.argv[1:])
