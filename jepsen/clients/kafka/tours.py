"""The same tour for each client.

A client produces `plain` to a log topic, then `aborted` and `committed` in two transactions. Then it joins a group,
takes `count` records of that topic and of a category topic, commits, and returns the records.
"""

import asyncio
import json
import os
import platform
import subprocess
from contextlib import closing
from typing import NamedTuple

import aiokafka
import confluent_kafka
import kafka
from cluster import SOON
from librdkafka import Record, Region, checked, keyed, numbered, same, send, take, values

EVENTS = numbered("event", 60)
KCAT = "kcat/usr/bin/kcat"
KCAT_VARIABLES = os.environ | {"LD_LIBRARY_PATH": f"kcat/usr/lib/{platform.machine()}-linux-gnu"}


class Tour(NamedTuple):
    brokers: str
    # The name of the log topic, of the group, and of the transactional producer.
    name: str
    category: str
    plain: list[str] = numbered("plain", 20)
    aborted: list[str] = numbered("aborted", 10)
    committed: list[str] = numbered("committed", 10)
    count: int = 30 + len(EVENTS)


def check(world, client):
    name = world.log_topic(f"tour-{client.__name__}", world.us, partitions=3)
    category = world.category_topic(f"tour_{client.__name__}", EVENTS)
    tour = Tour(world.eu.brokers, name, category)
    version, records = client(tour, world.eu)
    same(values(records), tour.plain + tour.committed + EVENTS)
    in_asia = world.asia.read(name, 30, isolation_level="read_uncommitted") + world.asia.read(category, len(EVENTS))
    same(records, in_asia)
    for topic in [name, category]:
        assert world.us.committed(name, topic) == world.asia.ends(topic), f"the commit for {topic} is missing"
    return version


def confluent(tour: Tour, region: Region):
    region.write(tour.name, tour.plain)
    producer = region.transactional(tour.name)
    for batch, end in [(tour.aborted, producer.abort_transaction), (tour.committed, producer.commit_transaction)]:
        producer.begin_transaction()
        send(producer, tour.name, keyed(batch))
        end(SOON)
    with closing(region.consumer(tour.name)) as consumer:
        consumer.subscribe([tour.name, tour.category])
        records = [Record.of(message) for message in take(consumer, tour.count)]
        checked(consumer.commit(asynchronous=False))
    return f"{confluent_kafka.__version__}, with librdkafka {confluent_kafka.libversion()[0]}", records


def record_of(message):
    return Record(message.topic, message.partition, message.offset, message.value.decode())


def member_settings(tour):
    return {
        "bootstrap_servers": tour.brokers,
        "group_id": tour.name,
        "auto_offset_reset": "earliest",
        "enable_auto_commit": False,
        "isolation_level": "read_committed",
        "heartbeat_interval_ms": 500,
    }


def kafka_python(tour: Tour, _):
    def write(producer, batch):
        for answer in [producer.send(tour.name, value.encode(), value.encode()) for value in batch]:
            answer.get(SOON)

    settings = {"bootstrap_servers": tour.brokers, "enable_idempotence": True, "compression_type": "gzip"}
    with closing(kafka.KafkaProducer(**settings)) as producer:
        write(producer, tour.plain)
    with closing(kafka.KafkaProducer(**settings, transactional_id=tour.name)) as producer:
        producer.init_transactions()
        for batch, end in [(tour.aborted, producer.abort_transaction), (tour.committed, producer.commit_transaction)]:
            producer.begin_transaction()
            write(producer, batch)
            end()
    settings = member_settings(tour) | {"consumer_timeout_ms": SOON * 1000}
    with closing(kafka.KafkaConsumer(tour.name, tour.category, **settings)) as consumer:
        records = [record_of(next(consumer)) for _ in range(tour.count)]
        consumer.commit(timeout_ms=SOON * 1000)
    return kafka.__version__, records


def aio_kafka(tour: Tour, _):
    async def write(producer, batch):
        await asyncio.gather(*[await producer.send(tour.name, value.encode(), value.encode()) for value in batch])

    async def run():
        # This client frames snappy as Java's does. librdkafka sends it without frames.
        settings = {"bootstrap_servers": tour.brokers, "enable_idempotence": True, "compression_type": "snappy"}
        async with aiokafka.AIOKafkaProducer(**settings) as producer:
            await write(producer, tour.plain)
        async with aiokafka.AIOKafkaProducer(**settings, transactional_id=tour.name) as producer:
            for batch, end in [
                (tour.aborted, producer.abort_transaction),
                (tour.committed, producer.commit_transaction),
            ]:
                await producer.begin_transaction()
                await write(producer, batch)
                await end()
        async with aiokafka.AIOKafkaConsumer(tour.name, tour.category, **member_settings(tour)) as consumer:
            records = [record_of(await consumer.getone()) for _ in range(tour.count)]
            await consumer.commit()
        return records

    return aiokafka.__version__, asyncio.run(asyncio.wait_for(run(), SOON))


def output(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=SOON, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def in_node(script, tour):
    version, records = json.loads(output("node", script, json.dumps(tour._asdict())))
    return version, [Record(*record) for record in records]


def kafkajs(tour: Tour, _):
    return in_node("tour.mjs", tour)


def platformatic(tour: Tour, _):
    return in_node("platformatic.mjs", tour)


def kcat(tour: Tour, _):
    """Leaves out `aborted`, because kcat aborts only on a signal."""
    run = lambda *args, input="": output(KCAT, "-b", tour.brokers, *args, input=input, env=KCAT_VARIABLES)
    for batch, setting in [(tour.plain, "enable.idempotence=true"), (tour.committed, f"transactional.id={tour.name}")]:
        lines = "".join(f"{value}:{value}\n" for value in batch)
        run("-P", "-t", tour.name, "-K:", "-z", "lz4", "-m", str(SOON), "-X", setting, input=lines)
    flags = ["-X", "auto.offset.reset=earliest", "-c", str(tour.count), "-f", "%t\t%p\t%o\t%s\n"]
    rows = [line.split("\t") for line in run("-G", tour.name, *flags, tour.name, tour.category).splitlines()]
    version = next(line for line in run("-V").splitlines() if line.startswith("Version")).split()
    return (
        f"{version[1]}, with librdkafka {version[version.index('librdkafka') + 1]}",
        [Record(topic, int(partition), int(offset), value) for topic, partition, offset, value in rows],
    )


def tour_of(client):
    run = lambda world: check(world, client)
    run.__name__ = f"the_tour_of_{client.__name__}"
    return run


CHECKS = [tour_of(client) for client in [confluent, kafka_python, aio_kafka, kafkajs, platformatic, kcat]]
