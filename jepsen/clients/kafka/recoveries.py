"""`regions recover-events` brings lost records back as they were produced, and each once."""

import socket
import struct
from contextlib import closing
from subprocess import CompletedProcess

from cluster import SOON, Cluster, eventually
from confluent_kafka import Message, Producer, TopicPartition
from kafka.record.default_records import DefaultRecordBatchBuilder
from librdkafka import Region, keyed, send, values
from topics import create
from world import World, world_to_break

TOPIC = "recovered"
AS_PRODUCED = [
    {"key": b"\xff", "value": b"lost", "headers": [("h", b"1"), ("h", None)], "timestamp": 1_000},
    {"key": b"twice", "value": b"first", "headers": None, "timestamp": 2_000},
    {"key": b"twice", "value": None, "headers": None, "timestamp": 3_000},
]


def shown(message: Message) -> dict[str, object]:
    return {"key": message.key(), "value": message.value(), "headers": message.headers(), "timestamp": message.timestamp()[1]}


def send_same_batch(region: Region, producer: int) -> None:
    """Sends the first batch of one idempotent producer. A real client would not repeat it after an acknowledgement."""
    builder = DefaultRecordBatchBuilder(2, 0, False, producer_id=producer, producer_epoch=0, base_sequence=0, batch_size=1024)
    builder.append(0, timestamp=1_000, key=None, value=f"of {producer}".encode(), headers=[])
    batch = bytes(builder.build())
    # Version 3 of Produce, without a client's name or a transaction, for one partition of one topic.
    head = struct.pack(">hhihhhiih", 0, 3, 1, 0, -1, -1, 30_000, 1, len(TOPIC))
    request = head + TOPIC.encode() + struct.pack(">iii", 1, 0, len(batch)) + batch
    host, port = region.brokers.split(":")

    def is_written() -> bool:
        with socket.create_connection((host, int(port)), SOON) as connection, connection.makefile("rb") as answers:
            connection.sendall(struct.pack(">i", len(request)) + request)
            answer = answers.read(int.from_bytes(answers.read(4)))
        # The offset, a time and the throttle follow the code.
        return answer[-22:-20] == bytes(2)

    eventually(f"{region.name} takes the batch", is_written)


def transform(region: Region, producer: Producer, value: str, group: str | None) -> None:
    producer.begin_transaction()
    send(producer, "output", keyed([value, value]))
    if group:
        with closing(region.consumer(group)) as consumer:
            producer.send_offsets_to_transaction([TopicPartition(TOPIC, 0, 5)], consumer.consumer_group_metadata(), SOON)
    producer.commit_transaction(SOON)


def recover(cluster: Cluster) -> str:
    def attempt() -> CompletedProcess[str] | None:
        done = cluster.anabranch("us", "regions", "recover-events", "--from", f"http://127.0.0.1:{cluster.ports['eu'][0]}")
        return done if done.returncode == 0 else None

    return eventually("the records are recovered", attempt, pause=1).stdout


def recovery_brings_records_back_once(_: World) -> str:
    with world_to_break(21528, "recoveries", TOPIC) as world:
        cluster, (eu, us, _asia) = world.cluster, world.regions
        world.await_topic(create(eu, "kv", {"cleanup.policy": "compact"}), 1)
        world.log_topic("output", eu)
        producer = eu.transactional("transformer")
        transform(eu, producer, "kept", "transformer")
        world.settle(eu)
        cluster.kill("us", "asia")
        send(eu.producer(), "kv", [*AS_PRODUCED, {"key": "changed", "value": "old"}])
        send_same_batch(eu, 7)
        send_same_batch(eu, 8)
        transform(eu, producer, "with offsets", "transformer")
        transform(eu, producer, "without offsets", None)
        cluster.kill("eu")
        cluster.start("us", "asia")
        cluster.seal("eu", by="us")
        send(us.producer(), "kv", [{"key": "changed", "value": "new"}])
        send_same_batch(us, 7)
        # Its batches are staged at the revisions of the lost ones.
        successor = us.transactional("transformer")
        transform(us, successor, "anew", None)
        transform(us, successor, "anew", None)
        cluster.start("eu")

        said = recover(cluster)
        send_same_batch(us, 8)
        assert values(us.read(TOPIC, 12))[10:] == ["of 7", "of 8"]
        assert values(us.read("output", 8)) == ["kept"] * 2 + ["anew"] * 4 + ["without offsets"] * 2
        newer, *recovered = us.messages("kv", 4)
        assert (newer.value(), [shown(each) for each in recovered]) == (b"new", AS_PRODUCED)
        assert "its key has a newer value" in said, said
        assert recover(cluster).endswith("appended: 0\n")
    return "but no retry, no older value, and no output that is made again"


CHECKS = [recovery_brings_records_back_once]
