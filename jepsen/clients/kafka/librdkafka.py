"""Short forms of what the checks do with librdkafka, through the package `confluent-kafka`."""

import json
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from cluster import SOON, eventually
from confluent_kafka import OFFSET_BEGINNING, Consumer, ConsumerGroupTopicPartitions, KafkaError, KafkaException
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

CATEGORY_PARTITIONS = 8
# Many checks cause errors on purpose. Without these settings, librdkafka prints them.
QUIET = {"log_level": 0, "log_queue": True}

# Distance by which offsets jump at the successor of a lost home.
JUMP = 10**12


class Record(NamedTuple):
    topic: str
    partition: int
    offset: int
    value: str

    @classmethod
    def of(cls, message):
        return cls(message.topic(), message.partition(), message.offset(), message.value().decode())


class Region:
    """Makes clients of one region. Settings have `_` where librdkafka has `.`."""

    def __init__(self, cluster, name, **settings):
        self.cluster = cluster
        self.name = name
        self.brokers = cluster.brokers(name)
        self.settings = {"bootstrap_servers": self.brokers, "reconnect_backoff_max_ms": 500} | QUIET | settings
        self.admin = AdminClient(self.config())

    def config(self, **settings):
        name = lambda key: key if key in ["log_level", "error_cb", "oauth_cb"] else key.replace("_", ".")
        return {name(key): value for key, value in (self.settings | settings).items()}

    def anabranch(self, *args, **options):
        return self.cluster.must(self.name, *args, **options)

    def producer(self, **settings):
        defaults = {"enable_idempotence": True, "message_timeout_ms": SOON * 1000, "transaction_timeout_ms": 900_000}
        return Producer(self.config(**defaults | settings))

    def transactional(self, id, **settings):
        producer = self.producer(transactional_id=id, **settings)
        producer.init_transactions(SOON)
        return producer

    def consumer(self, group, **settings):
        defaults = {
            "group_id": group,
            "auto_offset_reset": "earliest",
            "enable_auto_commit": False,
            "check_crcs": True,
            "fetch_wait_max_ms": 200,
            "heartbeat_interval_ms": 500,
            # A busy machine must not cost a member its partitions.
            "session_timeout_ms": 30_000,
        }
        return Consumer(self.config(**defaults | settings))

    def create(self, topic, partitions=1):
        """Creates a log topic with its home in this region."""
        result(self.admin.create_topics([NewTopic(topic, partitions)], request_timeout=SOON, operation_timeout=SOON))
        return topic

    def write(self, topic, values, **settings):
        """Produces values, each with itself as the key. Returns the records as they were acknowledged."""
        return [Record.of(message) for message in send(self.producer(**settings), topic, keyed(values))]

    def append(self, category, values):
        """Writes events with Anabranch's own API. `values` are texts of JSON."""
        file = Path(f"{category}-{self.name}.ndjson")
        line = lambda nth: {"region": self.name, "time": 0, "stream": f"{category}-{nth % 40}", "type": "Happened"}
        file.write_text("".join(f'{json.dumps(line(nth))[:-1]},"data":{value}}}\n' for nth, value in enumerate(values)))
        self.anabranch("import", file)

    def partitions(self, topic):
        """Returns the numbers of the partitions. An unknown topic has none."""
        return sorted(self.admin.list_topics(topic, SOON).topics[topic].partitions)

    def offsets(self, topic, spec):
        asked = {TopicPartition(topic, partition): spec for partition in self.partitions(topic)}
        answers = self.admin.list_offsets(asked, request_timeout=SOON) if asked else {}
        return {where.partition: answer.result().offset for where, answer in answers.items()}

    def ends(self, topic):
        return self.offsets(topic, OffsetSpec.latest())

    def await_records(self, topic, count):
        """Waits until the topic has at least `count` records here. Returns their number in each partition."""
        arrived = lambda: (ends := {nth: end % JUMP for nth, end in self.ends(topic).items()}) and sum(ends.values()) >= count and ends
        return eventually(f"{self.name} has {count} records of {topic}", arrived)

    def committed(self, group, topic):
        asked = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, each) for each in self.partitions(topic)])
        answer = result(self.admin.list_consumer_group_offsets([asked], request_timeout=SOON))
        return {each.partition: max(each.offset, 0) for each in checked(answer.topic_partitions)}

    def lag(self, group, topic):
        """Computes the lag as Kafka's tools do."""
        return sum(self.ends(topic).values()) - sum(self.committed(group, topic).values())

    def describe(self, group):
        return result(self.admin.describe_consumer_groups([group], request_timeout=SOON))

    def messages(self, topic, count, **settings):
        """Reads a topic without a group. It must have exactly `count` records, at offsets without holes."""
        ends = self.await_records(topic, count)
        assert sum(ends.values()) == count, f"{topic} ends at {ends} in {self.name}, but should have {count} records"
        with closing(self.consumer("never-joined", **settings)) as consumer:
            consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in ends])
            messages = sorted(take(consumer, count), key=lambda message: message.partition())
        places = [(message.partition(), message.offset() % JUMP) for message in messages]
        assert places == [(partition, offset) for partition in sorted(ends) for offset in range(ends[partition])], (
            places
        )
        return messages

    def read(self, topic, count, **settings):
        return [Record.of(message) for message in self.messages(topic, count, **settings)]

    def consume(self, group, topic, count, **settings):
        """Joins a group, takes `count` records, commits and leaves."""
        with closing(self.consumer(group, **settings)) as consumer:
            consumer.subscribe([topic])
            records = [Record.of(message) for message in take(consumer, count)]
            checked(consumer.commit(asynchronous=False))
        return records


def result(futures):
    """Returns the answer to a request of the admin client that names one thing."""
    (future,) = futures.values()
    return future.result()


def checked(partitions):
    for each in partitions:
        if each.error:
            raise KafkaException(each.error)
    return partitions


def keyed(values):
    return [{"key": value, "value": value} for value in values]


def send(producer, topic, records):
    """Produces records, and waits for their acknowledgements. A record has the arguments of `produce`."""
    reports = []
    for record in records:
        producer.produce(topic, **record, on_delivery=lambda *report: reports.append(report))
    assert producer.flush(SOON) == 0, f"records for {topic} got no answer"
    for error, _ in reports:
        if error:
            raise KafkaException(error)
    return [message for _, message in reports]


def take(consumer, count):
    messages = []
    while len(messages) < count:
        message = consumer.poll(SOON)
        assert message is not None, f"only {len(messages)} of {count} records came"
        if message.error():
            raise KafkaException(message.error())
        messages.append(message)
    return messages


def error_of(work):
    try:
        work()
    except KafkaException as exception:
        return exception.args[0]
    raise AssertionError("expected an error, got none")


def refused(work, name):
    """Checks that `work` fails with the error that `KafkaError` has under this name."""
    error = error_of(work)
    assert error.code() == getattr(KafkaError, name), f"expected {name}, got {error}"


def numbered(word, count):
    """Returns different values. They are valid JSON, so that events can have them too."""
    return [f'"{word} {nth}"' for nth in range(count)]


def values(records):
    return [record.value for record in records]


def same(found, expected):
    """Checks that two lists have the same items, in any order."""
    missing = list((Counter(expected) - Counter(found)).elements())
    extra = list((Counter(found) - Counter(expected)).elements())
    assert not missing and not extra, f"{len(missing)} missing: {missing[:5]}; {len(extra)} too many: {extra[:5]}"
