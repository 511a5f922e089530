"""Typed events, cached states, groups, timers and projections, with TLS and a password: `applications.py POSTGRES US EU...`."""
import asyncio
import sqlite3
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from pathlib import Path
from uuid import UUID

import psycopg
from anabranch import (
    AsyncClient, Behind, Client, EventQuery, Login, NewEvent, Projection, Refused, RetryAfter, StateCache, TimerRefused,
    Tls, cancel_timer, cancel_timers, event, schedule,
)
from anabranch.testing import DevStore
from pydantic import BaseModel, Field

postgres, us, *endpoints = sys.argv[1:]
# The region asks for a certificate, but the password names the user.
tls = Tls(*(Path(name).read_bytes() for name in ["ca.pem", "app.pem", "app-key.pem"]))
options = {"tls": tls, "login": Login.password("app", "correct horse"), "timeout": 60}
client = Client(endpoints, **options)


@contextmanager
def raises(kind, words):
    try:
        yield
    except kind as error:
        assert words in str(error), error
    else:
        raise AssertionError(f"no {kind.__name__} about {words}")


class Area(Enum):
    STALLS = "stalls"


@dataclass
class Seat:
    area: Area
    day: date


@dataclass
class Sold:
    price: Decimal
    at: datetime
    buyer: UUID
    seats: list[Seat]
    share: float = 0.1
    tax: Decimal = Decimal("0.1")
    notes: dict = field(default_factory=dict)


class Refunded(BaseModel):
    amount: Decimal
    by: UUID = Field(alias="refundedBy")


def check_typed_events():
    price = Decimal("12345678901234567890.10")
    sold = Sold(price, datetime(2030, 1, 2, 3, 4, 5, 6, timezone.utc), UUID(int=7), [Seat(Area.STALLS, date(2030, 1, 2))])
    sold.notes = {"share": 0.1, "fee": Decimal("1.10"), "text": '"1.5'}
    refunded = Refunded(amount=price, refundedBy=UUID(int=8))
    client.append([event("typed-1", sold), event("typed-1", refunded), event("typed-1", "Other", 1), event("typed-1", "Sold", {})])
    *fitting, misfit = client.read("typed-1")
    assert [each.decode(Sold | Refunded) for each in fitting] == [sold, refunded, None]
    assert fitting[0].payload.startswith(b'{"price":12345678901234567890.10,"at":"2030-01-02T03:04:05.000006+00:00",')
    assert fitting[0].json(exact=True)["price"] == price
    for kind, words, call in [
        (ValueError, "Sold at revision 3 of typed-1", lambda: misfit.decode(Sold)),
        (TypeError, "not a dataclass", lambda: misfit.decode(dict)),
        (TypeError, "needs a type and its data", lambda: event("typed-1", "Sold")),
        (TypeError, "needs a type and its data", lambda: event("typed-1", Sold)),
        (ValueError, "no number NaN", lambda: event("typed-1", "Sold", Decimal("NaN"))),
        (ValueError, "7 days", lambda: RetryAfter(8 * 86_400)),
        (TypeError, "types must be a list of strings", lambda: Projection(client, "p", connect=list, reset=id, apply=id, types=[Sold])),
        (TypeError, "not a connection", lambda: Projection(client, "p", connect=sqlite3.connect(":memory:"), reset=id, apply=id)),
        (TypeError, "id must be a UUID", lambda: client.append([event("typed-1", "Sold", {}, id="7")])),
        (TypeError, "metadata must map", lambda: client.append([event("typed-1", "Sold", {}, metadata={"n": 1})])),
    ]:
        with raises(kind, words):
            call()


def check_cached_states():
    folded = []

    def evolve(revisions, each):
        folded.append(each)
        revisions.append(each.revision)
        return revisions

    cache = StateCache(list, evolve, capacity=1)

    def check(stream, revisions, reads):
        def decide(state):
            assert (state, len(folded)) == (list(revisions), reads), (state, len(folded))
            return [event(stream, "Sold", {})]

        folded.clear()
        client.update(stream, decide, cache=cache)

    client.append([event("state-1", "Sold", {})] * 100)
    check("state-1", range(100), 100)
    with raises(ZeroDivisionError, ""):
        client.update("state-1", lambda state: 1 / 0, cache=cache)
    client.append([event("state-1", "Sold", {})])
    check("state-1", range(102), 1)
    client.truncate("state-1", 90)
    check("state-1", range(90, 103), 13)
    client.delete("state-1")
    check("state-1", [104], 1)
    check("state-2", [], 0)
    check("state-2", [0], 1)
    check("state-1", [104, 105], 2)
    with closing(Client([us], timeout=60)) as other:
        other.append([event("state-4", "Sold", {})], regions=2, regions_within=60)
        check("state-4", [0, 1, 2], 3)
        other.truncate("state-4", 1)
        other.append([event("sync-1", "Synced", {})], regions=2, regions_within=60)
        check("state-4", [0, 2, 3], 3)
    with raises(TypeError, "not a query"):
        client.update(EventQuery(), list, cache=cache)

    cache = StateCache(list, evolve)

    def sell(sold):
        if len(sold) < 30:
            yield event("state-3", "Sold", len(sold))

    async def sell_all():
        async with AsyncClient(endpoints, **options) as seller:
            while await seller.update("state-3", sell, cache=cache):
                pass

    with ThreadPoolExecutor() as threads:
        list(threads.map(lambda _: asyncio.run(sell_all()), range(3)))
    assert [each.json() for each in client.read("state-3")] == list(range(30))


def check_starts_and_delays():
    client.append([event("late-1", "Old", {})])
    batches = client.follow(category="late", from_end=True)
    first = next(batches)
    client.create_group("late-end", category="late", types=["New"], from_end=True)
    client.append([event("late-1", "Other", {}), event("late-1", "New", {})])
    client.create_group("late-cursor", category="late", cursor=first.cursor)
    resumed = client.follow(category="late", from_end=True, cursor=first.cursor)
    assert [next(each.events for each in source if each.events)[0].type for source in (batches, resumed)] == ["Other"] * 2
    for group, wanted, delay in [("late-end", "New", 1.5), ("late-cursor", "Other", 0)]:
        stop = threading.Event()
        seen = []

        def handle(delivery, seen=seen, stop=stop, delay=delay):
            seen.append((delivery.event.type, time.time()))
            if delivery.attempt == 1:
                raise RetryAfter(delay)
            stop.set()

        client.consume(group, handle, stop)
        assert [each for each, _ in seen] == [wanted] * 2 and seen[1][1] - seen[0][1] >= delay - 0.001, seen


def check_projection(name, connect):
    def reset(db):
        db.execute("DROP TABLE IF EXISTS seen")
        db.execute("CREATE TABLE seen (revision INTEGER)")

    def apply(db, each):
        db.execute(f"INSERT INTO seen VALUES ({each.revision})")

    def projection(apply=apply):
        return Projection(client, name, connect=connect, reset=reset, apply=apply, category=name, types=["Sold"])

    def has(count):
        projection().wait(client.session_token(), 60)
        with closing(connect()) as db:
            assert sorted(each for (each,) in db.execute("SELECT * FROM seen")) == list(range(count))

    @contextmanager
    def two_copies():
        stop = threading.Event()
        with ThreadPoolExecutor() as threads:
            copies = [threads.submit(projection().run, stop) for _ in range(2)]
            try:
                yield
            finally:
                stop.set()
                for each in copies:
                    each.result()

    with two_copies():
        for count in range(1, 20):
            client.append([event(f"{name}-1", "Sold", {}), event(f"{name}-2", "Other", {})])
            has(count)
        projection().rebuild()
        has(19)
    client.append([event(f"{name}-1", "Sold", {})] * 1000)
    client.append([event(f"{name}-1", "Sold", {})] * 2)
    with raises(Behind, name):
        projection().wait(client.session_token(), 0.2)
    with raises(ZeroDivisionError, ""):
        projection(lambda db, each: (apply(db, each), 1 / (each.revision - 22))).run()
    with raises(TypeError, "plain functions"):
        projection(lambda db, each: asyncio.sleep(0)).run()
    with two_copies():
        has(1021)
    client.append([NewEvent(f"{name}-1", "Sold")])
    with raises(RuntimeError, "rebuild"):
        projection(lambda db, each: db.connection.commit()).run()


def check_timers():
    rang = event("alarm-1", "Rang", 7, tags=["loud"])
    year_2100 = datetime(2100, 1, 1, 1, tzinfo=timezone(timedelta(hours=1)))
    client.append([schedule(rang, "soon", after=0.2), schedule(rang, "far", at=year_2100), schedule(rang, "day", after=timedelta(days=1))])
    fired = next(each for batch in client.follow("alarm-1") for each in batch.events)
    assert (fired.type, fired.json(), fired.tags, fired.metadata["$timer"]) == ("Rang", 7, ["loud"], "soon")
    assert [(each.id, each.due_unix_ms) for each in client.timers()][1:] == [("far", 4102444800000)]
    client.append([cancel_timer("alarm-1", "far")])
    for timer, state in [("soon", "fired"), ("far", "cancelled"), ("other", "unknown")]:
        try:
            client.append([event("alarm-1", "Stopped", {}), cancel_timer("alarm-1", timer)])
        except TimerRefused as refused:
            assert refused.state == state
    assert [each.type for each in client.read("alarm-1")] == ["Rang"]
    assert [each.id for each in client.timers("alarm-1")] == ["day"]
    for kind, words, due in [(TypeError, "either", {}), (ValueError, "time zone", {"at": datetime(2100, 1, 1)}), (ValueError, "from 0", {"after": -1})]:
        with raises(kind, words):
            schedule(rang, "slip", **due)


def check_cancellations() -> None:
    def later(timer: str, stream: str = "alarm-2") -> NewEvent:
        return schedule(event(stream, "Rang", {}), timer, after=3600)

    cache = StateCache(int, lambda count, _: count + 1)

    def check(decided: list[NewEvent], waiting: list[str]) -> None:
        client.update("alarm-2", lambda count: [event("alarm-2", "Set", count), *decided], cache=cache)
        assert [each.id for each in client.timers("alarm-2")] == waiting

    check([later("a"), later("b"), later("c"), later("a", "alarm-22")], ["a", "b", "c"])
    for timer in ["a", "a", "unknown"]:
        check([cancel_timer("alarm-2", timer, if_waiting=True)], ["b", "c"])
    check([later("d"), cancel_timers("alarm-2")], ["d"])
    # The second append has nothing to write.
    for _ in range(2):
        client.update("alarm-2", lambda _: [cancel_timers("alarm-2")], cache=cache)
    check([], [])
    assert [each.json() for each in client.read("alarm-2")] == list(range(6))
    assert [each.id for each in client.timers("alarm-22")] == ["a"]
    with raises(ValueError, "cancel_timers"):
        cancel_timer("alarm-2", "*", if_waiting=True)


def check_dev_store() -> None:
    with DevStore(master_key=True, login=True) as store:
        admin = store.client(timeout=60)
        admin.homes().declare("trial", "eu")
        timers = [("trial-1", 14), ("trial-1", 7), ("trial-1", 30), ("trial-2", 1)]
        admin.append([schedule(event(stream, "Due", days), f"in-{days}", after=timedelta(days)) for stream, days in timers])
        store.fire_timers(timedelta(days=14), stream="trial-1")
        assert [each.json() for each in admin.read(category="trial")] == [7, 14]
        store.fire_timers(86_400)
        assert [each.id for each in admin.timers()] == ["in-30"]

        ada = store.client(login=store.add_user("ada", "read,append user", "read trial"), timeout=60)
        ada.append([event("user-1", "Named", "Ada", subject="ada")])
        with raises(Refused, "append"):
            ada.append([event("trial-1", "Extended", {})])
        admin.forget("ada")
        assert [each.is_forgotten for each in ada.with_session(admin.session_token()).read("user-1")] == [True]


check_timers()
check_cancellations()
check_dev_store()
check_typed_events()
check_cached_states()
check_starts_and_delays()
check_projection("sqlite", lambda: sqlite3.connect("applications.db", timeout=60))
check_projection("autocommit", lambda: sqlite3.connect("applications.db", timeout=60, isolation_level=None))
check_projection("postgres", lambda: psycopg.connect(host=postgres, user="postgres"))
client.close()
