"""The shop and the bank on librdkafka, with the error handling that its manual describes for transactions."""

import json
import time
from collections.abc import Callable
from contextlib import closing
from functools import cache

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from service import OUTPUTS, SETTINGS, Json, ReadModel, note, sale, serve

BROKERS = {
    "bootstrap.servers": f"127.0.0.1:{SETTINGS['regions'][0]['kafka']}",
    "security.protocol": "SASL_SSL",
    "ssl.ca.location": SETTINGS["ca"],
    "sasl.mechanism": "PLAIN",
    "sasl.username": SETTINGS["user"],
    "sasl.password": SETTINGS["password"],
}
READER = BROKERS | {"enable.auto.commit": False, "auto.offset.reset": "earliest"}
# A restore or a seal fences a producer, or takes its records. A region that is sealed or cut off refuses with the last three.
START_AGAIN = (
    KafkaError._FENCED,
    KafkaError.PRODUCER_FENCED,
    KafkaError.INVALID_PRODUCER_EPOCH,
    KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER,
    KafkaError.TOPIC_AUTHORIZATION_FAILED,
    KafkaError.GROUP_AUTHORIZATION_FAILED,
    KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
)


def expect(error: KafkaError) -> None:
    """Raises an error unless the manual names it."""
    note(error)
    if error.code() not in START_AGAIN:
        raise KafkaException(error)


def retrying(call: Callable[[], None]) -> None:
    while True:
        try:
            return call()
        except KafkaException as failed:
            if not failed.args[0].retriable():
                raise
            note(failed)


class Transactions:
    """A transactional producer, which is replaced when it is fenced."""

    def __init__(self, name: str) -> None:
        self.settings = BROKERS | {"transactional.id": f"{name}-{SETTINGS['instance']}"}
        self.producer: Producer | None = None

    def start(self) -> Producer:
        """Returns the producer. A new one first ends the transaction of its predecessor."""
        while self.producer is None:
            try:
                producer = Producer(self.settings)
                retrying(producer.init_transactions)
                self.producer = producer
            except KafkaException as failed:
                expect(failed.args[0])
                time.sleep(0.5)
        return self.producer

    def run(self, write: Callable[[Producer], None]) -> str:
        producer = self.start()
        try:
            try:
                producer.begin_transaction()
                write(producer)
                retrying(producer.commit_transaction)
                return "done"
            except KafkaException as failed:
                if not failed.args[0].txn_requires_abort():
                    raise
                note(failed)
                retrying(producer.abort_transaction)
                return "refused"
        except KafkaException as failed:
            expect(failed.args[0])
            self.producer = None
            return "unknown"


@cache
def orders() -> Producer:
    return Producer(BROKERS | {"enable.idempotence": True})


bank = Transactions("bank")


def order(request: Json) -> Json:
    errors: list[KafkaError | None] = []
    try:
        orders().produce("kafkaorder", json.dumps(sale(request)), on_delivery=lambda error, _: errors.append(error))
        orders().flush()
    except KafkaException as failed:
        errors.append(failed.args[0])
    except SystemError as failed:
        # The binding wraps a fatal error like this if a delivery report is due in the same call.
        if not isinstance(failed.__cause__, KafkaException):
            raise
        errors.append(failed.__cause__.args[0])
    if not errors[-1]:
        return {"outcome": "done"}
    expect(errors[-1])
    orders.cache_clear()
    return {"outcome": "unknown"}


def transfer(request: Json) -> Json:
    def write(producer: Producer) -> None:
        for partition, (account, sign) in enumerate([(request["from"], -1), (request["to"], 1)]):
            leg = {"id": request["id"], "account": account, "amount": sign * request["amount"]}
            producer.produce("kafkaledger", json.dumps(leg), partition=partition)

    return {"outcome": bank.run(write)}


def records(consumer: Consumer) -> list[Message]:
    taken = consumer.consume(100, 0.5)
    for record in taken:
        # The consumer recovers by itself from an error that is not fatal.
        if record.error():
            note(record.error())
            assert not record.error().fatal(), record.error()
    return [record for record in taken if not record.error()]


def work(group: str) -> None:
    transactions = Transactions(group)

    def issue(consumer: Consumer, placed: list[Message]) -> str:
        def write(producer: Producer) -> None:
            for record in placed:
                producer.produce(f"kafka{OUTPUTS[group]}", record.value())
            after = [TopicPartition("kafkaorder", 0, placed[-1].offset() + 1, leader_epoch=placed[-1].leader_epoch())]
            retrying(lambda: producer.send_offsets_to_transaction(after, member))

        member = consumer.consumer_group_metadata()
        return transactions.run(write)

    # After a transaction that is not done, a new consumer begins at the committed offset.
    while True:
        transactions.start()
        member_id = {"group.id": f"kafka{group}", "group.instance.id": SETTINGS["instance"]}
        with closing(Consumer(READER | member_id)) as consumer:
            consumer.subscribe(["kafkaorder"])
            while not (placed := records(consumer)) or issue(consumer, placed) == "done":
                pass


def project() -> None:
    model = ReadModel()
    consumer = Consumer(READER | {"group.id": "kafkareport"})
    offset, epoch = model.cursor or (OFFSET_BEGINNING, None)
    consumer.assign([TopicPartition("kafkaorder", 0, offset, leader_epoch=-1 if epoch is None else epoch)])
    while True:
        for record in records(consumer):
            # After lost records, the consumer goes back, and their offsets come again.
            model.rows = [row for row in model.rows if row["offset"] < record.offset()]
            model.rows.append(json.loads(record.value()) | {"offset": record.offset()})
            model.save([record.offset() + 1, record.leader_epoch()])


serve({"order": order, "transfer": transfer}, project, work)
