"""A consumer that has read records of a lost home gets all records of the successor."""

from contextlib import closing

import kafka
from cluster import SOON
from confluent_kafka import Consumer, TopicPartition
from librdkafka import JUMP, Record, Region, checked, numbered, refused, take, values
from world import World, world_to_break

TOPIC = "overwritten"


def commit(region: Region, group: str, place: TopicPartition) -> None:
    with closing(region.consumer(group)) as consumer:
        checked(consumer.commit(offsets=[place], asynchronous=False))


def paused_at_30(eu: Region, us: Region, reset: str) -> tuple[Consumer, int]:
    """Returns a consumer that goes to us when eu is gone, and the epoch of its last record."""
    consumer = eu.consumer(reset, bootstrap_servers=f"{eu.brokers},{us.brokers}", auto_offset_reset=reset)
    consumer.assign([TopicPartition(TOPIC, 0, 0)])
    epoch = take(consumer, 30)[-1].leader_epoch()
    consumer.pause(consumer.assignment())
    return consumer, epoch or -1


def kafka_python_at_10(region: Region) -> kafka.KafkaConsumer:
    consumer = kafka.KafkaConsumer(bootstrap_servers=region.brokers, consumer_timeout_ms=SOON * 1000)
    consumer.assign([kafka.TopicPartition(TOPIC, 0)])
    consumer.seek_to_beginning()
    assert [next(consumer).offset for _ in range(10)] == list(range(10))
    return consumer


def lost_offsets_are_noticed_after_the_heir_has_passed_them(_: World) -> str:
    with world_to_break(21352, "epochs", TOPIC) as world:
        eu, us, asia = world.regions
        world.cluster.kill("us", "asia")
        eu.write(TOPIC, numbered("lost", 20))
        usual, epoch = paused_at_30(eu, us, "latest")
        strict = paused_at_30(eu, us, "error")[0]
        world.cluster.kill("eu")
        world.cluster.start("us", "asia")
        other = kafka_python_at_10(asia)
        commit(us, "before", TopicPartition(TOPIC, 0, 30))
        commit(us, "behind", TopicPartition(TOPIC, 0, 7))
        assert us.committed("before", TOPIC) == {0: 30}, "the home may come back"
        world.cluster.seal("eu", by="us")
        at_the_seal = us.committed("before", TOPIC)
        us.write(TOPIC, more := numbered("more", 25))

        with closing(usual), closing(strict), closing(other):
            usual.resume(usual.assignment())
            assert (first := take(usual, 1)[0].offset()) == JUMP + 10, first
            assert values(map(Record.of, take(usual, 24))) == more[1:]
            strict.resume(strict.assignment())
            refused(lambda: take(strict, 1), "_AUTO_OFFSET_RESET")
            assert next(other).offset == JUMP + 10, "a consumer that has lost nothing reads on"
        assert at_the_seal == {0: 10}
        assert [each.leader_epoch() for each in asia.messages(TOPIC, 35)] == [epoch] * 10 + [epoch + 1] * 25

        commit(us, "after", TopicPartition(TOPIC, 0, 30, leader_epoch=epoch))
        assert values(asia.consume("after", TOPIC, 25, auto_offset_reset="latest")) == more
        assert [us.committed(group, TOPIC)[0] for group in ["before", "behind", "after"]] == [10, 7, JUMP + 35]
        commit(us, "before", TopicPartition(TOPIC, 0, 30))
        assert us.committed("before", TOPIC) == {0: 10}, "this offset is lost, however late it comes"
        for region in [us, asia]:
            with closing(region.consumer("from-a-database", auto_offset_reset="latest")) as plain:
                plain.assign([TopicPartition(TOPIC, 0, 30)])
                assert values(map(Record.of, take(plain, 25))) == more, "it knows no epoch"
        assert (us.ends(TOPIC), us.write(TOPIC, ["last"])[0].offset) == ({0: JUMP + 35}, JUMP + 35)
    return "by running consumers, by those without epochs, and in committed offsets"


CHECKS = [lost_offsets_are_noticed_after_the_heir_has_passed_them]
