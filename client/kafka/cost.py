"""Measures the processor time of one node for each event, with Kafka's protocol and with Anabranch's own API.

`scripts/kafka.sh cost` runs it. A further argument, such as 0.1, scales the number of events.
"""

import os
import sys
from contextlib import closing
from pathlib import Path
from statistics import median

from anabranch import Client, NewEvent
from cluster import Cluster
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
    # The times in user mode and in the kernel are the fields 14 and 15 of proc(5).
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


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

    print(f"Processor time of the node, in µs for each event of {len(PAYLOAD)} bytes.")
    print(f"Median of {ROUNDS} rounds (lowest..highest). A category topic is written with the own API.\n")
    print(f"| case | {' | '.join(ways)} |\n{'|---' * (len(ways) + 1)}|")
    for case in rounds["log topic"][0]:
        columns = [[costs[case] for costs in rounds[title]] for title in ways]
        print(
            f"| {case} | {' | '.join(f'{median(each):.1f} ({min(each):.1f}..{max(each):.1f})' for each in columns)} |"
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
