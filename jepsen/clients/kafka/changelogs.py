"""No restore of a changelog ends before records that may still commit."""

import time
from contextlib import closing

from cluster import SOON, eventually
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from librdkafka import Region, keyed, numbered, send
from topics import create
from world import World, world_to_break


def changelog(world: World, topic: str) -> str:
    return str(world.await_topic(create(world.eu, topic, {"cleanup.policy": "compact"}), 1))


def flushed(region: Region, topic: str, written: list[str], **settings: int) -> Producer:
    producer = region.transactional(topic, **settings)
    producer.begin_transaction()
    send(producer, topic, keyed(written))
    return producer


def uncommitted_end(region: Region, topic: str) -> int:
    with closing(region.consumer("never-joined", isolation_level="read_uncommitted")) as consumer:
        return int(consumer.get_watermark_offsets(TopicPartition(topic, 0), SOON)[1])


class Restore:
    """Reads committed records up to the end of the uncommitted ones, as Kafka Streams does."""

    def __init__(self, region: Region, topic: str) -> None:
        self.end = uncommitted_end(region, topic)
        self.position = 0
        self.values: list[str] = []
        self.consumer: Consumer = region.consumer("never-joined", enable_partition_eof=True, auto_offset_reset="error")
        self.consumer.assign([TopicPartition(topic, 0, 0)])

    def is_done(self) -> bool:
        while (message := self.consumer.poll(0.3)) is not None:
            if message.error():
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                self.position = message.offset()
            else:
                self.values.append(message.value().decode())
                self.position = message.offset() + 1
        return self.position >= self.end

    def assert_waits(self) -> None:
        time.sleep(1)
        assert not self.is_done(), f"the restore has ended at {self.position}"

    def finish(self) -> list[str]:
        with closing(self.consumer):
            eventually(f"the restore reaches {self.end}", self.is_done)
        return self.values


def a_restore_waits_for_open_transactions(world: World) -> str:
    eu, us, asia = world.regions
    topic = changelog(world, "waited-for")
    producer = flushed(us, topic, written := numbered("committed", 3))
    restore = Restore(asia, topic)
    assert restore.end == 3
    restore.assert_waits()
    producer.commit_transaction(SOON)
    assert restore.finish() == written

    producer.begin_transaction()
    send(producer, topic, keyed(numbered("aborted", 2)))
    restore = Restore(asia, topic)
    assert restore.end == 5
    with closing(asia.consumer("never-joined", isolation_level="read_uncommitted", auto_offset_reset="error")) as latest:
        latest.assign([TopicPartition(topic, 0, restore.end)])
        assert latest.poll(2) is None, "a promised end is not out of range"
        producer.abort_transaction(SOON)
        assert restore.finish() == written
        eu.write(topic, ["after the holes"])
        assert latest.poll(SOON).offset() == 5

    producer.begin_transaction()
    send(producer, topic, keyed(["overtaken"]))
    restore = Restore(asia, topic)
    asia.write(topic, ["of another producer"])
    restore.assert_waits()
    producer.commit_transaction(SOON)
    assert restore.finish() == [*written, "after the holes", "of another producer", "overtaken"]
    return "and ends after a commit or an abort"


def a_restore_ends_after_a_time_out(world: World) -> str:
    topic = changelog(world, "forsaken")
    flushed(world.us, topic, ["abandoned"], transaction_timeout_ms=20_000, message_timeout_ms=20_000)
    assert Restore(world.eu, topic).finish() == []
    return "although its producer never asks again"


def a_restore_waits_for_a_region_that_is_away(_: World) -> str:
    with world_to_break(21540, "changelogs", "unused") as world:
        cluster, (eu, us, asia) = world.cluster, world.regions
        topics = [changelog(world, name) for name in ["returns", "is-sealed"]]
        returns = flushed(us, topics[0], ["staged in us"])
        flushed(asia, topics[1], ["staged in asia"])
        cluster.kill("us", "asia")
        restores = [Restore(eu, topic) for topic in topics]
        # The promises outlast the node.
        cluster.kill("eu")
        cluster.start("eu")
        for restore in restores:
            restore.assert_waits()
        cluster.start("us")
        returns.commit_transaction(SOON)
        cluster.seal("asia", by="eu")
        assert [restore.finish() for restore in restores] == [["staged in us"], []]
    return "until it commits, or is sealed"


CHECKS = [a_restore_waits_for_a_region_that_is_away, a_restore_ends_after_a_time_out, a_restore_waits_for_open_transactions]
