"""Groups as operators see and change them: static members, large groups, committed offsets, and lag."""

import json
import socket
import struct
from contextlib import closing
from urllib.request import ProxyHandler, build_opener

from cluster import SOON, Cluster, eventually
from confluent_kafka import ConsumerGroupState, TopicPartition
from confluent_kafka.admin import NewTopic
from epochs import commit
from librdkafka import Region, error_of, numbered, refused, result, same, take, values
from members import Group


def text(value):
    return struct.pack(">h", len(value)) + value.encode()


def array(items):
    return struct.pack(">i", len(items)) + b"".join(items)


def sized(data):
    return struct.pack(">i", len(data)) + data


def request(region, key, body):
    """Sends version 0 of a request to a region of one node. Returns the connection."""
    host, port = region.brokers.split(":")
    connection = socket.create_connection((host, int(port)), timeout=2 * SOON)
    connection.sendall(sized(struct.pack(">hhi", key, 0, 1) + text("plain") + body))
    return connection


def answer(connection):
    with connection, connection.makefile("rb") as stream:
        return stream.read(int.from_bytes(stream.read(4), "big"))[4:]


def a_static_member_restarts_without_a_rebalance(world):
    topic = world.log_topic("static", world.eu, partitions=4)
    # A group that waited for the old process would outlast this check.
    with Group(topic, [topic], session_timeout_ms=290_000) as group:
        for instance, region in [("a", world.eu), ("b", world.us)]:
            group.settings["group_instance_id"] = instance
            group.join(region)
        group.await_balance(4)
        world.eu.write(topic, numbered("before", 20))
        group.await_records(20)
        group.commit()
        assignments = group.assignments
        for instance in "ab":
            group.leave(group.members[0])
            group.settings["group_instance_id"] = instance
            group.join(world.asia)
            group.await_balance(4)
        world.eu.write(topic, numbered("after", 20))
        group.await_records(40)
        assert group.assignments == assignments + 2, "the other member has lost its partitions"
        same(values(group.handled), numbered("before", 20) + numbered("after", 20))
        same([member.group_instance_id for member in world.us.describe(topic).members], ["a", "b"])
    return "the leader and the other member, in another region"


def a_group_is_larger_than_an_event(world):
    subscription = sized(bytes(2) + array([text(f"{nth:0200}") for nth in range(3000)]) + sized(b""))
    protocols = array([text(name) + subscription for name in ["range", "roundrobin"]])
    rest = struct.pack(">i", 1_800_000) + text("") + text("consumer") + protocols

    # A join that fails can leave a member behind, so each attempt has a group of its own.
    def joins(group):
        return answer(request(world.us, 11, text(group) + rest))[:2] == bytes(2)

    group = next(filter(joins, (f"large-{attempt}" for attempt in range(8))))
    world.us.anabranch("kafka", "move", group, "asia")

    def described():
        return world.cluster.anabranch("asia", "groups", "describe", f"kafka:{group}").stdout

    eventually("asia reads the group", lambda: "home asia, CompletingRebalance, 1 members" in described())
    eventually("us gets the subscription", lambda: subscription in answer(request(world.us, 15, array([text(group)]))))
    return "2 MB of subscriptions"


def offsets_are_checked_and_deleted(world):
    us = world.us
    group = topic = world.log_topic("forgotten", us, partitions=2)
    refused(lambda: commit(us, group, TopicPartition("no-such-topic", 0, 1)), "UNKNOWN_TOPIC_OR_PART")
    refused(lambda: commit(us, group, TopicPartition(topic, 0, 1, "x" * 4097)), "OFFSET_METADATA_TOO_LARGE")
    us.write(topic, numbered("record", 10))
    for partition in [0, 1]:
        commit(us, group, TopicPartition(topic, partition, 1, "x" * 4000))

    def delete(code):
        def partition(*more):
            return array([text(topic) + array([b"".join([bytes(4), *more])])])

        expected = bytes(6) + partition(struct.pack(">h", code))
        eventually(f"OffsetDelete gives {code}", lambda: answer(request(us, 47, text(group) + partition())) == expected)

    with closing(us.consumer(group)) as consumer:
        consumer.subscribe([topic])
        take(consumer, 1)
        delete(86)
        assert us.committed(group, topic) == {0: 1, 1: 1}
    delete(0)
    assert us.committed(group, topic) == {0: 0, 1: 1}
    result(us.admin.delete_topics([topic], request_timeout=SOON, operation_timeout=SOON))
    world.log_topic(topic, us, partitions=2)
    assert us.committed(group, topic) == {0: 0, 1: 0}
    commit(us, group, TopicPartition(topic, 1, 1))
    assert us.committed(group, topic) == {0: 0, 1: 1}
    return "by OffsetDelete, and with their topic"


def only_its_home_knows_the_end_of_a_changelog(world):
    topic = NewTopic("changes", 1, config={"cleanup.policy": "compact"})
    result(world.eu.admin.create_topics([topic], request_timeout=SOON, operation_timeout=SOON))
    world.eu.write(world.await_topic("changes", 1), numbered("change", 3))
    with closing(world.us.consumer("never-joined")) as consumer:

        def ends(within):
            return consumer.get_watermark_offsets(TopicPartition("changes", 0), within)

        assert world.us.await_records("changes", 3) == {0: 3}
        yield "eu is away"
        error_of(lambda: ends(2))
    return "a processor cannot restore from a copy that is behind"


def lag_is_in_the_command_the_console_and_the_metrics(_):
    console = "127.0.0.1:21492"

    def get(path):
        return build_opener(ProxyHandler({})).open(f"http://{console}/{path}", timeout=SOON).read().decode()

    settings = f'access.enabled = false\nlisten.console = "{console}"'
    with Cluster(21488, "lag", sizes={"eu": 1}, settings=settings) as cluster:
        cluster.start("eu")
        eu = Region(cluster, "eu")
        eu.write(eu.create("bills"), numbered("bill", 10))
        eu.consume('the "payers"', "bills", 4, group_instance_id="pod", session_timeout_ms=290_000)
        name = 'kafka:the "payers"'
        assert eu.anabranch("groups", "list").startswith(f"{name}: home eu, Stable, 1 members, lag: 6 events")
        lines = eu.anabranch("groups", "describe", name).splitlines()[1:]
        assert lines == ["bills/0  committed 4  end 10  lag 6", "member rdkafka at 127.0.0.1  pod"], lines
        assert json.loads(eu.anabranch("groups", "describe", name, "--json"))["lag"]["events"] == 6
        assert [group["events"] for group in json.loads(get("data/groups"))["kafka"]] == [6]
        rows = [line for line in get("metrics").splitlines() if f"group={json.dumps(name)}" in line]
        metrics = {row.split("{")[0]: float(row.split()[-1]) for row in rows}
        assert metrics["anabranch_group_lag_events"] == 6 and metrics["anabranch_group_lag_seconds"] > 0, metrics

        # This member never speaks again, so only a list can notice that it is gone.
        join = (
            text("silent") + struct.pack(">i", 1000) + text("") + text("consumer") + array([text("any") + sized(b"")])
        )
        eventually("a member has joined", lambda: answer(request(eu, 11, join))[:2] == bytes(2))

        def empty():
            return eu.admin.list_consumer_groups(states={ConsumerGroupState.EMPTY}, request_timeout=SOON)

        eventually("its group is empty", lambda: [each.group_id for each in empty().result().valid] == ["silent"])
    return "and ListGroups filters by state"


CHECKS = [
    a_static_member_restarts_without_a_rebalance,
    a_group_is_larger_than_an_event,
    offsets_are_checked_and_deleted,
    only_its_home_knows_the_end_of_a_changelog,
    lag_is_in_the_command_the_console_and_the_metrics,
]
