"""The three regions that most checks share."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from cluster import SOON, Cluster, eventually
from librdkafka import CATEGORY_PARTITIONS, Region, numbered


class World:
    def __init__(self, cluster):
        self.cluster = cluster
        self.regions = self.eu, self.us, self.asia = [Region(cluster, name) for name in cluster.ports]

    def log_topic(self, topic, home, partitions=1):
        home.create(topic, partitions)
        return self.await_topic(topic, partitions)

    def category_topic(self, topic, values):
        """Writes a third of the values in each region, and waits until all regions can read them."""
        at_once(*(lambda nth=nth: self.regions[nth].append(topic, values[nth::3]) for nth in range(3)))
        self.await_topic(topic, CATEGORY_PARTITIONS)
        for region in self.regions:
            region.await_records(topic, len(values))
        return topic

    def await_topic(self, topic, partitions):
        for region in self.regions:
            eventually(f"{region.name} knows {topic}", lambda: len(region.partitions(topic)) == partitions)
        return topic

    def settle(self, *regions):
        """Waits until all regions hold what these regions have written so far."""
        for region in regions:
            region.anabranch("append", "settle-1", "Settled", "--regions=3", f"--within={min(SOON, 60)}")


@contextmanager
def world_to_break(first: int, name: str, topic: str) -> Iterator[World]:
    """Starts three more regions, of one node each. All hold ten records of a log topic whose home is eu."""
    with Cluster(first, name, sizes={"eu": 1, "us": 1, "asia": 1}) as cluster:
        cluster.start(*cluster.ports)
        world = World(cluster)
        world.settle(*world.regions)
        world.eu.write(world.log_topic(topic, world.eu), numbered("kept", 10))
        world.settle(world.eu)
        yield world


def at_once(*works):
    with ThreadPoolExecutor(len(works)) as threads:
        return list(threads.map(lambda work: work(), works))
