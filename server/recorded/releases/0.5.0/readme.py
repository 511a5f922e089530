from anabranch import Client, Conflict, event

client = Client(["http://127.0.0.1:7101"])  # one or more nodes of one region
try:
    client.append([event("order-1", "Placed", {"total": 30})], expect={"order-1": "no_stream"})
except Conflict as conflict:
    print("placed already:", conflict.actual)

history = list(client.read("order-1"))
client.append([event("order-1", "Paid", {"amount": 30})], expect={"order-1": history[-1].revision})
def ship(history):
    return [] if any(each.type == "Shipped" for each in history) else [event("order-1", "Shipped", {})]

client.update("order-1", ship)
from anabranch import Condition, EventQuery, QueryItem

course = EventQuery([QueryItem(types=["Enrolled"], tags=["course:7"])], category="student")
enrolled, after = client.read_with_cursor(course)
if len(enrolled) < 30:
    client.append([event("student-1", "Enrolled", {}, tags=["course:7"])], condition=Condition(course, after))
print([each.tags for each in client.read(course)])
cursor = None  # or the cursor that you have saved
for batch in client.follow(category="order", cursor=cursor):
    for each in batch.events:
        print(each.stream, each.type, each.json() if each.payload else "")  # the marker of a deletion has none
    cursor = batch.cursor
    if batch.caught_up:
        break  # without this, the loop waits for new events
client.save("report", cursor)
cursor = client.savepoint("report")
import threading

stop = threading.Event()

def bill(delivery):
    if delivery.event.type == "Paid":
        client.append([event("invoice-1", "Issued", delivery.event.json())], done=delivery)
        stop.set()  # without this, `consume` waits for new events

client.create_group("billing", category="order")
client.consume("billing", bill, stop)
ticket = client.prepare_transaction("counter", [event("total-1", "Counted", {"orders": 1})])
client.commit(ticket)  # after you have stored the ticket in your checkpoint
# After a crash: commit your stored tickets, then abort the rest. Without the slash, "counter-2" would match too.
for each in client.in_doubt("counter/"):
    client.abort(each.ticket)
token = client.session_token()
print(len(list(client.with_session(token).read("order-1"))), "events")
shop = Client(["http://127.0.0.1:7101"], region="eu", fallback_regions={"us": ["http://127.0.0.1:7201"]})
print("answered by", shop.append([event("visit-1", "Seen", {})]).region)
for batch in shop.follow(category="visit", with_health=True):
    if batch.cut_off_from or batch.problem:
        print("events may be late:", batch.cut_off_from, batch.problem)
    if batch.caught_up:
        break
shop.close()
handled = list(client.read(category="order"))  # the events in your read model
given_up = client.give_up(cursor)
print("to undo:", [each.id for each in handled if any(each.dot in lost for lost in given_up.lost)])
cursor = given_up.cursor
conflicts = client.conflicts()
conflicts.set_policy("page", "resolver")
for found in conflicts.list(category="page", open_only=True):  # `feed` also waits for new ones
    conflicts.resolve(found.stream, found.events.last, found.token)

client.homes().declare("username", "eu")
print("not confirmed by", client.homes().await_all("username", 1))
client.delete("visit-1")  # `tombstone` also refuses later appends
client.set_retention(category="sensor", max_events=100, max_age=86_400)
client.set_retention(category="basket", max_idle=30 * 86_400)
client.define({"category": "shelf", "version": 1, "fields": {"books": "pn-counter"}})
client.operate("shelf-1", [{"field": "books", "do": "increment", "by": 5}])
print(client.aggregate("shelf-1").value["books"], "books")
for shelf in client.query("shelf", [("books", "GREATER", 3)]):
    print(shelf.stream)
client.close()
from pathlib import Path
from anabranch import Client, Tls

tls = Tls(ca=Path("ca.pem").read_bytes(), cert=Path("app.pem").read_bytes(), key=Path("app-key.pem").read_bytes())
secure = Client(["https://localhost:7101"], tls=tls)
print([each.type for each in secure.read("order-1")])
secure.close()
import asyncio
from anabranch import AsyncClient

async def main():
    async with AsyncClient(["http://127.0.0.1:7101"]) as client:
        await client.append([event("order-2", "Placed", {"total": 12})])
        print([each.type async for each in client.read("order-2")])

asyncio.run(main())
from anabranch.testing import DevStore

with DevStore() as store:  # in a pytest fixture, yield the store here
    assert store.client().update("order-1", ship).revisions == {"order-1": 0}
