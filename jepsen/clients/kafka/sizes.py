"""Requests and answers at their limits. Most are built here, because clients choose their own sizes."""

import socket
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager
from ssl import SSLContext

from aiokafka.record.default_records import DefaultRecordBatchBuilder
from cluster import SOON, Cluster, eventually
from confluent_kafka import KafkaError
from librdkafka import Region, send, values
from records import MIB, ONE_BATCH
from world import World

GZIP = 1
RETRIABLE = [KafkaError.NOT_LEADER_FOR_PARTITION, KafkaError.REQUEST_TIMED_OUT, KafkaError.NOT_ENOUGH_REPLICAS]


def ask(
    region: Region, key: int, version: int, head: bytes, topic: str, partitions: list[bytes], tls: SSLContext | None = None
) -> bytes:
    """Sends a request about the first partitions of a topic. Returns the answer from its first partition on."""
    named = topic.encode() + struct.pack(">i", len(partitions))
    request = struct.pack(">hhih", key, version, 0, 0) + head + struct.pack(">ih", 1, len(topic)) + named
    request += b"".join(struct.pack(">i", nth) + each for nth, each in enumerate(partitions))
    host, port = region.brokers.split(":")
    plain = socket.create_connection((host, int(port)), 3 * SOON)
    connection = tls.wrap_socket(plain, server_hostname=host) if tls else plain
    with connection, connection.makefile("rb") as answers:
        connection.sendall(len(request).to_bytes(4, "big") + request)
        return answers.read(int.from_bytes(answers.read(4), "big")).partition(named)[2]


def batch(sequence: int, records: list[str], codec: int = 0) -> bytes:
    """Builds a batch. The sequence -1 stands for a producer without idempotence."""
    producer, epoch = (-1, -1) if sequence < 0 else (7, 0)
    builder = DefaultRecordBatchBuilder(2, codec, False, producer, epoch, sequence, 100 * MIB)
    for nth, value in enumerate(records):
        builder.append(nth, 1, None, value.encode(), [])
    return bytes(builder.build())


def produce_once(region: Region, topic: str, *batches: bytes, tls: SSLContext | None = None) -> list[tuple[int, int]]:
    sized = [struct.pack(">i", len(each)) + each for each in batches]
    answer = ask(region, 0, 3, struct.pack(">hhi", -1, -1, 30_000), topic, sized, tls)
    return list(struct.iter_unpack(">4xhq8x", answer[:-4]))


def produce(region: Region, topic: str, *batches: bytes) -> list[tuple[int, int]]:
    """Sends a batch to each partition until all outcomes are final. Returns their error codes and offsets."""

    def attempt() -> list[tuple[int, int]] | None:
        outcomes = produce_once(region, topic, *batches)
        return None if any(code in RETRIABLE for code, _ in outcomes) else outcomes

    return eventually("no batch has to be sent again", attempt)


def fetch(region: Region, topic: str, partitions: int, most: int, least: int = 1, wait_ms: int = 30_000) -> list[int]:
    """Fetches up to `most` bytes from the start of each partition. Returns the numbers of records, sorted."""
    head = struct.pack(">iiiib", -1, wait_ms, least, MIB, 0)
    answer = ask(region, 1, 4, head, topic, [struct.pack(">qi", 0, most)] * partitions)
    counts = []
    while answer:
        code, size = struct.unpack_from(">4xh20xi", answer)
        assert code == 0
        counts.append(struct.unpack_from(">87xi", answer)[0] if size else 0)
        answer = answer[30 + size :]
    return sorted(counts)


@contextmanager
def node_with(memory: str, port: int) -> Iterator[Region]:
    settings = f'access.enabled = false\nadmission.bytes = "{memory}"'
    with Cluster(port, f"sizes-{memory}", sizes={"eu": 1}, settings=settings) as cluster:
        cluster.start("eu")
        yield Region(cluster, "eu")


def a_request_can_exceed_the_memory_of_its_caller(_: World) -> str:
    with node_with("32MiB", 21480) as eu:
        topic = eu.create("burst", 13)
        written = [str(nth) * 100_000 for nth in range(10)]
        half = [batch(0, written)] * 6
        outcomes = produce(eu, topic, *half, batch(0, written * 3), *half)
        assert outcomes == [(0, 0)] * 6 + [(KafkaError.MSG_SIZE_TOO_LARGE, -1)] + [(0, 0)] * 6, outcomes
        assert values(eu.read(topic, 120)) == written * 12
    return "15 MB with a share of 8 MiB; only the batch above the limit is refused"


def a_batch_can_exceed_an_append(_: World) -> str:
    with node_with("256MiB", 21484) as eu:
        topic = eu.create("many")
        small = [str(nth) for nth in range(10_001)]
        large = [str(nth) * 1_000_000 for nth in range(5)]
        # This is what an attempt leaves that fails after its first part.
        assert produce(eu, topic, batch(0, small[:4_096])) == [(0, 0)]
        for _attempt in range(2):
            assert produce(eu, topic, batch(0, small)) == [(0, 0)]
            assert produce(eu, topic, batch(10_001, large, GZIP)) == [(0, 10_001)]
        producer = eu.transactional(topic, **ONE_BATCH, compression_type="zstd")
        producer.list_topics(topic, SOON)
        producer.begin_transaction()
        acknowledged = send(producer, topic, [{"value": value} for value in small + large])
        producer.commit_transaction(SOON)
        assert [each.offset() for each in acknowledged] == [*range(10_006, 20_012)]
        assert values(eu.read(topic, 20_012)) == 2 * (small + large)
    return "by records and by bytes, once in spite of retries, also in a transaction"


def a_gap_in_sequences_is_reported(world: World) -> str:
    topic = world.log_topic("gap", world.us)
    assert produce(world.us, topic, batch(0, ["a"])) == [(0, 0)]
    for region in [world.asia, world.us]:
        assert produce(region, topic, batch(2, ["c"])) == [(KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER, -1)]
    assert produce(world.us, topic, batch(1, ["b"])) == [(0, 1)]
    assert produce(world.asia, topic, batch(2, ["c"])) == [(0, 2)]
    return "in the home and elsewhere, until it is filled"


def a_fetch_keeps_its_sizes(world: World) -> str:
    us = world.us
    topic = us.create("sized", 2)
    # In their shared bundle, the revisions of the second partition continue those of the first.
    assert produce(us, topic, b"", batch(0, ["b" * 1_000] * 3))[1] == (0, 0)
    assert produce(us, topic, batch(0, ["a" * 1_000] * 3), batch(3, ["b" * 1_000] * 2)) == [(0, 0), (0, 3)]
    assert produce(us, topic, batch(3, ["a" * 1_000] * 2)) == [(0, 3)]
    assert [value[0] for value in values(us.read(topic, 10))] == [*"aaaaabbbbb"]
    assert fetch(us, topic, 2, most=2_500) == [2, 2]
    assert fetch(us, topic, 2, most=500) == [0, 1]
    began = time.monotonic()
    assert fetch(us, topic, 2, most=MIB, least=20_000, wait_ms=1_000) == [5, 5]
    assert time.monotonic() - began >= 1, "the fetch has not waited for its bytes"
    return "only its first record exceeds the maximum, and it waits for the minimum"


def the_cluster_is_described(world: World) -> str:
    host, port = world.us.brokers.split(":")
    with socket.create_connection((host, int(port)), SOON) as connection, connection.makefile("rb") as answers:
        connection.sendall(struct.pack(">ihhih3x", 13, 60, 0, 0, 0))
        answer = answers.read(int.from_bytes(answers.read(4), "big"))
    found = struct.unpack(">9xh2x5sixix9si7x", answer)
    assert found == (0, b"kafka", 1, 1, host.encode(), int(port)), found
    return "its name, its controller and its broker"


CHECKS = [
    a_request_can_exceed_the_memory_of_its_caller,
    a_batch_can_exceed_an_append,
    a_gap_in_sequences_is_reported,
    a_fetch_keeps_its_sizes,
    the_cluster_is_described,
]
