"""A transaction whose end was lost is never committed in part."""

import shutil
from contextlib import closing, suppress
from signal import SIGCONT, SIGSTOP
from threading import Timer

from cluster import SOON, Cluster, eventually
from confluent_kafka import KafkaException, Producer, TopicPartition
from librdkafka import Region, keyed, send, values
from restores import Restorable
from world import World

TOPIC = "transfers"


class Renewable(Cluster):
    def settings_of(self, region: str) -> str:
        return "guest = true" if region in self.used_ids else ""

    def renew(self, region: str, by: str) -> None:
        self.destroy(region)
        self.start_node(region, 1)
        eventually(f"{region} is renewed", lambda: self.operate(by, f"regions rebuild {region}").returncode == 0)


def begun(region: Region, id: str, value: str) -> Producer:
    producer = region.transactional(id)
    producer.begin_transaction()
    send(producer, TOPIC, keyed([value]))
    return producer


def assert_fenced(region: Region, producers: dict[str, Producer]) -> None:
    for id, producer in producers.items():
        try:
            producer.commit_transaction(SOON)
        except KafkaException as error:
            assert error.args[0].fatal(), error
        else:
            raise AssertionError(f"{id} was committed")
        begun(region, id, id).commit_transaction(SOON)
    assert values(region.read(TOPIC, len(producers))) == list(producers)


def a_restore_fences_transactional_producers(_: World) -> str:
    with Restorable(21400, "restore-fences", sizes={"eu": 1}) as cluster:
        cluster.start("eu")
        eu = Region(cluster, "eu")
        eu.create(TOPIC)
        producers = {id: begun(eu, id, "debit") for id in ["half", "aborted", "replaced"]}
        cluster.back_up("backup")
        producers["aborted"].abort_transaction(SOON)
        producers["aborted"].begin_transaction()
        producers["replaced"] = begun(eu, "replaced", "debit")
        for producer in producers.values():
            send(producer, TOPIC, keyed(["credit"]))
        cluster.restore("backup")
        assert_fenced(eu, producers)
    return "also one of an epoch that the backup lacks"


def a_seal_fences_transactional_producers(_: World) -> str:
    with Renewable(21404, "seal-fences", sizes={"eu": 1, "us": 1, "asia": 1}) as cluster:
        cluster.start(*cluster.ports)
        world = World(cluster)
        world.settle(*world.regions)
        world.log_topic(TOPIC, world.us)
        half, unharmed = begun(world.eu, "half", "debit"), begun(world.us, "unharmed", "whole")
        world.settle(world.eu)
        cluster.kill("us", "asia")
        send(half, TOPIC, keyed(["credit"]))
        cluster.kill("eu")
        cluster.start("us", "asia")
        cluster.seal("eu", by="us")
        cluster.renew("eu", by="us")
        assert_fenced(world.eu, {"half": half})
        unharmed.commit_transaction(SOON)
        assert values(world.us.read(TOPIC, 2)) == ["half", "whole"]
    return "but not those of other regions"


def a_region_on_older_disks_confirms_no_lost_commit(_: World) -> str:
    with Cluster(21576, "older-disks", sizes={"eu": 1, "us": 1, "asia": 1}) as cluster:
        cluster.start(*cluster.ports)
        world = World(cluster)
        world.settle(*world.regions)
        world.log_topic(TOPIC, world.us)
        producer = begun(world.eu, "bank", "first")
        producer.commit_transaction(SOON)
        world.eu.consume("billing", TOPIC, 1)
        disk, copy = cluster.folder / "eu-1", cluster.folder / "copy"
        cluster.kill("eu")
        shutil.copytree(disk, copy)
        cluster.start("eu")
        producer.begin_transaction()
        send(producer, TOPIC, keyed(["second"]))
        world.settle(world.eu)
        cluster.kill("eu")
        shutil.rmtree(disk)
        copy.rename(disk)
        # The others tell it of its loss only just before it would write without them.
        for other in ("us", "asia"):
            cluster.running[other, 1].send_signal(SIGSTOP)
            Timer(1.5, cluster.running[other, 1].send_signal, [SIGCONT]).start()
        cluster.start_node("eu", 1)
        with closing(world.us.consumer("billing")) as consumer:
            for name, ask in {
                "a commit": lambda: producer.commit_transaction(8),
                "a group's offsets": lambda: consumer.committed([TopicPartition(TOPIC, 0)], 4),
            }.items():
                with suppress(KafkaException):
                    answer = ask()
                    raise AssertionError(f"it has answered for {name}: {answer}")
    return "and tells no offsets"


CHECKS = [
    a_seal_fences_transactional_producers,
    a_restore_fences_transactional_producers,
    a_region_on_older_disks_confirms_no_lost_commit,
]
