from anabranch import Client, Conflict, event

client = Client(["http://127.0.0.1:7101"])  # one or more nodes of one region
try:
    client.append([event("order-1", "Placed", {"total": 30})], expect={"order-1": "no_stream"})
except Conflict as conflict:
    print("placed already:", conflict.actual)

history = list(client.read("order-1"))
client.append([event("order-1", "Paid", {"amount": 30})], expect={"order-1": history[-1].revision})
cursor = None  # or the cursor that you have saved
for batch in client.follow(category="order", cursor=cursor):
    for each in batch.events:
        print(each.stream, each.type, each.json())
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
for each in client.in_doubt("counter"):  # after a crash: commit your stored tickets, then abort the rest
    client.abort(each.ticket)
token = client.session_token()  # for example, keep it in a cookie
print(len(list(client.with_session(token).read("order-1"))), "events")
client.define({"category": "shelf", "version": 1, "fields": {"books": "pn-counter"}})
client.append([client.prepare("shelf-1", [{"field": "books", "do": "increment", "by": 5}])])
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
