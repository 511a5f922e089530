"""Idempotent producers and transactions."""

import time
from contextlib import closing, suppress
from threading import Event

from cluster import SOON, eventually
from confluent_kafka import KafkaException
from librdkafka import Record, error_of, keyed, numbered, refused, same, send, take, values
from members import Group
from world import World, at_once


def a_new_leader_loses_and_repeats_nothing(world):
    eu, us, asia = world.regions
    topic = world.log_topic("failover", eu, partitions=2)
    # The partition 0 is written in the home, and the partition 1 from another region.
    producers = [region.producer(linger_ms=0, batch_num_messages=5) for region in [eu, us]]
    sent = [0, 0]
    reports = [[], []]
    enough = Event()

    def write(partition):
        """Keeps several batches in flight."""
        while not enough.is_set():
            while sent[partition] < len(reports[partition]) + 30:
                report = lambda *report: reports[partition].append(report)
                producers[partition].produce(topic, str(sent[partition]), partition=partition, on_delivery=report)
                sent[partition] += 1
            producers[partition].poll(0.1)

    def await_reports(more):
        goals = [len(each) + more for each in reports]
        eventually("both producers get answers", lambda: all(len(each) >= goal for each, goal in zip(reports, goals)))

    def kill_leader():
        try:
            await_reports(50)
            world.cluster.kill_node("eu", world.cluster.leader("eu"))
            await_reports(100)
        finally:
            enough.set()

    with Group(topic, [topic]) as group:
        group.join(eu)
        group.await_balance(2)
        group.join(asia)
        group.await_balance(2)

        yield "all is calm"
        assignments = group.assignments
        at_once(lambda: write(0), lambda: write(1), kill_leader)
        for producer in producers:
            assert producer.flush(SOON) == 0
        for error, message in reports[0] + reports[1]:
            assert not error, error
            assert message.offset() == int(message.value()), f"{message.value()} got the offset {message.offset()}"
        expected = [Record(topic, partition, nth, str(nth)) for partition in [0, 1] for nth in range(sent[partition])]
        assert asia.read(topic, sum(sent)) == expected, "the records are out of order"
        group.await_records(sum(sent))
        group.commit()
        assert group.assignments == assignments, "the new leader caused a rebalance"
    same(group.handled, expected)
    return f"{sum(sent)} records of two producers, no rebalance"


def a_flushed_transaction_survives_its_region(world):
    eu, us, asia = world.regions
    topics = [world.log_topic(f"survives-in-{home.name}", home, partitions=2) for home in [eu, us]]
    written = numbered("flushed", 100)
    producer = eu.transactional("survivor")
    producer.begin_transaction()
    for topic in topics:
        send(producer, topic, keyed(written))

    yield "eu is back"
    for topic in topics:
        eu.read(topic, 0)
    producer.commit_transaction(SOON)
    for topic in topics:
        same(values(asia.read(topic, len(written))), written)
    return "committed after all three nodes were killed"


def a_second_producer_fences_the_first(world):
    eu, us, asia = world.regions
    topic = world.log_topic("fenced", eu)
    first = eu.transactional(topic)
    written = []
    for nth, region in enumerate([eu, us, asia]):
        first.begin_transaction()
        send(first, topic, keyed(numbered("fenced", 5)))
        second = region.transactional(topic)
        refused(lambda: first.commit_transaction(SOON), "_FENCED")
        second.begin_transaction()
        acknowledged = send(second, topic, keyed(batch := numbered(f"producer {nth}", 5)))
        assert [each.offset() for each in acknowledged] == [*range(5 * nth, 5 * nth + 5)]
        second.commit_transaction(SOON)
        written += batch
        first = second
    assert values(us.read(topic, len(written), isolation_level="read_uncommitted")) == written
    return "in the same region, and from two others"


def a_transaction_cannot_commit_after_its_time_out(world: World) -> str:
    topic = world.log_topic("overdue", world.eu)
    producer = world.us.transactional(topic, transaction_timeout_ms=2_000, message_timeout_ms=2_000)
    producer.begin_transaction()
    producer.produce(topic, "late")
    # On a busy machine, the record itself may come too late.
    with suppress(KafkaException):
        producer.flush(SOON)
    time.sleep(2)
    error = error_of(lambda: producer.commit_transaction(SOON))
    world.us.read(topic, 0)
    return error.name()


def two_open_transactions_are_not_told_the_same_offset(world: World) -> str:
    topic = world.log_topic("shared", world.eu)
    producers = [world.us.transactional(f"{topic}-{nth}") for nth in range(2)]
    told = []
    for nth, producer in enumerate(producers):
        producer.begin_transaction()
        told += [each.offset() for each in send(producer, topic, keyed([str(nth)]))]
    for producer in producers:
        producer.commit_transaction(SOON)
    producers[1].begin_transaction()
    told += [each.offset() for each in send(producers[1], topic, keyed(["alone"]))]
    producers[1].commit_transaction(SOON)
    assert (told, values(world.us.read(topic, 3))) == ([0, None, 2], ["0", "1", "alone"]), told
    return "the second is told none"


def offsets_are_committed_with_their_transaction(world):
    eu, us, asia = world.regions
    group = "transformer"
    source = world.log_topic("transform-in", asia, partitions=2)
    sink = world.log_topic("transform-out", us, partitions=2)
    asia.write(source, written := numbered("record", 100))
    done = 0
    # The first use makes eu the home of the group. Each instance ends with a transaction that does not count.
    for region, ends in [(eu, ["commit", "abort"]), (asia, ["commit", "commit", "crash"]), (us, ["commit", "commit"])]:
        producer = region.transactional(group)
        with closing(region.consumer(group)) as consumer:
            consumer.subscribe([source])
            for end in ends:
                batch = [message.value().upper() for message in take(consumer, 20)]
                producer.begin_transaction()
                send(producer, sink, keyed(batch))
                positions = [each for each in consumer.position(consumer.assignment()) if each.offset >= 0]
                producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata(), SOON)
                if end == "commit":
                    producer.commit_transaction(SOON)
                    done += 20
                elif end == "abort":
                    producer.abort_transaction(SOON)
        assert sum(region.committed(group, source).values()) == done
    same(values(eu.read(sink, len(written))), [value.upper() for value in written])
    return "three instances in three regions, one abort, one crash"


def a_transaction_can_be_large(world):
    topic = world.log_topic("large", world.us)
    # One append of Anabranch has at most 10,000 events and 4 MiB.
    written = [value.ljust(400) for value in numbered("record", 12_000)]
    producer = world.us.transactional(topic)
    producer.begin_transaction()
    acknowledged = send(producer, topic, [{"value": value} for value in written])
    assert [each.offset() for each in acknowledged] == [*range(len(written))]
    assert world.us.ends(topic) == {0: 0}, "records of an open transaction are visible"
    producer.commit_transaction(SOON)
    assert values(world.asia.read(topic, len(written))) == written
    return f"{len(acknowledged)} records"


CHECKS = [
    a_new_leader_loses_and_repeats_nothing,
    a_flushed_transaction_survives_its_region,
    a_second_producer_fences_the_first,
    a_transaction_cannot_commit_after_its_time_out,
    offsets_are_committed_with_their_transaction,
    two_open_transactions_are_not_told_the_same_offset,
    a_transaction_can_be_large,
]
