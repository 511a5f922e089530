"""Consumers of a category topic get the events that take the offsets of those which a restore has lost."""

import shutil
import subprocess
from contextlib import closing

from cluster import BINARY, Cluster, eventually
from confluent_kafka import TopicPartition
from librdkafka import Record, Region, take, values
from world import World


class Restorable(Cluster):
    """A restored node needs a new id."""

    id = 1

    def config(self, region: str, node: int) -> str:
        text = super().config(region, node)
        return text.replace("node = 1", f"node = {self.id}").replace("id = 1", f"id = {self.id}")

    def operate(self, *args: str) -> None:
        file = self.folder / "eu-1.toml"
        file.write_text(self.config("eu", 1))
        subprocess.run([BINARY, *args, "--config", file], check=True, capture_output=True)

    def append(self, numbers: range) -> list[str]:
        for number in numbers:
            self.must("eu", "append", "order-1", "Placed", "--data", str(number))
        return [str(number) for number in numbers]


def a_restore_skips_no_event_of_a_category_topic(_: World) -> str:
    with Restorable(21380, "restores", sizes={"eu": 1}) as cluster:
        cluster.start("eu")
        eu = Region(cluster, "eu")
        cluster.append(range(2))
        eu.await_records("order", 2)
        with closing(eu.consumer("alone")) as alone, closing(eu.consumer("group")) as member:
            alone.assign([TopicPartition("order", each, 0) for each in eu.partitions("order")])
            member.subscribe(["order"])
            take(member, 2)
            cluster.operate("backup", "create", "restores/backup")
            cluster.append(range(2, 5))
            take(alone, 5)
            take(member, 3)
            for consumer in [alone, member]:
                consumer.pause(consumer.assignment())
            cluster.kill("eu")
            shutil.rmtree(cluster.folder / "eu-1")
            cluster.id = 2
            cluster.operate("restore", "restores/backup", "--as", "installation")
            cluster.start("eu")
            new = cluster.append(range(10, 20))
            alone.resume(alone.assignment())
            assert (first := values(map(Record.of, take(alone, 1)))) == new[:1], first
            assert values(map(Record.of, take(alone, 9))) == new[1:]
            member.resume(member.assignment())
            eventually("the member gets the first new event", lambda: take(member, 1)[0].value() == b"10")
    return "with a group and without"


CHECKS = [a_restore_skips_no_event_of_a_category_topic]
