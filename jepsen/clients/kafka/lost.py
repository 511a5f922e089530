"""A group skips none of the heir's records, even if its clients name no leader epochs."""

from contextlib import closing

from cluster import eventually
from confluent_kafka import TopicPartition
from epochs import commit
from librdkafka import JUMP, Record, checked, numbered, take, values
from world import World, world_to_break

TOPIC = "unchecked"


def groups_go_back_to_the_cut_without_epochs(_: World) -> str:
    lost = TopicPartition(TOPIC, 0, 30)
    with world_to_break(21364, "lost", TOPIC) as world, closing(world.us.consumer("running")) as member:
        us, asia = world.us, world.asia
        member.subscribe([TOPIC])
        take(member, 10)
        member.pause(member.assignment())
        world.cluster.kill("eu")
        checked(member.commit(offsets=[lost], asynchronous=False))
        world.cluster.seal("eu", by="us")
        eventually("asia knows the cut", lambda: asia.committed("running", TOPIC) == {0: 10})
        commit(us, "at-the-heir", lost)
        # An epoch that is not known is dropped. So this one is stored without any, like those of 0.2.0.
        commit(asia, "by-time", TopicPartition(TOPIC, 0, 30, leader_epoch=99))
        commit(asia, "elsewhere", lost)
        more = numbered("more", 25)
        us.write(TOPIC, more[:5])
        commit(asia, "late", lost)
        commit(asia, "not-lost", TopicPartition(TOPIC, 0, JUMP + 15))
        us.write(TOPIC, more[5:])
        asia.await_records(TOPIC, 35)

        offsets = [us.committed("at-the-heir", TOPIC), asia.committed("elsewhere", TOPIC)]
        members = us.describe("running").members
        assert (offsets, members) == ([{0: 10}, {0: 10}], []), (offsets, members)
        offsets = [asia.committed(group, TOPIC) for group in ["by-time", "late", "not-lost"]]
        assert offsets == [{0: 10}, {0: 10}, {0: JUMP + 15}], offsets
        member.resume(member.assignment())
        assert values(map(Record.of, take(member, 1))) == more[:1]
        assert values(asia.consume("elsewhere", TOPIC, 25)) == more
        assert asia.committed("elsewhere", TOPIC) == {0: JUMP + 35}
    return "members must join again, and late commits move back"


CHECKS = [groups_go_back_to_the_cut_without_epochs]
