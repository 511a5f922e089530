"""The shop and the bank on the Python client."""

import sqlite3
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from anabranch import (
    Client, Conflict, Delivery, Dot, Event, GroupRefused, Login, NewEvent, Projection, StateCache, Tls, Unavailable,
    Unknown, WriteLost, event, schedule,
)
from service import OUTPUTS, SETTINGS, Json, ReadModel, booked, crash, note, sale, serve


@dataclass
class Placed:
    id: str
    amount: int


def connect() -> Client:
    nodes = {each["name"]: [f"https://127.0.0.1:{each['api']}"] for each in SETTINGS["regions"]}
    own = SETTINGS["regions"][0]["name"]
    tls = Tls(ca=Path(SETTINGS["ca"]).read_bytes())
    login = Login.password(SETTINGS["user"], SETTINGS["password"])
    return Client(nodes.pop(own), region=own, fallback_regions=nodes, tls=tls, login=login)


client = connect()
# Visitors have a session of their own, which holds no order.
visitor = connect()
ledgers: StateCache[list[Event]] = StateCache(list, lambda history, each: [*history, each])


def handle(error: Exception) -> None:
    note(error)
    if isinstance(error, WriteLost):
        with suppress(Unavailable):
            client.give_up()


def answering(call: Callable[[Json], str | None]) -> Callable[[Json], Json]:
    def answer(request: Json) -> Json:
        try:
            return {"outcome": "done", "region": call(request)}
        except (Unavailable, Conflict, WriteLost, Unknown) as error:
            handle(error)
            return {"outcome": "unknown" if isinstance(error, Unknown) else "refused"}

    return answer


def order(request: Json) -> str:
    return client.append([event(f"pythonorder-{request['id']}", Placed(**sale(request)))]).region


def transfer(request: Json) -> None:
    def decide(history: list[Event]) -> list[NewEvent]:
        # A recovered transfer was decided on other balances, so it does not count.
        ledger = [each.json() for each in history if "recovered-from" not in each.metadata]
        notice = schedule(event("pythonledgernotice-1", "Noticed", sale(request)), request["id"], after=request["amount"])
        return [event("pythonledger-1", "Transferred", booked(request, ledger)), notice]

    client.update("pythonledger-1", decide, expect_elsewhere=True, cache=ledgers if request["amount"] % 2 else None)


def browse(_: Json) -> None:
    assert list(visitor.read("product-1"))


def work(group: str) -> None:
    def issue(delivery: Delivery) -> None:
        placed = delivery.event.json()
        try:
            client.append([event(f"python{OUTPUTS[group]}-{placed['id']}", "Issued", placed)], done=delivery)
        except (Unavailable, GroupRefused, WriteLost, Unknown) as error:
            handle(error)
            raise
        except Exception as error:
            crash(error)

    while True:
        try:
            client.create_group(f"python{group}", category="pythonorder", types=["Placed"])
            client.consume(f"python{group}", issue, threading.Event())
        except (Unavailable, WriteLost, Unknown) as error:
            handle(error)
            time.sleep(0.5)


def project() -> None:
    model = ReadModel()

    def cursor() -> bytes | None:
        return model.cursor and bytes.fromhex(model.cursor)

    def dot(row: Json) -> Dot:
        region, incarnation, shard, seq = row["dot"]
        return Dot(region, bytes.fromhex(incarnation), shard, seq)

    while True:
        try:
            for batch in client.follow(category="pythonorder", cursor=cursor()):
                for each in batch.events:
                    place = [each.dot.region, each.dot.incarnation.hex(), each.dot.shard, each.dot.seq]
                    model.rows.append(each.json() | {"dot": place})
                model.save(batch.cursor.hex())
        except WriteLost as error:
            note(error)
            with suppress(Unavailable):
                rest = client.give_up(cursor())
                model.rows = [row for row in model.rows if not any(dot(row) in lost for lost in rest.lost)]
                model.save(rest.cursor and rest.cursor.hex())


def keep_table() -> None:
    def reset(db: sqlite3.Cursor) -> None:
        db.execute("CREATE TABLE IF NOT EXISTS orders (id TEXT, amount INTEGER)")
        db.execute("DELETE FROM orders")

    def apply(db: sqlite3.Cursor, each: Event) -> None:
        placed = each.decode(Placed)
        db.execute("INSERT INTO orders VALUES (?, ?)", [placed.id, placed.amount])

    file = Path(SETTINGS["model"]).with_suffix(".db")
    orders = Projection(client, "orders", connect=lambda: sqlite3.connect(file), reset=reset, apply=apply, category="pythonorder")
    while True:
        try:
            orders.run()
        except WriteLost as error:
            note(error)
            orders.rebuild()


threading.Thread(target=keep_table, name="table", daemon=True).start()
serve({call.__name__: answering(call) for call in (order, transfer, browse)}, project, work)
