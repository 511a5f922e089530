"""Reads exact aggregates, and saves the cursor of a subscription for check.py: `values.py ENDPOINT`."""
import sys
from decimal import Decimal

from anabranch import Client, NewEvent, event

client = Client([sys.argv[1]])
fields = {"sum": "pn-counter", "note": "lww-register"}
client.define({"category": "till", "version": 1, "fields": fields, "on": {"Paid": ["sum += $.n", "note = $.note"]}})
paid = NewEvent("till-1", "Paid", rb'{"n":-1234567890123456.01,"note":"\"1.5"}')
client.append([NewEvent("wage-1", "Paid"), paid, paid])
for each in [client.aggregate("till-1"), next(client.watch("till-1")), next(client.query("till"))]:
    assert each.exact == {"sum": Decimal("-2469135780246912.02"), "note": '"1.5'}, each.exact
    assert each.value == each.exact, each.value
assert len(list(client.query("till", [("sum", "EQUAL", each.exact["sum"])]))) == 1

ID, AMOUNT = 1234567890123456789, Decimal("1.234567890123456789")
order = {"id": ID, "amount": AMOUNT, "price": 4.99}
client.append([event("sale-1", "Placed", order)])
client.append([event("sale-1", "Copied", next(client.read("sale-1")).json())])
assert [each.payload for each in client.read("sale-1")] == 2 * [b'{"id":%d,"amount":%b,"price":4.99}' % (ID, str(AMOUNT).encode())]
client.define({"category": "slip", "version": 1, "fields": dict.fromkeys(order, "lww-register")})
client.operate("slip-1", [{"field": field, "do": "set", "value": value} for field, value in order.items()])
assert [each.value for each in client.query("slip", [("id", "EQUAL", ID), ("amount", "EQUAL", AMOUNT)])] == [order]
assert [each.value for each in client.changes("slip", wait=30).aggregates] == [order]

fields, on = {"balance": "ordered from 0", "sum": "pn-counter"}, {"Paid": ["balance += $.n", "sum += $.m"]}
client.define({"category": "purse", "version": 1, "fields": fields, "on": on, "bad_events": "skip"})
for stream, data in [("purse-1", {"n": "50.00", "m": 1}), ("purse-2", {"n": 1}), ("purse-3", {})]:
    client.append([event(stream, "Paid", data), event(stream, "Paid", {"n": 1, "m": 1})])
    assert client.aggregate(stream).bad_events == 1, stream

client.save("tills", next(batch for batch in client.follow(category="till") if batch.caught_up).cursor)
client.close()
