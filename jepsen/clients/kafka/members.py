"""Members of one consumer group that run in the background."""

from concurrent.futures import Future
from queue import Empty, SimpleQueue
from threading import Thread

from cluster import SOON, eventually
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from librdkafka import Record, checked


def have_committed(members, stopped):
    """Commits for members whose threads have ended. In a rebalance, lets all `stopped` ones take part, and returns false."""
    try:
        for member in members:
            member.commit()
    except KafkaException as refusal:
        # A cooperative rebalance has a second round, which may begin after all partitions have an owner.
        if refusal.args[0].code() not in (KafkaError.ILLEGAL_GENERATION, KafkaError.REBALANCE_IN_PROGRESS):
            raise
        for member in stopped:
            member.poll()
        return False
    return True


class Group:
    """All members, and the records that they have handled. The members leave when the `with` block ends."""

    def __init__(self, name, topics, **settings):
        self.name = name
        self.topics = topics
        self.settings = settings
        self.members = []
        self.handled = []
        self.assignments = 0
        # The partitions that a member got while another member had them.
        self.shared = []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.leave(*self.members)

    def join(self, *regions):
        joining = [Member(self, region) for region in regions]
        self.members = self.members + joining
        for member in joining:
            member.thread.start()

    def leave(self, *members):
        for member in members:
            member.commits.put(None)
        for member in members:
            member.thread.join(SOON)
            assert not member.thread.is_alive(), f"a member of {self.name} does not stop"
            member.raise_failure()
        # The first to close begins a rebalance. If librdkafka has heard of one, `close` leaves the group before it
        # calls `on_revoke`, and the commit there fails with any broker. So the others commit beforehand.
        eventually(f"{self.name}: the members commit", lambda: have_committed(members[1:], members))
        for member in members[1:]:
            member.owned = set()
        for member in members:
            member.consumer.close()
        self.members = [member for member in self.members if member not in members]

    def wait(self, what, happened):
        def check():
            for member in self.members:
                member.raise_failure()
            return happened()

        eventually(f"{self.name}: {what}", check)

    def await_balance(self, partitions):
        """Waits until each member has some of the partitions, and together they have all."""
        shares = lambda: [len(member.owned) for member in self.members]
        self.wait("all members have partitions", lambda: min(now := shares()) > 0 and sum(now) == partitions)

    def await_records(self, count):
        self.wait(f"{count} records are handled", lambda: len(set(self.handled)) >= count)

    def commit(self):
        for member in self.members:
            member.commits.put(done := Future())
            done.result(SOON)


class Member:
    """Commits when it gives up partitions, and when it is told to. Kafka may refuse other commits in a rebalance."""

    def __init__(self, group, region):
        self.group = group
        self.consumer = region.consumer(group.name, **group.settings)
        self.owned = set()
        self.next = {}
        self.count = 0
        self.failure = None
        # A future asks for a commit, and `None` ends the member.
        self.commits = SimpleQueue()
        self.thread = Thread(target=self.run, daemon=True)

    def raise_failure(self):
        if self.failure:
            raise self.failure

    def run(self):
        try:
            self.consumer.subscribe(
                self.group.topics, on_assign=self.on_assign, on_revoke=self.on_revoke, on_lost=self.on_lost
            )
            while self.follow_orders():
                self.poll()
        except KafkaError as failure:
            # It can be raised, but it is no `BaseException`.
            self.failure = KafkaException(failure)
        except BaseException as failure:
            self.failure = failure

    def follow_orders(self):
        """Returns false if the member shall leave."""
        try:
            done = self.commits.get_nowait()
        except Empty:
            return True
        if done:
            try:
                done.set_result(self.commit())
            except KafkaException as refusal:
                done.set_exception(refusal)
        return done is not None

    def poll(self):
        if (message := self.consumer.poll(0.1)) is not None:
            self.handle(message)

    def handle(self, message):
        if message.error():
            raise KafkaException(message.error())
        self.next[message.topic(), message.partition()] = message.offset() + 1
        self.count += 1
        self.group.handled.append(Record.of(message))

    def commit(self):
        if self.next:
            checked(
                self.consumer.commit(
                    offsets=[TopicPartition(*at, next) for at, next in self.next.items()], asynchronous=False
                )
            )
            self.next = {}

    def on_assign(self, _, partitions):
        places = {(each.topic, each.partition) for each in partitions}
        self.group.assignments += 1
        self.group.shared += [place for member in self.group.members for place in places & member.owned]
        self.owned = self.owned | places

    def on_revoke(self, consumer, partitions):
        self.commit()
        self.on_lost(consumer, partitions)

    def on_lost(self, _, partitions):
        self.owned = self.owned - {(each.topic, each.partition) for each in partitions}
        self.next = {place: next for place, next in self.next.items() if place in self.owned}
