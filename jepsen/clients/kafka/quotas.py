"""Quotas hold for topics, groups and transactions, and never cut a request in two."""

import ssl
from collections.abc import Callable

from cluster import SOON
from confluent_kafka import KafkaError, TopicPartition
from epochs import commit
from librdkafka import Region, error_of, refused, send
from logins import SecureCluster
from sizes import batch, produce_once
from world import World

Limit = Callable[[int], object]


def topics(carol: Region, limit: Limit) -> None:
    limit(1)
    error = error_of(lambda: carol.create("other"))
    assert error.name() == "POLICY_VIOLATION" and "its quota is 1" in error.str(), error
    assert "other" not in carol.anabranch("homes", "list")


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


def rates(carol: Region) -> None:
    """Without idempotence, the retry of a request that is half written would double records."""
    folder = carol.cluster.folder
    tls = ssl.create_default_context(cafile=folder / "ca.pem")
    tls.load_cert_chain(folder / "users/carol.pem", folder / "users/carol-key.pem")
    carol.anabranch("access", "quota", "user", "carol", "streams", "none")
    carol.anabranch("access", "quota", "user", "carol", "events-per-second", "1")
    batches = [batch(-1, ["x"] * count) for count in [10_001, 5, 5]]
    for expected in [[(0, 0), (0, 1), (0, 2)], [(KafkaError.NOT_ENOUGH_REPLICAS, -1)] * 3]:
        outcomes = produce_once(carol, "jobs", *batches, tls=tls)
        assert outcomes == expected, outcomes
        assert carol.ends("jobs") == {0: 10_001, 1: 6, 2: 7}


def quotas_hold(_: World) -> str:
    with SecureCluster(21376, "quotas") as cluster:
        cluster.start("eu")
        carol = cluster.with_certificate("carol")
        for topic in ["jobs", "other"]:
            carol.anabranch("access", "allow", "workers", "append,consume,declare", topic)
        carol.anabranch("access", "assign", "carol", "workers")
        carol.create("jobs", 3)
        for check in [topics, groups, transactions]:
            check(carol, lambda most: carol.anabranch("access", "quota", "user", "carol", "streams", str(most)))
        rates(carol)
    return "for topics, groups and transactions; a rate takes or refuses a whole request"


CHECKS = [quotas_hold]
