"""Consumers get the records that take the places of those which a restore has lost."""

import time
from contextlib import closing

from cluster import Cluster, eventually
from confluent_kafka import Consumer, TopicPartition
from epochs import commit
from librdkafka import JUMP, Record, Region, numbered, take, values
from world import World


class Restorable(Cluster):
    def back_up(self, name: str) -> None:
        self.must_operate("eu", f"backup create --new {self.folder / name}")

    def restore(self, name: str) -> None:
        self.kill(*self.ports)
        self.destroy("eu")
        self.must_operate("eu", f"restore {self.folder / name} --as installation")
        self.start("eu")

    def append(self, numbers: range, region: str = "eu") -> list[str]:
        for number in numbers:
            self.must(region, "append", "order-1", "Placed", "--data", str(number))
        return [str(number) for number in numbers]


def paused_after(eu: Region, count: int) -> tuple[Consumer, TopicPartition]:
    """Returns a consumer that has read so many events, and its place with the epoch."""
    ends = eu.await_records("order", count)
    partition = max(ends, key=ends.get)
    consumer = eu.consumer("alone")
    consumer.assign([TopicPartition("order", partition, 0)])
    epoch = take(consumer, count)[-1].leader_epoch()
    consumer.pause(consumer.assignment())
    return consumer, TopicPartition("order", partition, count, leader_epoch=epoch)


def assert_resumes_with(consumer: Consumer, wanted: list[str]) -> None:
    consumer.resume(consumer.assignment())
    for one in wanted:
        assert (got := values(map(Record.of, take(consumer, 1)))) == [one], (got, wanted)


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
            cluster.back_up("backup")
            cluster.append(range(2, 5))
            take(alone, 5)
            take(member, 3)
            for consumer in [alone, member]:
                consumer.pause(consumer.assignment())
            cluster.restore("backup")
            assert_resumes_with(alone, cluster.append(range(10, 20)))
            member.resume(member.assignment())
            eventually("the member gets the first new event", lambda: take(member, 1)[0].value() == b"10")
    return "with a group and without"


def a_second_restore_has_an_epoch_of_its_own(_: World) -> str:
    with Restorable(21384, "twice", sizes={"eu": 1}) as cluster:
        cluster.start("eu")
        eu = Region(cluster, "eu")
        kept = cluster.append(range(1))
        cluster.back_up("older")
        newer = cluster.append(range(1, 4))
        cluster.back_up("newer")
        cluster.restore("older")
        cluster.append(range(10, 11))
        for backup, more in [("older", []), ("newer", newer)]:
            consumer = paused_after(eu, 2)[0]
            with closing(consumer):
                # Epochs of restores count seconds.
                time.sleep(1)
                cluster.restore(backup)
                assert_resumes_with(consumer, kept + more + cluster.append(range(20, 22)))
    return "from the same backup, and from a newer one"


def a_restore_skips_no_event_that_was_not_final(_: World) -> str:
    with Restorable(21388, "not-final", sizes={"eu": 1, "us": 1}) as cluster:
        cluster.start("eu", "us")
        eu = Region(cluster, "eu")
        cluster.append(range(1))
        consumer, place = paused_after(eu, 1)
        consumer.close()
        # A consumer that comes from a region which is further commits such an offset.
        bare = TopicPartition("order", place.partition, 2)
        commit(eu, "in-the-backup", bare)
        cluster.kill("eu")
        cluster.append(range(1, 2), "us")
        cluster.kill("us")
        cluster.start("eu")
        not_final = cluster.append(range(2, 4))
        cluster.back_up("backup")
        cluster.start("us")
        consumer, place = paused_after(eu, 2)
        with closing(consumer):
            cluster.restore("backup")
            assert_resumes_with(consumer, not_final + cluster.append(range(4, 5)))
        commit(eu, "with-epoch", place)
        commit(eu, "beyond", TopicPartition("order", place.partition, 9))
        commit(eu, "new", bare)
        groups = ["in-the-backup", "with-epoch", "beyond", "new"]
        offsets = [eu.committed(group, "order")[place.partition] for group in groups]
        assert offsets == [1, 1, 1, 2], offsets
    return "by running consumers, and in committed offsets"


def the_offsets_of_a_log_topic_jump_at_a_restore(_: World) -> str:
    with Restorable(21392, "jumps", sizes={"eu": 1}) as cluster:
        cluster.start("eu")
        eu = Region(cluster, "eu")
        eu.create("audit")
        eu.write("audit", numbered("kept", 2))
        cluster.back_up("backup")
        eu.write("audit", numbered("lost", 3))
        cluster.restore("backup")
        eu.write("audit", new := numbered("new", 5))
        with closing(eu.consumer("from-a-database")) as plain:
            plain.assign([TopicPartition("audit", 0, 5)])
            assert values(map(Record.of, take(plain, 5))) == new
        assert eu.ends("audit") == {0: JUMP + 7}
    return "for a consumer that knows no epoch"


CHECKS = [
    the_offsets_of_a_log_topic_jump_at_a_restore,
    a_restore_skips_no_event_of_a_category_topic,
    a_second_restore_has_an_epoch_of_its_own,
    a_restore_skips_no_event_that_was_not_final,
]
