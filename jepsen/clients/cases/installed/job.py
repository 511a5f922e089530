"""Appends, is refused, and reads back with the installed package. Arguments: an endpoint and a new stream."""
import sys

from anabranch import Client, Conflict, event

endpoint, stream = sys.argv[1:]
client = Client([endpoint])
client.append([event(stream, "Placed", {"total": 30})], expect={stream: "no_stream"})
client.append([event(stream, "Paid", {"amount": 30})], expect={stream: 0})
try:
    client.append([event(stream, "Paid", {"amount": 30})], expect={stream: 0})
except Conflict as conflict:
    assert conflict.actual == {stream: 1}, conflict
read = [(each.revision, each.type, each.json()) for each in client.read(stream)]
assert read == [(0, "Placed", {"total": 30}), (1, "Paid", {"amount": 30})], read
client.close()
