"""The life of a topic: creation on first use, settings, compaction and deletion."""

from collections.abc import Generator
from concurrent.futures import Future, wait
from contextlib import closing
from functools import partial

from cluster import SOON, Cluster, eventually
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, OffsetSpec, ResourceType
from epochs import commit
from librdkafka import CATEGORY_PARTITIONS, Region, error_of, numbered, refused, result, send, take, values
from restores import Restorable
from world import World

EAGER = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"}


def create(region: Region, topic: str, config: dict[str, str]) -> str:
    result(region.admin.create_topics([NewTopic(topic, 1, config=config)], request_timeout=SOON))
    return topic


def settings(region: Region, name: str, kind: ResourceType = ResourceType.TOPIC) -> dict[str, str]:
    """Returns the settings that are not defaults."""
    entries = result(region.admin.describe_configs([ConfigResource(kind, name)], request_timeout=SOON))
    return {key: entry.value for key, entry in entries.items() if not entry.is_default}


def alter(region: Region, topic: str, key: str, value: str, operation: str = "SET") -> None:
    entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType[operation])
    resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=[entry])
    result(region.admin.incremental_alter_configs([resource], request_timeout=SOON))


def delete(region: Region, topic: str) -> None:
    result(region.admin.delete_topics([topic], request_timeout=SOON))


def truncate(region: Region, topic: str, before: int) -> int:
    answer = result(region.admin.delete_records([TopicPartition(topic, 0, before)], request_timeout=SOON))
    return int(answer.low_watermark)


def first(region: Region, topic: str) -> int:
    return int(region.offsets(topic, OffsetSpec.earliest())[0])


def await_offsets(region: Region, topic: str, start: int, expected: list[int]) -> None:
    """Waits until a consumer that begins at `start` gets exactly these offsets. It must never be out of range."""

    def is_as_expected() -> bool:
        with closing(region.consumer("never-joined", auto_offset_reset="error")) as consumer:
            consumer.assign([TopicPartition(topic, 0, start)])
            return [message.offset() for message in take(consumer, len(expected))] == expected

    eventually(f"{region.name} has the offsets {expected} of {topic}", is_as_expected, pause=1)


def settings_are_obeyed_or_refused_by_name(world: World) -> str:
    eu, us, _ = world.regions
    wrong = {"no.such": "1", "max.message.bytes": "-1", "retention.ms": "soon", "compression.type": "zip"}
    wrong |= {"min.insync.replicas": "3", "unclean.leader.election.enable": "true", "segment.bytes": "100"}
    for key, value in wrong.items():
        error = error_of(partial(create, us, "tuned", {key: value}))
        assert error.name() == "INVALID_CONFIG" and key in error.str(), error
    copied = {"compression.type": "lz4", "max.message.bytes": "2097152", "segment.index.bytes": "10485760"}
    copied |= {"preallocate": "false", "local.retention.ms": "-2", "min.insync.replicas": "2"}
    assert settings(eu, world.await_topic(create(us, "mirrored", copied), 1)) == {"min.insync.replicas": "2"}
    given = {"max.message.bytes": "2000", "message.timestamp.before.max.ms": "3600000"}
    # Kafka Streams sets this size.
    given |= {"min.insync.replicas": "2", "segment.bytes": "52428800"}
    topic = world.await_topic(create(eu, "tuned", given), 1)
    assert settings(us, topic) == given
    assert settings(us, "1", ResourceType.BROKER)["auto.create.topics.enable"] == "false"
    refused(lambda: us.write(topic, ["x" * 2000]), "MSG_SIZE_TOO_LARGE")
    refused(lambda: send(us.producer(), topic, [{"value": "x", "timestamp": 1}]), "INVALID_TIMESTAMP")
    us.write(topic, numbered("record", 10))
    assert truncate(us, topic, 4) == truncate(us, topic, 2) == first(us, topic) == 4
    refused(lambda: truncate(us, topic, 11), "OFFSET_OUT_OF_RANGE")
    alter(us, topic, "retention.ms", "1")
    assert settings(us, topic) == given | {"retention.ms": "1"}
    eventually("the records are too old", lambda: first(us, topic) == 10, pause=1)
    return "sizes, timestamps, retention and DeleteRecords"


def compaction_is_equal_in_all_regions(world: World) -> Generator[str, None, str]:
    eu, us, _ = world.regions
    topic = world.await_topic(create(eu, "balances", EAGER), 1)
    refused(lambda: send(us.producer(), topic, [{"value": "no key"}]), "INVALID_RECORD")
    pairs = [(b"a", "1"), (b"b", "2"), (b"c", "3"), (b"\xff", "4"), (b"b", None), (b"a", ""), (b"\xff", "7")]
    send(us.producer(), topic, [{"key": key, "value": value} for key, value in pairs])
    for region in world.regions:
        await_offsets(region, topic, 0, [2, 5, 6])
    refused(lambda: truncate(eu, topic, 3), "POLICY_VIOLATION")
    alter(eu, topic, "cleanup.policy", "delete", "APPEND")
    assert truncate(eu, topic, 3) == first(eu, topic) == 3
    yield "eu is back"
    await_offsets(eu, topic, 3, [5, 6])
    return "offsets stay, and a tombstone goes after its values"


def a_deleted_topic_begins_again(world: World) -> str:
    eu, us, asia = world.regions
    topic = world.await_topic(create(eu, "phoenix", {"retention.bytes": "1000000"}), 1)
    us.write(topic, numbered("old", 3))
    us.consume(topic, topic, 3)
    delete(us, topic)
    world.await_topic(topic, 0)
    assert topic not in asia.admin.list_topics(timeout=SOON).topics
    refused(lambda: delete(us, topic), "UNKNOWN_TOPIC_OR_PART")
    assert "old" not in us.anabranch("read", "--stream", "phoenix-0")
    world.log_topic(topic, asia)
    us.write(topic, new := numbered("new", 5))
    assert values(asia.read(topic, 5)) == values(us.consume(topic, topic, 5)) == new and not settings(us, topic)
    delete(us, topic)
    us.anabranch("kafka", "create", topic, "--partitions", "300")
    world.await_topic(topic, 300)
    return "at offset 0, without its settings and committed offsets"


def no_record_of_a_recreated_topic_is_skipped(world: World) -> str:
    us = world.us
    topic = us.create("reborn")
    us.write(topic, numbered("old", 3))
    with closing(us.consumer("never-joined")) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        old = take(consumer, 3)[-1].leader_epoch()
        consumer.pause(consumer.assignment())
        delete(us, topic)
        us.write(us.create(topic), numbered("new", 5))
        consumer.resume(consumer.assignment())
        (message,) = take(consumer, 1)
    assert message.offset() == 0, message.offset()
    for offset, epoch, kept in [(3, old, 0), (4, message.leader_epoch(), 4), (5, -1, 5), (9, -1, 9)]:
        commit(us, topic, TopicPartition(topic, 0, offset, leader_epoch=epoch))
        assert us.committed(topic, topic) == {0: kept}
    return "by a running consumer, or by a late commit"


def first_use_never_takes_a_category(_: World) -> str:
    lines = "access.enabled = false\nkafka-auto-partitions = 2"
    with Cluster(21496, "first-use", sizes={"eu": 1}, settings=lines) as cluster:
        cluster.start("eu")
        eu = Region(cluster, "eu")
        for topic in ["asked", "orders", "unused"]:
            assert eventually(f"{topic} is announced", partial(eu.partitions, topic)) == [0, 1]
        with closing(eu.consumer("never-joined", auto_offset_reset="error")) as consumer:
            consumer.assign([TopicPartition("asked", nth, 0) for nth in range(2)])
            written = eu.write("asked", numbered("record", 10))
            found = [(message.partition(), message.offset()) for message in take(consumer, 10)]
            assert sorted(found) == sorted((record.partition, record.offset) for record in written)
        for _life in range(2):
            assert eu.write("fresh", ["1"])[0].offset == 0
            delete(eu, "fresh")
        for stream in ["orders-0", "orders-17", "fresh-17"]:
            eu.anabranch("append", stream, "Placed", "--data", "1")
        assert len(eu.read("orders", 2)) == 2
        assert len(eu.partitions("orders")) == len(eu.partitions("fresh")) == CATEGORY_PARTITIONS
        refused(lambda: delete(eu, "orders"), "POLICY_VIOLATION")
        delete(eu, "unused")
        assert set(eu.admin.list_topics(timeout=SOON).topics) == {"asked", "orders", "fresh"}
    return "only a record makes a log topic"


def a_new_topic_waits_for_a_region_that_starts_late(_: World) -> str:
    with Cluster(21588, "late", sizes={"eu": 1, "us": 1}) as cluster:
        cluster.start("eu")
        eu = Region(cluster, "eu")

        def ask(topic: str, seconds: float, **config: str) -> Future:
            asked = [NewTopic(topic, 1, config=config)]
            return eu.admin.create_topics(asked, request_timeout=SOON, operation_timeout=seconds)[topic]

        assert "us does not answer" in str(ask("hasty", 1).exception(SOON))
        patient = ask("patient", SOON, **{"cleanup.policy": "compact"})
        # This is longer than the node waits for the format of a new installation.
        assert not wait([patient], timeout=4).done, patient.exception()
        cluster.start("us")
        patient.result(SOON)
        assert settings(eu, "patient")["cleanup.policy"] == "compact"
        assert "hasty" not in eu.admin.list_topics(timeout=SOON).topics
    return "it gets its settings, and one that could not wait leaves nothing"


def compaction_survives_a_purge_and_a_restore(_: World) -> str:
    lines = 'access.enabled = false\nlog = {segment-size = "64KiB", compact-every = "500ms", purge-after = "0s"}'
    with Restorable(21500, "compacted", sizes={"eu": 1}, settings=lines) as cluster:
        cluster.start("eu")
        eu = Region(cluster, "eu")
        delete(eu, create(eu, "counts", EAGER))
        topic = create(eu, "counts", EAGER)
        eu.write(topic, ["hot", "cold"])
        segments = set((cluster.folder / "eu-1/shard-0/log").glob("0*"))
        assert segments

        def is_purged() -> bool:
            eu.write(topic, ["hot"] * 2000)
            return not any(path.exists() for path in segments)

        eventually("the log is purged", is_purged, pause=1)
        cluster.back_up("compacted-backup")
        cluster.restore("compacted-backup")
        eu = Region(cluster, "eu")
        (last,) = eu.write(topic, ["hot"])
        await_offsets(eu, topic, 0, [1, last.offset])
    return "the space comes back, and an old key keeps its offset"


CHECKS = [
    compaction_survives_a_purge_and_a_restore,
    compaction_is_equal_in_all_regions,
    settings_are_obeyed_or_refused_by_name,
    a_deleted_topic_begins_again,
    no_record_of_a_recreated_topic_is_skipped,
    first_use_never_takes_a_category,
    a_new_topic_waits_for_a_region_that_starts_late,
]
