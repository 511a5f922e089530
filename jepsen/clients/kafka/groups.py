"""Consumer groups have one offset in all regions."""

import subprocess
from contextlib import closing, contextmanager
from itertools import count
from threading import Event, Thread

from cluster import eventually
from confluent_kafka import ConsumerGroupState, TopicPartition
from librdkafka import CATEGORY_PARTITIONS, Record, keyed, numbered, same, send, take, values
from members import Group
from tours import KCAT, KCAT_VARIABLES


def travel(world, topic, written):
    """Takes a quarter of the records in each of four stays."""
    eu, us, asia = world.regions
    records = eu.read(topic, len(written))
    assert records == us.read(topic, len(written)) == asia.read(topic, len(written)), (
        "the regions have different offsets"
    )
    same(values(records), written)
    handled = []
    for region in [us, eu, asia, us]:
        handled += region.consume(f"travels-{topic}", topic, len(written) // 4)
        lags = [each.lag(f"travels-{topic}", topic) for each in world.regions]
        assert lags == [len(written) - len(handled)] * 3, f"the lags are {lags} after {len(handled)} records"
    same(handled, records)
    return records


def a_group_travels_with_a_log_topic(world):
    topic = world.log_topic("travel-log", world.eu, partitions=4)
    acknowledged = [record for region in world.regions for record in region.write(topic, numbered(region.name, 200))]
    same(travel(world, topic, values(acknowledged)), acknowledged)
    return f"{len(acknowledged)} records in us, eu, asia and us, each once"


def a_group_travels_with_a_category_topic(world):
    written = numbered("event", 600)
    travel(world, world.category_topic("travel_events", written), written)
    return f"{len(written)} records in us, eu, asia and us, each once"


@contextmanager
def flowing(region, topic):
    """Produces all the time. The list has the values that were acknowledged, and is complete after the `with` block."""
    written = []
    stop = Event()
    failures = []

    def write():
        producer = region.producer()
        try:
            for round in count():
                send(producer, topic, keyed(batch := numbered(f"round {round}", 10)))
                written.extend(batch)
                if stop.wait(0.1):
                    return
        except Exception as failure:
            failures.append(failure)

    writer = Thread(target=write, daemon=True)
    writer.start()
    try:
        yield written
    finally:
        stop.set()
        writer.join()
        if failures:
            raise failures[0]


def await_work(group):
    """Waits until each member has handled one more record."""
    before = [member.count for member in group.members]
    group.wait(
        "each member gets records", lambda: all(member.count > then for member, then in zip(group.members, before))
    )


def members_in_all_regions(world, strategy):
    eu, us, asia = world.regions
    # The topic has more partitions than the group has members, so that each member gets some of the flow.
    topic = world.log_topic(f"shared-{strategy}", us, partitions=8)
    events = numbered("event", 300)
    category = world.category_topic(f"shared_{strategy.replace('-', '_')}", events[:150])
    partitions = 8 + CATEGORY_PARTITIONS
    with Group(topic, [topic, category], partition_assignment_strategy=strategy) as group:
        with flowing(asia, topic) as written:
            group.join(eu, us, asia)
            group.await_balance(partitions)
            group.join(eu, us, asia)
            eu.append(category, events[150:])
            group.await_balance(partitions)
            group.leave(*group.members[:2])
            group.await_balance(partitions)
        group.await_records(len(written) + len(events))
    assert not group.shared, f"these partitions had two owners: {group.shared}"
    same(values(group.handled), written + events)
    assert (asia.lag(group.name, topic), asia.lag(group.name, category)) == (0, 0)
    return f"3, 6 and 4 members, {len(group.handled)} records, each once"


def eager_members_in_all_regions(world):
    return members_in_all_regions(world, "range")


def cooperative_members_in_all_regions(world):
    return members_in_all_regions(world, "cooperative-sticky")


def a_dead_member_loses_its_partitions(world):
    topic = world.log_topic("abandoned", world.us, partitions=2)
    settings = ["-X", "session.timeout.ms=6000", "-X", "heartbeat.interval.ms=500"]
    with Group(topic, [topic]) as group:
        group.join(world.eu)
        group.await_balance(2)
        with subprocess.Popen(
            [KCAT, "-q", "-b", world.asia.brokers, "-G", topic, *settings, topic], env=KCAT_VARIABLES
        ) as other:
            try:
                group.await_balance(1)
            finally:
                other.kill()
        group.await_balance(2)
    return "after its session of 6 s"


def a_planned_move_repeats_nothing(world):
    eu, us, asia = world.regions
    topic = world.log_topic("planned", us, partitions=6)
    events = numbered("event", 90)
    category = world.category_topic("planned_events", events)
    with Group(topic, [topic, category]) as group:
        with flowing(us, topic) as written:
            group.join(eu)
            group.await_balance(6 + CATEGORY_PARTITIONS)
            group.join(us, asia)
            group.await_balance(6 + CATEGORY_PARTITIONS)
            assignments = group.assignments
            for home in ["asia", "us"]:
                us.anabranch("kafka", "move", group.name, home)
                for _ in range(2):
                    await_work(group)
                    group.commit()
            assert group.assignments == assignments, "the move caused a rebalance"
        group.await_records(len(written) + len(events))
    same(values(group.handled), written + events)
    world.settle(eu, asia)

    yield "eu is away"
    # This only works if the home has really left eu.
    more = numbered("more", 10)
    us.write(topic, more)
    same(values(asia.consume(group.name, topic, 10)), more)
    return f"{len(group.handled)} records, no rebalance"


def a_forced_move_goes_on_at_the_commits(world):
    eu, us, asia = world.regions
    topic = world.log_topic("forced", us, partitions=4)
    before, during, after = (numbered(word, 60) for word in ["before", "during", "after"])
    events = numbered("event", 60)
    category = world.category_topic("forced_events", events)
    us.write(topic, before)
    # The first use makes eu the home.
    first = eu.consume(topic, topic, 30)
    with Group(topic, [topic, category]) as group:
        group.join(us, asia)
        group.await_balance(4 + CATEGORY_PARTITIONS)
        group.await_records(30 + len(events))
        group.commit()
        world.settle(eu)

        yield "eu is away"
        us.anabranch("kafka", "move", group.name, "us", "--force")
        described = lambda: (
            (now := asia.describe(group.name)).state == ConsumerGroupState.STABLE and len(now.members) == 2
        )
        eventually("the members are known to the new home", described)
        group.await_balance(4 + CATEGORY_PARTITIONS)
        asia.write(topic, during)
        group.await_records(30 + len(events) + len(during))
        group.commit()

    yield "eu is back"
    world.settle(us)
    us.write(topic, after)
    last = eu.consume(group.name, topic, len(after))
    same(values(first + group.handled + last), before + events + during + after)
    assert (us.lag(group.name, topic), us.lag(group.name, category)) == (0, 0)
    return "nothing twice, also when the old home is back"


def a_consumer_waits_for_the_home_of_its_group(world):
    eu, us, _ = world.regions
    group = topic = world.log_topic("patient", us)
    us.write(topic, written := numbered("record", 10))
    eu.consume(group, topic, 5)
    world.settle(eu)

    yield "eu is away"
    with closing(us.consumer(group)) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        # A node tries for 5 s to reach the home. The client must get an answer after which it asks again.
        message = consumer.poll(6)
        assert message is None, message.error() or "a record came before the committed offset was known"

        yield "eu is back"
        assert values(map(Record.of, take(consumer, 5))) == written[5:]
    return "and goes on at the commit"


CHECKS = [
    a_group_travels_with_a_log_topic,
    a_group_travels_with_a_category_topic,
    eager_members_in_all_regions,
    cooperative_members_in_all_regions,
    a_dead_member_loses_its_partitions,
    a_planned_move_repeats_nothing,
    a_forced_move_goes_on_at_the_commits,
    a_consumer_waits_for_the_home_of_its_group,
]
