"""The calls that MirrorMaker 2 of Kafka 3.9 makes to its target (docs/migrate/from-kafka-with-mirrormaker.md).

MirrorMaker itself does not run here. Its worker is Kafka Connect, which `apps` runs.
"""

from contextlib import closing

from cluster import SOON, eventually
from confluent_kafka import ConsumerGroupState, ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType
from librdkafka import checked, error_of, result, send, take
from topics import alter, settings

# The topic settings of Kafka 3.9, without those that MirrorMaker excludes by default.
SYNCED = """
    cleanup.policy compression.gzip.level compression.lz4.level compression.type compression.zstd.level
    delete.retention.ms file.delete.delay.ms flush.messages flush.ms index.interval.bytes local.retention.bytes
    local.retention.ms max.compaction.lag.ms max.message.bytes message.downconversion.enable message.format.version
    message.timestamp.after.max.ms message.timestamp.before.max.ms min.cleanable.dirty.ratio min.compaction.lag.ms
    preallocate remote.log.copy.disable remote.log.delete.on.disable remote.storage.enable retention.bytes retention.ms
    segment.bytes segment.index.bytes segment.jitter.ms segment.ms
""".split()


def create(world, topic, config):
    """Asks for MirrorMaker's default of two replicas, in a region that has one node."""
    result(world.us.admin.create_topics([NewTopic(topic, 1, 2, config=config)], request_timeout=SOON))
    return world.await_topic(topic, 1)


def mirrormaker_syncs_settings(world):
    us = world.us
    topic = create(world, "mirrored.settings", {"cleanup.policy": "compact", "segment.ms": "60000"})
    alter(us, topic, "min.insync.regions", "2")

    # One request deletes each setting that has its default in the source, and sets the others.
    source = {"cleanup.policy": "compact", "delete.retention.ms": "1000"}
    operations = dict.fromkeys(SYNCED, AlterConfigOpType.DELETE) | dict.fromkeys(source, AlterConfigOpType.SET)
    entries = [ConfigEntry(name, source.get(name), incremental_operation=operations[name]) for name in SYNCED]
    resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=entries)
    result(us.admin.incremental_alter_configs([resource], request_timeout=SOON))
    assert settings(us, topic) == source | {"min.insync.regions": "2"}, settings(us, topic)
    return "all of Kafka's settings in one request; min.insync.regions stays"


def mirrormaker_syncs_the_offsets_of_idle_groups(world):
    us = world.us
    group = topic = create(world, "mirrored.offsets", {})
    # MirrorMaker translates with the offsets in the acknowledgements.
    copied = send(us.producer(enable_idempotence=False), topic, [{"value": str(nth)} for nth in range(10)])

    def sync(nth):
        offsets = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0, copied[nth].offset())])
        checked(result(us.admin.alter_consumer_group_offsets([offsets], request_timeout=SOON)).topic_partitions)

    # MirrorMaker skips a group that has any other state than these two.
    assert us.describe(group).state == ConsumerGroupState.DEAD
    sync(3)
    eventually("the group is empty", lambda: us.describe(group).state == ConsumerGroupState.EMPTY)
    sync(6)
    with closing(world.asia.consumer(group)) as consumer:
        consumer.subscribe([topic])
        assert [message.value() for message in take(consumer, 4)] == [b"6", b"7", b"8", b"9"]
        error = error_of(lambda: sync(7))
        assert error.name() == "UNKNOWN_MEMBER_ID", error
    return "a consumer continues there in another region, and a late sync is refused"


CHECKS = [mirrormaker_syncs_settings, mirrormaker_syncs_the_offsets_of_idle_groups]
