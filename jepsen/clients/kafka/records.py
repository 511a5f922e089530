"""Records come back as they were sent, or are refused with the error that docs/migrate/kafka.md names."""

import json
import os
import socket
import time
from contextlib import suppress
from uuid import UUID

from cluster import SOON, eventually
from confluent_kafka import KafkaError
from librdkafka import CATEGORY_PARTITIONS, error_of, numbered, refused, send
from world import World

MIB = 1 << 20
ALL_BYTES = bytes(range(256))
ODD_RECORDS = [
    {"key": ALL_BYTES, "value": ALL_BYTES[::-1], "timestamp": 1_700_000_000_123},
    {"key": None, "value": None, "timestamp": 1},
    {"key": b"", "value": b"", "timestamp": 4_102_444_800_000},
    {"key": None, "value": b"", "timestamp": 3},
    {"key": b"", "value": None, "timestamp": 2},
    {"key": b"k", "value": b"v", "timestamp": 5, "headers": [("b", b"1"), ("a", None), ("b", b""), ("b", b"1")]},
    {"key": b"k", "value": b"v", "timestamp": 5, "headers": [("", ALL_BYTES), ("größe", b"\xff"), ("$time", b"x")]},
    {"key": b"k", "value": b"v", "timestamp": 5, "headers": [(f"h{nth}", b"x") for nth in range(200)]},
]
# With these settings, records wait for a flush, and no size divides them.
ONE_BATCH = {"linger_ms": SOON * 500, "batch_size": 8 * MIB, "message_max_bytes": 8 * MIB, "batch_num_messages": 20_000}


def send_as_one_batch(region, topic, records, **settings):
    producer = region.producer(**ONE_BATCH, **settings)
    # Records wait aside until their topic is known, and then move to its partition one by one.
    # A flush at that moment would send a part of them.
    producer.list_topics(topic, SOON)
    send(producer, topic, records)


def fields(message):
    record = {"key": message.key(), "value": message.value(), "timestamp": message.timestamp()[1]}
    return record | ({"headers": message.headers()} if message.headers() else {})


def records_come_back_byte_for_byte(world):
    topic = world.log_topic("odd-records", world.eu)
    send(world.eu.producer(), topic, ODD_RECORDS)
    send(world.us.producer(), topic, ODD_RECORDS)
    producer = world.us.transactional(topic)
    producer.begin_transaction()
    send(producer, topic, ODD_RECORDS)
    producer.commit_transaction(SOON)
    for found, sent in zip(world.asia.messages(topic, 3 * len(ODD_RECORDS)), 3 * ODD_RECORDS):
        assert fields(found) == sent, f"offset {found.offset()} has {fields(found)}, but {sent} was sent"
    return "written in the home, in another region, and in a transaction"


def keys_and_headers_can_fill_a_batch(world: World) -> str:
    topic = world.log_topic("long-headers", world.us)
    small = {"key": None, "value": b"v", "timestamp": 5}
    records = [small, small | {"key": b"\xff" * 100_000, "headers": [("trace", ALL_BYTES * 3_400)]}, small]
    send(world.asia.producer(), topic, records)
    producer = world.us.transactional(topic)
    producer.begin_transaction()
    send(producer, topic, records)
    producer.commit_transaction(SOON)
    assert [fields(found) for found in world.asia.messages(topic, 6)] == 2 * records
    return "from another region, and in a transaction"


def compressed_batches_are_read(world):
    codecs = ["gzip", "snappy", "lz4", "zstd"]
    topic = world.log_topic("compressed", world.us)
    # The batch is above the limit of 1 MiB, unless the client really compresses it.
    batch = ODD_RECORDS + [{"key": b"large", "value": os.urandom(100) * 3_000, "timestamp": 7} for _ in range(4)]
    for codec in codecs:
        send_as_one_batch(world.us, topic, batch, compression_type=codec)
    for found, sent in zip(world.us.messages(topic, len(codecs) * len(batch)), len(codecs) * batch):
        assert fields(found) == sent, f"{codecs[found.offset() // len(batch)]} changed offset {found.offset()}"
    return ", ".join(codecs)


def events_are_records_of_their_category(world):
    began_ms = time.time() * 1000
    world.asia.anabranch("append", "parcels-7", "Sent", "--data", '{"kg":  2}', "--meta", "by=ada", "--tag", "van:1")
    world.asia.anabranch("append", "parcels-7", "Lost")
    ended_ms = time.time() * 1000
    sent, lost = world.us.messages("parcels", 2)
    assert len(world.us.partitions("parcels")) == CATEGORY_PARTITIONS
    assert (sent.key(), sent.value(), sent.partition()) == (b"parcels-7", b'{"kg":  2}', lost.partition()), fields(sent)
    headers = {name: value.decode() for name, value in sent.headers()}
    event = json.loads(world.asia.anabranch("read", "--stream", "parcels-7", "--limit", "1", "--json"))
    assert UUID(headers.pop("id")) == UUID(event["id"]), event
    assert headers == {"type": "Sent", "by": "ada", "$tag:van:1": "", "content-type": "application/json"}, headers
    assert began_ms - 1 <= sent.timestamp()[1] <= lost.timestamp()[1] <= ended_ms + 1, fields(sent)
    return "key, value, headers and timestamp"


def limits_have_their_errors(world):
    us = world.us
    topic = us.create("limits")
    write = lambda records, **settings: send_as_one_batch(us, topic, records, enable_idempotence=False, **settings)
    too_large = lambda records, **settings: refused(lambda: write(records, **settings), "MSG_SIZE_TOO_LARGE")
    too_large([{"value": bytes(MIB // 2)}] * 2)
    too_large([{"value": b"x"}] * 10_001 + [{"value": bytes(MIB + 1)}], compression_type="zstd")
    assert us.ends(topic) == {0: 0}, "a refused batch was written"
    write([{"value": bytes(MIB - 1_000)}])
    assert us.ends(topic) == {0: 1}

    refused(lambda: us.committed("g" * 256, topic), "INVALID_GROUP_ID")
    # After this error librdkafka asks again, and reports the error only when the time is over.
    producer = us.producer(transactional_id="t" * 256)
    is_invalid = lambda: error_of(lambda: producer.init_transactions(1)).code() == KafkaError.INVALID_REQUEST
    eventually("a long transactional id is refused", is_invalid)
    with socket.create_connection(us.brokers.split(":"), SOON) as connection, suppress(ConnectionResetError):
        connection.sendall((100 * MIB + 1).to_bytes(4, "big"))
        assert connection.recv(1) == b""
    return "sizes of batches, records, names and requests"


def only_log_topics_take_records(world):
    us = world.us
    refused(lambda: us.write("nowhere", ["x"], topic_metadata_propagation_max_ms=500), "UNKNOWN_TOPIC_OR_PART")
    refused(lambda: us.consume("lost", "nowhere", 1, allow_auto_create_topics=True), "UNKNOWN_TOPIC_OR_PART")
    assert "nowhere" not in us.admin.list_topics(timeout=SOON).topics
    category = world.category_topic("only_events", numbered("event", 3))
    refused(lambda: us.write(category, ["x"]), "TOPIC_EXCEPTION")
    us.read(category, 3)
    return "an unknown topic and a category topic refuse them"


def a_subject_is_never_stored_in_plain(world: World) -> str:
    us = world.us
    topic = us.create("personal")
    records = [{"value": "secret", "headers": [("$subject", "ada")]}]
    refused(lambda: send(us.producer(), topic, records), "INVALID_RECORD")
    producer = us.transactional(topic)
    producer.begin_transaction()
    refused(lambda: send(producer, topic, records), "INVALID_RECORD")
    return "refused without a master key, and in a transaction"


def headers_are_tags(world: World) -> str:
    us = world.us
    topic = world.log_topic("tagged", us)
    plain = {"key": None, "value": b"v", "timestamp": 5}
    records = [plain, plain | {"headers": [("$tag:van:7", None), ("$tag:by", b"ada"), ("$tag:depot", b"")]}]
    send(us.producer(), topic, records)
    producer = us.transactional(topic)
    producer.begin_transaction()
    send(producer, topic, records)
    producer.commit_transaction(SOON)
    assert [fields(found) for found in us.messages(topic, 4)] == 2 * records
    read = lambda: [json.loads(line) for line in us.anabranch("read", "--tag", "van:7", "--json").splitlines()]
    eventually("a query finds both", lambda: [event["tags"] for event in read()] == 2 * [["depot", "van:7"]])
    producer.begin_transaction()
    for each in [us.producer(), producer]:
        refused(lambda: send(each, topic, [plain | {"headers": [("$tag:", b"")]}]), "INVALID_RECORD")
    return "in a transaction too; an empty name is refused"


CHECKS = [
    headers_are_tags,
    a_subject_is_never_stored_in_plain,
    records_come_back_byte_for_byte,
    keys_and_headers_can_fill_a_batch,
    compressed_batches_are_read,
    events_are_records_of_their_category,
    limits_have_their_errors,
    only_log_topics_take_records,
]
