"""The requests of tools that manage topics and groups."""

from contextlib import closing, suppress

from cluster import SOON, eventually
from confluent_kafka import ConsumerGroupState
from confluent_kafka.admin import ConfigResource, NewPartitions, OffsetSpec, ResourceType
from kafka import KafkaAdminClient
from kafka.admin import ACLFilter, ACLOperation, ACLPermissionType, ACLResourcePatternType, ResourcePatternFilter
from kafka.admin import ResourceType as AclResource
from kafka.errors import SecurityDisabledError
from librdkafka import numbered, refused, result, send, take, values
from records import ONE_BATCH
from topics import create, settings


def topics_are_created_and_grow(world):
    eu, us, asia = world.regions
    eu.anabranch("kafka", "create", "card-payments", "--partitions", "2")
    topic = world.await_topic("card-payments", 2)
    refused(lambda: us.create(topic), "TOPIC_ALREADY_EXISTS")
    refused(lambda: us.create("too-wide", 991), "INVALID_PARTITIONS")
    grow = lambda count: result(us.admin.create_partitions([NewPartitions(topic, count)], request_timeout=SOON))
    grow(3)
    world.await_topic(topic, 3)
    refused(lambda: grow(2), "INVALID_PARTITIONS")

    send(asia.producer(), topic, [{"value": '"paid"', "partition": 2}])
    assert us.read(topic, 1) == [(topic, 2, 0, '"paid"')]
    assert "card~payments-2@0" in eu.anabranch("read", "--stream", "card~payments-2")
    assert topic in asia.admin.list_topics(timeout=SOON).topics

    configs = lambda name: result(
        us.admin.describe_configs([ConfigResource(ResourceType.TOPIC, name)], request_timeout=SOON)
    )
    assert configs(topic)["cleanup.policy"].value == "delete"
    refused(lambda: configs("nowhere"), "UNKNOWN_TOPIC_OR_PART")
    return "`kafka create`, CreateTopics, CreatePartitions, DescribeConfigs"


def groups_are_listed_described_and_deleted(world):
    eu, us, _ = world.regions
    group = topic = world.log_topic("listed", eu, partitions=2)
    eu.write(topic, numbered("record", 10))
    listed = lambda: [each.group_id for each in us.admin.list_consumer_groups(request_timeout=SOON).result().valid]
    delete = lambda: result(us.admin.delete_consumer_groups([group], request_timeout=SOON))
    with closing(eu.consumer(group, client_id="the-member")) as consumer:
        consumer.subscribe([topic])
        take(consumer, 10)
        consumer.commit(asynchronous=False)
        eventually("us lists the group", lambda: group in listed())
        described = us.describe(group)
        (member,) = described.members
        assert (described.state, member.client_id) == (ConsumerGroupState.STABLE, "the-member"), vars(described)
        assert sorted(each.partition for each in member.assignment.topic_partitions) == [0, 1]
        refused(delete, "NON_EMPTY_GROUP")
    eventually("the group is empty", lambda: us.describe(group).state == ConsumerGroupState.EMPTY)
    assert us.committed(group, topic) == eu.ends(topic)
    delete()
    eventually("us no longer lists the group", lambda: group not in listed())
    assert len(set(values(eu.consume(group, topic, 10)))) == 10
    return "a deleted group begins again"


def offsets_are_found_by_time(world):
    us = world.us

    def compare(topic, messages):
        times = {message.timestamp()[1] for message in messages}
        for time in sorted(times | {time + 1 for time in times}):
            first = {partition: -1 for partition in us.partitions(topic)}
            first |= {each.partition(): each.offset() for each in reversed(messages) if each.timestamp()[1] >= time}
            found = us.offsets(topic, OffsetSpec.for_timestamp(time))
            assert found == first, f"{topic} at {time}: found {found}, expected {first}"

    topic = world.log_topic("timed", world.eu)
    send(
        world.eu.producer(), topic, [{"value": "x", "timestamp": time} for time in [1_000, 2_000, 2_000, 3_000, 5_000]]
    )
    compare(topic, us.messages(topic, 5))
    category = world.category_topic("timed_events", numbered("event", 12))
    compare(category, us.messages(category, 12))
    return "in both kinds of topic"


def only_the_wrong_records_of_a_batch_are_named(world):
    topic = world.await_topic(create(world.us, "keyed", {"cleanup.policy": "compact"}), 1)
    producer = world.us.producer(**ONE_BATCH)
    producer.list_topics(topic, SOON)
    errors = []
    for nth in range(20):
        producer.produce(topic, "value", "key" if nth % 10 else None, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(SOON) == 0
    assert [nth for nth, error in enumerate(errors) if error.name() == "INVALID_RECORD"] == [0, 10], errors
    return "by their places"


def consoles_get_their_answers(world):
    us = world.us
    assert settings(us, "1", ResourceType.BROKER)["advertised.listeners"] == f"CLIENT://{us.brokers}"
    with closing(KafkaAdminClient(bootstrap_servers=us.brokers)) as admin:
        assert "anabranch" in str(admin.describe_log_dirs())
        anything = ResourcePatternFilter(AclResource.ANY, None, ACLResourcePatternType.ANY)
        with suppress(SecurityDisabledError):
            acls = admin.describe_acls(ACLFilter(None, None, ACLOperation.ANY, ACLPermissionType.ANY, anything))
            raise AssertionError(f"expected an error, got {acls}")
    return "DescribeAcls, DescribeLogDirs, and the listener of a broker"


CHECKS = [topics_are_created_and_grow, groups_are_listed_described_and_deleted, offsets_are_found_by_time]
CHECKS += [only_the_wrong_records_of_a_batch_are_named, consoles_get_their_answers]
