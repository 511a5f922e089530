"""MirrorMaker 2 copies from Kafka's broker, with the commands and the file that the manual prints."""

import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace

from apps import running, size
from cluster import SOON
from confluent_kafka import Message
from installation import PASSWORD, Installation
from jvm import KAFKA
from librdkafka import Region, checked, numbered, same, send, take, values

ROOT = Path(__file__).resolve().parents[3]
sys.path.append(str(ROOT / "benches/kafka"))
import broker  # noqa: E402

PAGE = ROOT / "docs/migrate/from-kafka-with-mirrormaker.md"
BROKER_PORT = 24150
REST_PORT = 24152
TOPIC = "orders"
GROUP = "billing"
ONE_BROKER = """
    offsets.topic.replication.factor=1
    offsets.topic.num.partitions=1
    transaction.state.log.replication.factor=1
    transaction.state.log.min.isr=1
    transaction.state.log.num.partitions=1
    group.initial.rebalance.delay.ms=0
"""


@contextmanager
def kafka() -> Iterator[Region]:
    config = "broker.properties"
    Path(config).write_text(broker.properties(0, range(BROKER_PORT, BROKER_PORT + 1), Path("broker")) + ONE_BROKER)
    storage = ["kafka.tools.StorageTool", "format", "--cluster-id", broker.CLUSTER_ID, "--config", config]
    subprocess.run([*KAFKA, *storage], check=True, capture_output=True)
    with running("broker", *KAFKA, "kafka.Kafka", config) as wait:
        source = Region(SimpleNamespace(brokers=lambda _: f"127.0.0.1:{BROKER_PORT}"), "kafka")
        wait("it serves", lambda: source.admin.list_topics(timeout=1).brokers)
        yield source


def printed(program: str) -> list[list[str]]:
    """Returns the arguments of each command of the page that begins with `program`."""
    return [shlex.split(line) for line in re.findall(rf"^ *{re.escape(program)} (.*)", PAGE.read_text(), re.MULTILINE)]


def write_properties(installation: Installation, source: Region) -> None:
    """Saves the file of the page, with our own addresses, password and CA."""
    (text,) = re.findall(r"```properties\n(.*?)```", PAGE.read_text(), re.DOTALL)
    for example, own in {
        "kafka-1.example:9092": source.brokers,
        "eu-1.example:9092,eu-2.example:9092,eu-3.example:9092": installation.brokers("eu"),
        "127.0.0.1:8083": f"127.0.0.1:{REST_PORT}",
        "PASSWORD": PASSWORD,
        "certs/ca.pem": str(installation.ca),
    }.items():
        assert example in text, f"the page no longer has {example}"
        text = text.replace(example, own)
    Path("mm2.properties").write_text(text)


def produce(source: Region, word: str, count: int) -> list[Message]:
    """Writes records with headers, of which some are tombstones."""
    records = [
        {"key": key, "value": key if nth % 10 else None, "headers": [("nth", str(nth))], "partition": nth % 2}
        for nth, key in enumerate(numbered(word, count))
    ]
    return send(source.producer(), TOPIC, records)


def abort(source: Region) -> None:
    """Uses up offsets in Kafka, so that those of the copy differ."""
    producer = source.transactional("aborter")
    producer.begin_transaction()
    send(producer, TOPIC, [{"value": "aborted", "partition": nth % 2} for nth in range(10)])
    producer.abort_transaction(SOON)


def consume(source: Region, count: int) -> list[Message]:
    with closing(source.consumer(GROUP)) as consumer:
        consumer.subscribe([TOPIC])
        messages = take(consumer, count)
        checked(consumer.commit(asynchronous=False))
    return messages


def contents(messages: list[Message]) -> list[tuple[object, ...]]:
    by_partition = sorted(messages, key=lambda message: message.partition())
    return [(each.partition(), each.key(), each.value(), each.headers(), each.timestamp()) for each in by_partition]


def check(installation: Installation) -> str:
    for arguments in printed("anabranch access"):
        installation.must("eu", "access", *arguments, input=PASSWORD)
    installation.add_user("biller", "append,consume")
    eu, us = (installation.kafka(region, "biller") for region in ["eu", "us"])

    with kafka() as source:
        source.create(TOPIC, 2)
        abort(source)
        produce(source, "before", 60)
        originals = consume(source, 60)
        topics = set(source.admin.list_topics(timeout=SOON).topics)

        write_properties(installation, source)
        (arguments,) = printed("bin/connect-mirror-maker.sh")
        with running("mirror", *KAFKA, "org.apache.kafka.connect.mirror.MirrorMaker", *arguments) as wait:
            wait("the old records are copied", lambda: size(eu, TOPIC) >= len(originals))
            produce(source, "during", 40)
            originals += consume(source, 40)
            wait("the new records are copied", lambda: size(eu, TOPIC) >= len(originals))
            wait("the group has no lag", lambda: eu.lag(GROUP, TOPIC) == 0)
            (arguments,) = printed("anabranch groups")
            described = installation.must("eu", "groups", *arguments)
            listed = re.findall(rf"^{TOPIC}/(\d+) .* lag 0$", described, re.MULTILINE)
            assert listed == ["0", "1"], described

        assert source.committed(GROUP, TOPIC) != eu.committed(GROUP, TOPIC), "no offset needed a translation"
        assert set(source.admin.list_topics(timeout=SOON).topics) == topics, "MirrorMaker has written to Kafka"

    assert contents(us.messages(TOPIC, len(originals))) == contents(originals)
    later = numbered("after", 10)
    us.write(TOPIC, later)
    same(values(us.consume(GROUP, TOPIC, len(later))), later)
    return f"{len(originals)} equal records; the group continues with the next record, in another region"
