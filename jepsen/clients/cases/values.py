"""Reads exact aggregates, and saves the cursor of a subscription for check.py: `values.py ENDPOINT`."""
import sys
from decimal import Decimal

from anabranch import Client, NewEvent

client = Client([sys.argv[1]])
fields = {"sum": "pn-counter", "note": "lww-register"}
client.define({"category": "till", "version": 1, "fields": fields, "on": {"Paid": ["sum += $.n", "note = $.note"]}})
paid = NewEvent("till-1", "Paid", rb'{"n":-1234567890123456.01,"note":"\"1.5"}')
client.append([NewEvent("wage-1", "Paid"), paid, paid])
for each in [client.aggregate("till-1"), next(client.watch("till-1")), next(client.query("till"))]:
    assert each.exact == {"sum": Decimal("-2469135780246912.02"), "note": '"1.5'}, each.exact
    assert each.value["sum"] == -2469135780246912.0
assert len(list(client.query("till", [("sum", "EQUAL", each.exact["sum"])]))) == 1
client.save("tills", next(batch for batch in client.follow(category="till") if batch.caught_up).cursor)
client.close()
