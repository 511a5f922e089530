"""The first write decides the kind of a topic, and no acknowledged event is missing from its topic."""

from collections.abc import Generator
from contextlib import closing

from cluster import eventually
from confluent_kafka import TopicPartition
from librdkafka import CATEGORY_PARTITIONS, Record, Region, numbered, refused, same, take, values
from world import World


def refusal(region: Region, stream: str) -> str:
    """Appends the value 17, and returns the error, if any. Tries again while a busy home does not answer."""

    def attempt() -> list[str]:
        done = region.cluster.anabranch(region.name, "append", stream, "Placed", "--data", "17")
        is_busy = "nothing was written" in done.stderr and "is not a partition" not in done.stderr
        return [] if is_busy else [done.stderr if done.returncode else ""]

    return eventually(f"the home of {stream} answers", attempt)[0]


def a_consumer_may_create_the_topic_of_a_category(world: World) -> Generator[str, None, str]:
    eu, us, asia = world.regions
    for partitions in [1, 12]:
        topic = world.log_topic(f"early{partitions}", eu, partitions)
        with closing(eu.consumer("never-joined", auto_offset_reset="error")) as consumer:
            consumer.assign([TopicPartition(topic, *place) for place in eu.ends(topic).items()])
            assert not refusal(us, f"{topic}-17")
            world.settle(eu)
            asia.append(topic, more := numbered("event", 40))
            same(values(map(Record.of, take(consumer, 41))), ["17", *more])
        world.await_topic(topic, partitions)
        refused(lambda topic=topic: us.write(topic, ["x"]), "TOPIC_EXCEPTION")

    # A conversion that stops after its first step is finished by the next event.
    eu.create("halfway")
    eu.anabranch("append", "$kafka.category-halfway", "CategoryTopicDeclared", "--data", "1")
    assert not refusal(eu, "halfway-17")
    world.settle(eu)

    yield "eu is away"
    us.anabranch("append", "halfway-18", "Placed")
    us.anabranch("append", "early1-18", "Placed")
    return "it keeps its partitions, and loses its home"


def a_home_of_an_operator_outlasts_the_log_topic(world: World) -> str:
    us = world.us
    us.anabranch("homes", "declare", "seats", "us")
    us.create("seats")
    us.anabranch("append", "seats-17", "Taken", "--data", "17")
    assert values(us.consume("seats", "seats", 1)) == ["17"]
    us.anabranch("homes", "end", "seats")
    return "and its events reach the consumers"


def a_category_topic_exists_before_its_first_event(world: World) -> str:
    eu, us, _ = world.regions
    eu.anabranch("kafka", "create", "announced", "--category")
    topic = world.await_topic("announced", CATEGORY_PARTITIONS)
    refused(lambda: us.create(topic), "TOPIC_ALREADY_EXISTS")
    assert "it exists" in world.cluster.anabranch("us", "kafka", "create", topic).stderr
    us.anabranch("append", "announced-0", "Placed", "--data", "1")
    assert values(eu.read(topic, 1)) == ["1"]
    return "`kafka create --category`"


def an_event_that_an_earlier_version_stranded_reaches_its_topic(world: World) -> str:
    us = world.us
    # This order leads to the same state: an empty log topic, and an event outside its partitions.
    us.anabranch("append", "stranded-17", "Placed", "--data", "17")
    us.anabranch("append", "stranded-partitions", "PartitionAdded")
    us.anabranch("homes", "declare", "stranded", "us")
    world.settle(us)
    topic = world.await_topic("stranded", CATEGORY_PARTITIONS)
    assert values(world.asia.consume(topic, topic, 1)) == ["17"]
    return "without another append"


def a_log_topic_refuses_events_outside_its_partitions(world: World) -> str:
    topic = world.log_topic("strict", world.us, partitions=2)
    world.us.write(topic, ["x"])
    for region, stream in [(world.us, "strict-2"), (world.asia, "strict-01"), (world.us, "strict")]:
        assert "is not a partition" in refusal(region, stream)
    world.us.anabranch("append", "strict-1", "Placed")
    world.us.read(topic, 2)
    return "once it has records"


CHECKS = [
    a_consumer_may_create_the_topic_of_a_category,
    a_home_of_an_operator_outlasts_the_log_topic,
    a_category_topic_exists_before_its_first_event,
    an_event_that_an_earlier_version_stranded_reaches_its_topic,
    a_log_topic_refuses_events_outside_its_partitions,
]
