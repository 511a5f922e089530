"""Judges the applications by their answers, their read models, and the events that they can still read."""

import json
import sqlite3
import ssl
from base64 import b64encode
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any
from urllib.request import HTTPSHandler, ProxyHandler, Request as HttpRequest, build_opener

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicPartition
from instance import ACCOUNTS, Instance, Request
from world import PASSWORD, SOON, USER, World

# Category that each consumer group writes one event to, for each order.
OUTPUTS = {"billing": "invoice", "shipping": "parcel"}
PARTITIONS = {"order": 1, "invoice": 1, "parcel": 1, "ledger": 2}
OPENING_BALANCE = 1000
# Banks that schedule a notice with each transfer.
WITH_TIMERS = ("python", "typescript", "go", "java")


@dataclass(frozen=True)
class Loss:
    """A time in which a region's writes may have been lost. All that it had written before is in the other regions."""

    region: str
    began: float
    ended: float
    was_home: bool
    is_recovered: bool

    def may_take(self, kind: str, request: Request) -> bool:
        if request.answered < self.began or request.sent > self.ended:
            return False
        if request.body["do"] == "transfer":
            # Kafka's ledger is in two regions. The other banks do not count a recovered transfer.
            return self.was_home and kind != "kafka"
        is_its_own = request.region == self.region if request.region else self.was_home
        return is_its_own and not self.is_recovered


def read_category(world: World, region: str, category: str) -> Iterator[dict[str, Any]]:
    opener = build_opener(ProxyHandler({}), HTTPSHandler(context=ssl.create_default_context(cafile="ca.pem")))
    login = {"Authorization": "Basic " + b64encode(f"{USER}:{PASSWORD}".encode()).decode()}
    url = f"https://127.0.0.1:{world.http[region]}/v1/categories/{category}?limit=1000"
    page = {"more": True, "cursor": ""}
    while page["more"]:
        after = f"&cursor={page['cursor']}" if page["cursor"] else ""
        page = json.load(opener.open(HttpRequest(url + after, headers=login), timeout=SOON))
        for event in page["events"]:
            yield event["data"] | {"is_recovered": "recovered-from" in event["metadata"]}


def read_topic(world: World, region: str, topic: str, partitions: int) -> Iterator[dict[str, Any]]:
    consumer = Consumer(
        {
            "bootstrap.servers": world.listens_at(region, 1)[3],
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": "ca.pem",
            "sasl.mechanism": "PLAIN",
            "sasl.username": USER,
            "sasl.password": PASSWORD,
            "group.id": "judge",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,
            "log_level": 0,
        }
    )
    consumer.assign([TopicPartition(topic, nth, OFFSET_BEGINNING) for nth in range(partitions)])
    unread = set(range(partitions))
    while unread:
        record = consumer.poll(SOON)
        assert record is not None, f"{region} does not serve {topic}"
        if not record.error():
            yield json.loads(record.value())
        elif record.error().code() == KafkaError._PARTITION_EOF:
            unread.discard(record.partition())
        else:
            raise KafkaException(record.error())
    consumer.close()


def some(complaint: str, ids: Any) -> Iterator[str]:
    if ids := sorted(ids):
        yield f"{len(ids)} {complaint}: {', '.join(map(str, ids[:5]))}"


def each_once(noun: str, wanted: Counter[Any], found: Counter[Any]) -> Iterator[str]:
    yield from some(f"{noun} are missing", wanted - found)
    yield from some(f"{noun} are doubled", (one for one in found - wanted if one in wanted))
    yield from some(f"{noun} have no order", (one for one in found if one not in wanted))


def keeps_its_word(kind: str, requests: list[Request], written: list[str], losses: list[Loss]) -> Iterator[str]:
    """Compares the answers that customers got with the ids that are written."""
    times = Counter(written)
    outcomes = {each.body["id"]: each.outcome for each in requests}
    safe = (each for each in requests if not any(loss.may_take(kind, each) for loss in losses))
    yield from some("requests are written twice", (one for one in times if times[one] > 1))
    yield from some("refused requests are written", (one for one in times if outcomes.get(one, "refused") == "refused"))
    yield from some("done requests are lost", {each.body["id"] for each in safe if each.outcome == "done"} - set(times))


def balances_add_up(ledger: list[dict[str, Any]]) -> Iterator[str]:
    """Checks that each transfer was decided on the balances that the one before it has left."""
    balances = [OPENING_BALANCE] * ACCOUNTS
    for transfer in ledger:
        balances[transfer["from"]] -= transfer["amount"]
        balances[transfer["to"]] += transfer["amount"]
        if transfer["balances"] != balances:
            yield f"transfer {transfer['id']} leaves the balances {transfer['balances']}, not {balances}"
            return


def legs_add_up(ledger: list[dict[str, Any]]) -> Iterator[str]:
    sums: Counter[str] = Counter()
    for leg in ledger:
        sums[leg["id"]] += leg["amount"]
    yield from some("transfers do not add up", (one for one in sums if sums[one] != 0))


def complaints(world: World, region: str, copies: list[Instance], groups: list[str], losses: list[Loss]) -> Iterator[str]:
    """Yields all that is wrong with one application, by the events that `region` serves."""
    kind = copies[0].kind

    def read(name: str) -> list[dict[str, Any]]:
        if kind == "kafka":
            return list(read_topic(world, region, kind + name, PARTITIONS[name]))
        return list(read_category(world, region, kind + name))

    def fold(events: list[dict[str, Any]]) -> Counter[tuple[str, int]]:
        return Counter((each["id"], each["amount"]) for each in events)

    def asked(wish: str) -> list[Request]:
        return [request for copy in copies for request in copy.asked(wish)]

    orders = read("order")
    yield from keeps_its_word(kind, asked("order"), [each["id"] for each in orders], losses)
    for output in map(OUTPUTS.get, groups):
        yield from each_once(f"{output}s", fold(orders), fold(read(output)))
    for copy in copies:
        rows = json.loads(copy.model.read_text())["rows"] if copy.model.exists() else []
        yield from each_once(f"rows of the read model of {copy.name}", fold(orders), fold(rows))
        if kind == "python":
            with closing(sqlite3.connect(copy.model.with_suffix(".db"))) as db:
                table = Counter(db.execute("SELECT id, amount FROM orders"))
            yield from each_once(f"rows of the projection of {copy.name}", fold(orders), table)

    ledger = read("ledger")
    if kind in WITH_TIMERS:
        yield from each_once("notices", fold(ledger), fold(read("ledgernotice")))
    if kind == "kafka":
        yield from legs_add_up(ledger)
        transfers = [leg for leg in ledger if leg["amount"] > 0]
    else:
        transfers = [each for each in ledger if not each["is_recovered"]]
        yield from balances_add_up(transfers)
    yield from keeps_its_word(kind, asked("transfer"), [each["id"] for each in transfers], losses)


def longest_pause(requests: list[Request], began: float, ended: float) -> float:
    """Returns the longest time from a request until it, or a later one, was done. Only requests of that time count."""
    longest = 0.0
    done = ended
    for request in reversed([each for each in requests if each.answered > began and each.sent < ended]):
        if request.outcome == "done":
            done = request.answered
        longest = max(longest, done - max(request.sent, began))
    return longest
