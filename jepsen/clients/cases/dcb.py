"""Tags, queries and conditions in two regions: `dcb.py EU US CLOSED_PORT`, each an endpoint."""
import asyncio
import sys
from unittest import TestCase

from anabranch import (
    AsyncClient, Client, Condition, ConditionFailed, EventQuery, Invalid, NewEvent, QueryItem, Unavailable, Unknown,
    event,
)

PATIENT = {"timeout": 60, "attempt_timeout": 30, "region_patience": 60}
raises = TestCase().assertRaisesRegex
regions = {"eu": [sys.argv[1]], "us": [sys.argv[2]]}
away = Client([sys.argv[3]], region="away", fallback_regions=regions, **PATIENT)
eu, us = away.in_region("eu"), away.in_region("us")


def tagged(tag, category="lesson"):
    return EventQuery([QueryItem(tags=[tag])], category=category)


def types(events):
    return "".join(each.type for each in events)


nothing, start = eu.read_with_cursor(tagged("x"))
assert nothing == [] and start
eu.append([
    event("lesson-1", "A", {}, tags=["y", "x"], metadata={"$tag:z": "no tag"}), NewEvent("lesson-2", "B", tags=["y"]),
    NewEvent("lesson-2", "C", tags=["x"]), NewEvent("room-1", "D", tags=["x", "größe"]),
])
either = [QueryItem(tags=["x", "y"]), QueryItem(types=["B", "D"], tags=["x"])]
assert [each.tags for each in us.read(EventQuery(either))] == [["x", "y"], ["größe", "x"]]
assert types(us.read(EventQuery(either, stream="room-1"))) == "D"
assert types(us.read(tagged("x"), backwards=True)) == "CA"
assert types(us.read(tagged("x"), types=["C"])) == "C"
first, middle = eu.read_with_cursor(tagged("x"), limit=1)
rest, end = us.read_with_cursor(tagged("x"), cursor=middle)
assert (types(first), types(rest)) == ("A", "C")

new = [NewEvent("lesson-3", "E", tags=["x"])]
for after in [None, start, middle]:
    with raises(ConditionFailed, "lesson") as failed:
        eu.append(new, condition=Condition(tagged("x"), after))
assert failed.exception.refusal.condition_failed.type == "C"
with raises(Invalid, "condition.after"):
    eu.append(new, condition=Condition(tagged("y"), end))
last, newest = eu.read_with_cursor(tagged("x"), backwards=True, limit=1)
assert types(last) == "C"
both = EventQuery([QueryItem(tags=["x"]), QueryItem(tags=["y"])], category="lesson")
eu.append([NewEvent("note-1", "N")], condition=Condition(both, newest + eu.read_with_cursor(tagged("y"))[1]))
with raises(Invalid, "home"):
    eu.update(tagged("x"), lambda _: new, strict=True)
# A regional condition stays in its region.
with raises((Unavailable, Unknown), ""):
    away.append(new, condition=Condition(tagged("x"), end), timeout=0.3)
eu.append([NewEvent("lesson-3", "F", tags=["y"])])
eu.append(new, condition=Condition(tagged("x"), end))
assert types(next(batch.events for batch in us.follow(tagged("x"), cursor=end) if batch.events)) == "E"

for slip in [
    lambda: event("lesson-1", "A", {}, tags="x"),
    lambda: QueryItem(tags=[None]),
    lambda: QueryItem(types="A"),
    lambda: EventQuery([{"tags": ["x"]}]),
    lambda: tagged("x", None),
    lambda: Condition(tagged("x"), 7),
    lambda: eu.append(new, condition=tagged("x")),
    lambda: eu.update("lesson-1", lambda _: new, strict=True),
]:
    with raises(TypeError, "must be|is None|needs"):
        slip()

eu.homes().declare("pupil", "us")
assert eu.homes().await_all("pupil", 60) == []
assert away.append([NewEvent("pupil-0", "A")], condition=Condition(tagged("x", "pupil"), strict=True)).region == "eu"


async def race(pupils, seats):
    """Returns the number of pupils who get a seat. All decide before the first one appends."""
    have_read = set()
    all_have_read = asyncio.Event()

    async def enrol(pupil):
        async def decide(history):
            have_read.add(pupil)
            if len(have_read) == pupils:
                all_have_read.set()
            await all_have_read.wait()
            return [NewEvent(f"pupil-{pupil}", "Enrolled", tags=["x"])] if len(history) < seats else []

        async with AsyncClient([sys.argv[1 + pupil % 2]], **PATIENT) as client:
            return await client.update(tagged("x", "pupil"), decide, strict=True)

    return sum(map(bool, await asyncio.gather(*map(enrol, range(pupils)))))


assert asyncio.run(race(6, 2)) == 2
away.close()
