"""The ends of a partition are true, and no consumer skips a record without an error."""

import socket
import struct
from collections.abc import Generator
from contextlib import closing

from cluster import SOON, eventually
from confluent_kafka import KafkaError, TopicPartition
from confluent_kafka.admin import OffsetSpec
from librdkafka import Record, Region, keyed, numbered, refused, send, take, values
from records import send_as_one_batch
from world import World, world_to_break


def fetch(region: Region, topic: str, partition: int, offset: int) -> tuple[int, int, int, bytes]:
    """Sends one Fetch of version 5. Returns the error code, the first offset, the end and the batch."""
    head = struct.pack(">hhihiiiibih", 1, 5, 0, 0, -1, 500, 1, 1 << 20, 0, 1, len(topic))
    request = head + topic.encode() + struct.pack(">iiqqi", 1, partition, offset, -1, 1)
    host, port = region.brokers.split(",")[0].split(":")
    with socket.create_connection((host, int(port)), SOON) as connection, connection.makefile("rb") as answers:
        connection.sendall(len(request).to_bytes(4, "big") + request)
        answer = answers.read(int.from_bytes(answers.read(4), "big"))[22 + len(topic) :]
    code, end, _, first = struct.unpack_from(">hqqq", answer)
    return code, first, end, answer[34:]


def a_fetch_passes_over_deleted_events(world: World) -> str:
    us = world.us
    for _ in range(20):
        us.anabranch("append", "doc-1", "Happened")
    partition = us.messages("doc", 20)[0].partition()
    us.anabranch("delete", "doc-1", "--before", "19")
    batch = eventually("a batch comes", lambda: fetch(us, "doc", partition, 0)[3])
    assert struct.unpack_from(">q49xi", batch) == (19, 1)

    topic = us.create("holed")
    us.anabranch("append", "holed-kept", "Happened")
    for _ in range(20):
        us.anabranch("append", "holed-gone", "Happened")
    us.anabranch("delete", "holed-gone")
    first = us.offsets(topic, OffsetSpec.earliest())[0]
    marker = first + 21
    eventually("the marker is final", lambda: fetch(us, topic, 0, first)[2] > marker)
    batch = eventually("a batch comes", lambda: fetch(us, topic, 0, first + 1)[3])
    assert struct.unpack_from(">q49xi", batch) == (marker, 1), "kafka-go cannot pass a batch without records"
    return "at the beginning of a partition, and in its middle"


def the_first_offset_is_that_of_a_record(world: World) -> str:
    us = world.us
    topic = us.create("trimmed")
    send_as_one_batch(us, topic, keyed(numbered("record", 10)))
    us.anabranch("delete", "trimmed-0", "--before", "3")
    assert us.offsets(topic, OffsetSpec.earliest()) == {0: 3}
    assert fetch(us, topic, 0, 3)[:3] == (0, 3, 10)
    assert fetch(us, topic, 0, 2)[0] == KafkaError.OFFSET_OUT_OF_RANGE

    for _ in range(3):
        us.anabranch("append", "expiring-1", "Happened")
    partition = us.messages("expiring", 3)[0].partition()

    def first():
        return us.offsets("expiring", OffsetSpec.earliest())[partition]

    us.anabranch("delete", "expiring-1", "--before", "2")
    assert fetch(us, "expiring", partition, 0)[:3] == (0, 2, 3)
    assert first() == 2
    us.anabranch("retention", "set", "--category", "expiring", "--max-age", "1s", "--yes")
    eventually("retention has emptied the partition", lambda: first() == 3)
    with closing(us.consumer("never-joined", enable_partition_eof=True)) as consumer:
        consumer.assign([TopicPartition("expiring", partition, 0)])
        refused(lambda: take(consumer, 1), "_PARTITION_EOF")
    return "after deletion and retention"


def the_end_covers_what_was_acknowledged(world: World) -> Generator[str, None, str]:
    us = world.us
    topic = world.log_topic("covered", world.eu)
    producer = us.producer(linger_ms=0)
    for count in range(1, 21):
        send(producer, topic, keyed(["x"]))
        assert fetch(us, topic, 0, 0)[2] == us.ends(topic)[0] == count

    yield "eu is away"
    for count in [1, 2]:
        us.anabranch("append", f"unsettled-{count}", "Happened")
        assert sum(us.ends("unsettled").values()) == count
    with closing(us.consumer("never-joined", auto_offset_reset="error")) as consumer:
        consumer.assign([TopicPartition("unsettled", *place) for place in us.ends("unsettled").items()])
        assert consumer.poll(1) is None
        us.anabranch("append", "unsettled-1", "Happened", "--data", "3")

        yield "eu is back"
        assert take(consumer, 1)[0].value() == b"3"
    return "outside the home, and before events are final"


def an_offset_beyond_the_end_is_refused(world: World) -> str:
    topic = world.log_topic("beyond", world.eu)
    world.eu.write(topic, written := numbered("record", 10))
    category = world.category_topic("beyond_events", numbered("event", 3))
    for region in [world.eu, world.us]:
        with closing(region.consumer(f"beyond-{region.name}")) as consumer:
            consumer.commit(offsets=[TopicPartition(topic, 0, 100)], asynchronous=False)
            consumer.subscribe([topic])
            assert values(map(Record.of, take(consumer, 10))) == written
        with closing(region.consumer("never-joined", auto_offset_reset="error")) as consumer:
            consumer.assign([TopicPartition(category, 0, 100)])
            refused(lambda: take(consumer, 1), "_AUTO_OFFSET_RESET")
    return "in the home, elsewhere, and in a category topic"


def a_consumer_at_a_lost_offset_skips_nothing(_: World) -> str:
    topic = "cut"
    with world_to_break(21328, "sealed", topic) as world:
        us, asia = world.us, world.asia
        world.cluster.kill("eu")
        with closing(asia.consumer("early", auto_offset_reset="error")) as early:
            early.assign([TopicPartition(topic, 0, 30)])
            assert early.poll(2) is None, "the home may have these records"
            assert fetch(asia, topic, 0, 30) == (0, 0, 10, b"")
            world.cluster.seal("eu", by="us")
            with closing(us.consumer("late", auto_offset_reset="error")) as late:
                late.assign([TopicPartition(topic, 0, 30)])
                assert late.poll(2) is None
                us.write(topic, more := numbered("more", 25))
                assert [values(map(Record.of, take(each, 25))) for each in [early, late]] == [more, more]
        assert values(us.read(topic, 35))[10:] == more
    return "whether it came before the seal or after it"


def timestamps_may_fall(world: World) -> str:
    us = world.us
    topic = us.create("disordered")
    times = [10_000_000 + 100 * nth for nth in range(1_500)]
    times[750] -= 3_600_000
    times[1_200] += 3_600_000
    send(us.producer(), topic, [{"value": "x", "timestamp": time} for time in times])
    for first in [0, 1_201]:
        for time in [times[10], times[1_200] + 1, times[1_400], 1, times[749] + 1, times[1_200], times[10]]:
            due = next((nth for nth in range(first, len(times)) if times[nth] >= time), -1)
            found = us.offsets(topic, OffsetSpec.for_timestamp(time))
            assert found == {0: due}, f"at {time}: found {found}, expected {due}"
        assert us.offsets(topic, OffsetSpec.max_timestamp()) == {0: 1_499 if first else 1_200}
        us.anabranch("delete", "disordered-0", "--before", "1201")
    return "a search finds the first record at or after its time"


CHECKS = [
    a_consumer_at_a_lost_offset_skips_nothing,
    a_fetch_passes_over_deleted_events,
    the_first_offset_is_that_of_a_record,
    the_end_covers_what_was_acknowledged,
    an_offset_beyond_the_end_is_refused,
    timestamps_may_fall,
]
