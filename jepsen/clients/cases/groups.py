"""Consumes a group with the Python client: `groups.py ENDPOINT`. groups.mjs does the same, and check.py compares."""
import sys
import threading

from anabranch import Client, GroupRefused, Park, event

client = Client(sys.argv[1:])
client.append([event("job-1", type, {}) for type in ["Slow", "Fails", "Bad", "Output", "Late"]])
client.create_group("jobs", category="job", regional=True, timeout=600, attempts=2)
stop = threading.Event()
reported = threading.Event()
# The first node is not there. The calls to the second one are watched.
member = Client(["http://127.0.0.1:1", *sys.argv[1:]])
groups = member._calls.regions.own.all[1].groups


def watch(request, timeout, fetch=groups.Fetch):
    answer = fetch(request, timeout=timeout)
    if request.held and request.credits == 0:
        reported.set()
    if any(each.event.type == "Late" for each in answer.deliveries):
        stop.set()
    return answer


def print_refusal(call):
    try:
        call()
    except GroupRefused as error:
        print(error.why)


def handle(delivery):
    print(delivery.event.type, delivery.attempt)
    match delivery.event.type:
        case "Slow":
            reported.wait()
        case "Fails":
            raise ValueError("no luck")
        case "Bad":
            raise Park("no use")
        case "Output":
            for _ in range(2):
                print_refusal(lambda: client.append([event("result-1", "Made", {})], done=delivery))
        case "Late":
            stop.set()


groups.Fetch = watch
member.consume("jobs", handle, stop)
print("left")
stop.clear()
print_refusal(lambda: client.create_group("jobs"))
print_refusal(lambda: client.consume("missing", handle, stop))
client.consume("jobs", handle, stop)
for each in client.read("result-1"):
    print(each.type)
