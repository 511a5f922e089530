"""The quota of streams holds for topics, groups and transactions."""

from collections.abc import Callable

from cluster import SOON
from confluent_kafka import TopicPartition
from epochs import commit
from librdkafka import Region, error_of, refused, send
from logins import SecureCluster
from world import World

Limit = Callable[[int], object]


def topics(carol: Region, limit: Limit) -> None:
    limit(1)
    error = error_of(lambda: carol.create("other"))
    assert error.name() == "POLICY_VIOLATION" and "its quota is 1" in error.str(), error
    assert "other" not in carol.anabranch("classes", "list")


def groups(carol: Region, limit: Limit) -> None:
    limit(2)
    start = TopicPartition("jobs", 0, 0)
    commit(carol, "first", start)
    refused(lambda: commit(carol, "second", start), "POLICY_VIOLATION")
    refused(lambda: carol.consume("second", "jobs", 1), "POLICY_VIOLATION")
    commit(carol, "first", TopicPartition("jobs", 1, 0))


def transactions(carol: Region, limit: Limit) -> None:
    def to(partition: int) -> list[dict[str, object]]:
        return [{"partition": partition, "value": "x"}]

    # The topic, the group, the id, and one partition.
    limit(4)
    producer = carol.transactional("first")
    producer.begin_transaction()
    send(producer, "jobs", to(0))
    refused(lambda: send(carol.producer(), "jobs", to(1)), "INVALID_RECORD")
    refused(lambda: carol.transactional("second"), "TRANSACTIONAL_ID_AUTHORIZATION_FAILED")
    refused(lambda: send(producer, "jobs", to(1)), "INVALID_RECORD")
    producer.abort_transaction(SOON)
    producer.begin_transaction()
    send(producer, "jobs", to(2))
    send(producer, "jobs", to(2))
    producer.commit_transaction(SOON)
    limit(5)
    send(carol.producer(), "jobs", to(1))
    assert carol.ends("jobs") == {0: 0, 1: 1, 2: 2}


def a_quota_of_streams_holds(_: World) -> str:
    with SecureCluster(21376, "quotas") as cluster:
        cluster.start("eu")
        carol = cluster.with_certificate("carol")
        for topic in ["jobs", "other"]:
            carol.anabranch("access", "allow", "workers", "append,consume,declare", topic)
        carol.anabranch("access", "assign", "carol", "workers")
        carol.create("jobs", 3)
        for check in [topics, groups, transactions]:
            check(carol, lambda most: carol.anabranch("access", "quota", "user", "carol", "streams", str(most)))
    return "for topics, groups and transactions"


CHECKS = [a_quota_of_streams_holds]
