"""With `min.insync.regions`, nothing is acknowledged that only one region holds."""

from contextlib import closing

from cluster import SOON, eventually
from confluent_kafka import TopicPartition
from librdkafka import error_of, keyed, refused, send, values
from topics import alter, create, settings
from world import World, world_to_break

SETTING = "min.insync.regions"


def records_and_commits_wait_for_a_second_region(_: World) -> str:
    with world_to_break(21552, "durability", "input") as world:
        cluster, (eu, us, _asia) = world.cluster, world.regions
        refused(lambda: create(eu, "plain", {SETTING: "4"}), "INVALID_CONFIG")
        eu.anabranch("kafka", "create", "plain", "--min-regions=2")
        assert settings(eu, world.await_topic("plain", 1)) == {SETTING: "2"}
        alter(eu, world.log_topic("output", eu), SETTING, "2")
        producer = eu.transactional("durable")

        def begin(value: str, offset: int) -> None:
            producer.begin_transaction()
            send(producer, "output", keyed([value]))
            with closing(eu.consumer("durable")) as consumer:
                group = consumer.consumer_group_metadata()
                producer.send_offsets_to_transaction([TopicPartition("input", 0, offset)], group, SOON)

        begin("waits", 1)
        cluster.kill("us", "asia")
        assert error_of(lambda: producer.commit_transaction(3)).retriable()
        eu.read("output", 0)
        impatient = {"enable_idempotence": False, "retries": 0, "request_timeout_ms": 1_000}

        def is_refused() -> bool:
            name = error_of(lambda: eu.write("plain", ["in doubt"], **impatient)).name()
            return bool(name == "NOT_ENOUGH_REPLICAS")

        eventually("records are refused before they are written", is_refused)
        cluster.start("us")
        producer.commit_transaction(SOON)
        begin("survives", 2)
        producer.commit_transaction(SOON)
        (last,) = eu.write("plain", ["survives"])
        cluster.kill("eu")
        cluster.start("asia")
        cluster.seal("eu", by="us")
        assert us.read("plain", last.offset + 1)[-1] == last
        assert values(us.read("output", 2)) == ["waits", "survives"]
        eventually("the offsets survive", lambda: us.committed("durable", "input") == {0: 2})
    return "and survive the seal of their home"


CHECKS = [records_and_commits_wait_for_a_second_region]
