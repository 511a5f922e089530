"""A region that a residency rule excludes neither takes, keeps nor serves the values of a topic."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

from cluster import SOON, Cluster, eventually
from confluent_kafka import OFFSET_BEGINNING, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import ConfigResource
from librdkafka import Region, error_of, refused, result, send, take, values
from sizes import batch, produce
from world import World

# Part of every resident value.
MARK = "confidential"
NOT_HELD = "TOPIC_AUTHORIZATION_FAILED"


@contextmanager
def own_world(first: int, name: str) -> Iterator[World]:
    """Starts three regions. In the end, the files of asia must have the mark, and those of us must not."""
    with Cluster(first, name, sizes={"eu": 1, "us": 1, "asia": 1}) as cluster:
        cluster.start(*cluster.ports)
        world = World(cluster)
        world.settle(*world.regions)
        yield world
        world.us.anabranch("verify", f"--wait={SOON}")
    for region, is_holder in [("asia", True), ("us", False)]:
        files = [file for file in (cluster.folder / f"{region}-1").rglob("*") if file.is_file()]
        assert any(MARK.encode() in file.read_bytes() for file in files) == is_holder, region


def restrict(world: World, category: str, holders: str = "asia,eu") -> None:
    words = ["residency", "set", category, holders, "--keep-existing"]
    eventually("the format allows rules", lambda: world.cluster.anabranch("eu", *words).returncode == 0)
    world.settle(world.eu)


def put(producer: Producer, topic: str, value: str) -> None:
    send(producer, topic, [{"key": "key", "value": value}])


def begun(region: Region, id: str, **records: str) -> Producer:
    producer: Producer = region.transactional(id)
    producer.begin_transaction()
    for topic, value in records.items():
        put(producer, topic, value)
    return producer


def assert_stops(region: Region, topic: str, before: list[bytes]) -> None:
    with closing(region.consumer("stopped")) as consumer:
        consumer.assign([TopicPartition(topic, nth, OFFSET_BEGINNING) for nth in region.partitions(topic)])
        assert [message.value() for message in take(consumer, len(before))] == before
        refused(lambda: take(consumer, 1), NOT_HELD)
        assert all(place.offset <= len(before) for place in consumer.position(consumer.assignment()))


def check_retries(world: World, topic: str) -> None:
    for region in [world.asia, world.eu]:
        assert produce(region, topic, batch(0, [MARK])) == [(0, 0)]
        assert produce(region, topic, batch(0, ["other"])) == [(KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER, -1)]
    assert values(world.eu.read(topic, 1)) == [MARK]


def check_two_phases(world: World) -> None:
    for name, decision in [("dropped", "abort"), ("kept", "commit")]:
        world.eu.anabranch("append", "visit-1", "Came", "--data", f'"{MARK} {name}"', "--prepare", name)
        world.settle(world.eu)
        world.us.anabranch("transactions", decision, name)
    assert values(world.asia.read("visit", 1)) == [f'"{MARK} kept"']
    world.us.await_records("visit", 1)
    assert_stops(world.us, "visit", [])
    done = world.cluster.anabranch("us", "append", "visit-1", "Came", "--data", f'"{MARK}"', "--prepare", "far")
    assert done.returncode != 0 and "asia,eu" in done.stderr, done


def check_late_rule(world: World) -> None:
    topic = world.log_topic("lab-results", world.eu)
    producer = begun(world.eu, "late", public="aborted", **{topic: "aborted"})
    for name, words in [(topic, "use lab~results"), ("lab~results", "late/eu has events of lab~results-0")]:
        done = world.cluster.anabranch("eu", "residency", "set", name, "eu")
        assert done.returncode != 0 and words in done.stderr, done
    producer.abort_transaction(SOON)
    world.eu.anabranch("residency", "set", "lab~results", "eu")
    put(world.eu.producer(), topic, MARK)


def check_wider_rule(world: World) -> None:
    topic = world.log_topic("freed", world.asia)
    restrict(world, topic)
    producer = begun(world.eu, "freed", freed=MARK)
    world.eu.anabranch("residency", "remove", topic)
    producer.commit_transaction(SOON)
    assert values(world.asia.read(topic, 1)) == [MARK]
    world.us.await_records(topic, 1)
    assert_stops(world.us, topic, [])


def resident_records_stay_with_their_holders(_: World) -> str:
    with own_world(21504, "resident") as world:
        eu, us, asia = world.regions
        eu.write(world.log_topic("patients", eu), ["early"])
        world.log_topic("public", us)
        overtaken = begun(us, "overtaken", patients="staged early")
        for category in ["patients", "visit", "charts"]:
            restrict(world, category)
        check_late_rule(world)
        put(asia.producer(), "patients", MARK)
        begun(eu, "mixed", patients=f"{MARK} too", public="open").commit_transaction(SOON)
        overtaken.commit_transaction(SOON)

        refused(lambda: put(us.producer(), "patients", MARK), NOT_HELD)
        refused(lambda: begun(us, "far", patients=MARK), NOT_HELD)
        zombie = begun(eu, "moved", patients=f"{MARK} aborted")
        world.settle(eu)
        us.transactional("moved")
        assert_fenced(zombie)

        assert values(asia.read("patients", 4)) == ["early", MARK, f"{MARK} too", "staged early"]
        assert values(us.read("public", 1)) == ["open"]
        assert us.await_records("patients", 4) == eu.ends("patients")
        assert_stops(us, "patients", [b"early"])
        setting = result(us.admin.describe_configs([ConfigResource("topic", "patients")]))["anabranch.residency"]
        assert (setting.value, setting.is_read_only) == ("asia,eu", True)

        check_retries(world, world.log_topic("charts", us))
        check_two_phases(world)
        check_wider_rule(world)
    return "also in transactions of both kinds"


def assert_fenced(producer: Producer) -> None:
    producer.produce("patients", MARK)
    error = error_of(lambda: producer.commit_transaction(SOON))
    assert error.code() == KafkaError._FENCED, error


def a_holder_finishes_the_resident_commit_of_a_sealed_region(_: World) -> str:
    with own_world(21516, "resident-seal") as world:
        eu, us, asia = world.regions
        cluster = world.cluster
        for topic, home in [("patients", asia), ("charts", eu), ("scans", asia), ("notes", eu), ("public", us)]:
            world.log_topic(topic, home)
        for category in ["patients", "charts", "scans", "visit"]:
            restrict(world, category)
        restrict(world, "notes", "eu")
        eu.anabranch("append", "visit-1", "Came", "--data", f'"{MARK}"', "--prepare", "open")
        producer = begun(eu, "cut", notes="lost", charts=MARK, patients=MARK)
        world.settle(eu)
        cluster.kill("asia")
        # The holder that remains has only the first of the batches that name it.
        for topic in ["scans", "patients"]:
            put(producer, topic, "lost")
        put(producer, "public", "open")

        def has_begun() -> bool:
            error_of(lambda: producer.commit_transaction(1))
            return bool(us.anabranch("read", "--stream", "$kafka.commit-cut/eu"))

        eventually("us knows of the commit", has_begun)
        cluster.kill("eu")
        cluster.start("asia")
        cluster.seal("eu --lose-payloads", by="us")
        assert values(asia.read("patients", 1)) == [MARK]
        assert values(us.read("public", 1)) == ["open"]
        begun(us, "cut", public="next").commit_transaction(SOON)
        assert values(us.read("public", 2)) == ["open", "next"]
        assert [sum(asia.await_records(topic, 0).values()) for topic in ["charts", "patients", "scans"]] == [1, 1, 0]
        done = cluster.anabranch("asia", "transactions", "commit", "open")
        assert done.returncode != 0, done
        us.anabranch("transactions", "abort", "open")
    return "without the records that only that region held"


CHECKS = [a_holder_finishes_the_resident_commit_of_a_sealed_region, resident_records_stay_with_their_holders]
