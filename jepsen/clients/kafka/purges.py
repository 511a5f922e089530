"""A region that purges its log serves the same records at the same offsets as one that does not."""

import shutil
from contextlib import closing

from cluster import SOON, Cluster, eventually
from confluent_kafka import OFFSET_BEGINNING, TopicPartition
from confluent_kafka.admin import OffsetSpec
from librdkafka import Record, Region, checked, keyed, numbered, send, take
from world import World


class Purging(Cluster):
    def settings_of(self, region: str) -> str:
        return 'log = {segment-size = "64KiB", compact-every = "500ms", purge-after = "0s"}' if region == "eu" else ""


def content(region: Region, topic: str, count: int) -> list[object]:
    """Returns the records of a topic, both ends of each partition, and the result of a search by time."""
    with closing(region.consumer("never-joined")) as consumer:
        partitions = eventually("the topic is known", lambda: region.partitions(topic))
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in partitions])
        records = sorted(Record.of(message) for message in take(consumer, count))
    specs = [OffsetSpec.earliest(), OffsetSpec.latest(), OffsetSpec.for_timestamp(1)]
    return [records, *(region.offsets(topic, spec) for spec in specs)]


def a_purge_changes_no_offset(_: World) -> str:
    with Purging(21416, "purges", sizes={"eu": 1, "us": 1}) as cluster:
        cluster.start("eu", "us")
        eu, us = Region(cluster, "eu"), Region(cluster, "us")
        eu.anabranch("append", "doc-first", "Happened", "--data=1", "--regions=2", "--within=60")
        topic = eu.create("orders")
        producer = eu.transactional("clerk")

        def commit(records: list[str]) -> None:
            producer.begin_transaction()
            send(producer, topic, keyed(records))
            producer.commit_transaction(SOON)

        # Both ledgers get a second whole state, so their first records are spent.
        with closing(eu.consumer("readers")) as consumer:
            for offset in range(40):
                checked(consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False))
        for _round in range(10):
            commit(numbered("order", 10))
        eu.append("doc", numbered("doc", 400))
        for nth in range(10):
            eu.anabranch("delete", f"doc-{nth}", "--before", "9")
        eu.anabranch("delete", "orders-0", "--before", "97")

        data = cluster.folder / "eu-1"
        segments = set((data / "shard-0/log").glob("0*"))
        assert segments
        filler = eu.create("filler")
        eu.anabranch("retention", "set", "--category", filler, "--max-age", "1s", "--yes")

        def is_purged() -> bool:
            eu.write(filler, numbered("filler", 2000))
            return not any(path.exists() for path in segments)

        eventually("the log is purged", is_purged, pause=1)
        expected = [content(us, "doc", 311), content(us, topic, 3)]
        assert [content(eu, "doc", 311), content(eu, topic, 3)] == expected
        cluster.kill("eu")
        shutil.rmtree(data / "states")
        cluster.start("eu")
        eu = Region(cluster, "eu")
        assert [content(eu, "doc", 311), content(eu, topic, 3)] == expected
        assert eu.committed("readers", topic) == {0: 39}
        commit(["last"])
        assert eu.ends(topic) == {0: 101}
    return "also when the offsets are counted again; a group and a transactional producer go on"


CHECKS = [a_purge_changes_no_offset]
