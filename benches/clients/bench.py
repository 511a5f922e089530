"""Measures the Python client: `bench.py ENDPOINT REDIS_PORT [WORD]`. WORD selects the rows whose names have it.

Each row prints one line of JSON. Its two sides take turns in short rounds, and each reports its median.
Concurrent callers are tasks of asyncio.
"""
import asyncio
import json
import secrets
import sqlite3
import sys
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from itertools import count
from statistics import median
from typing import Any

import redis
import redis.asyncio
from anabranch import AsyncClient, Client, NewEvent, Projection, StateCache, event

ROUNDS = 9
ROUND = 0.15
AT_ONCE = 64
REPLAYED = 20_000
CONSUMED = 1000
# Its JSON has 256 bytes.
DATA = {"item": "tea", "count": 3, "note": "x" * 222}
INCREMENT = [{"field": "total", "do": "increment", "by": 1}]

Round = Callable[[], float]
# Unit, our round, and the round of the baseline.
Row = tuple[str, Round, Round]

endpoint, redis_port, word = [*sys.argv[1:], ""][:3]
client = Client([endpoint])
async_client = AsyncClient([endpoint])
peer: Any = redis.Redis("127.0.0.1", int(redis_port))
async_peer: Any = redis.asyncio.Redis(host="127.0.0.1", port=int(redis_port))
loop = asyncio.new_event_loop()
plain, counted = (name + secrets.token_hex(4) for name in ("plain", "counted"))


def added(stream: str) -> NewEvent:
    return event(stream, "Added", DATA)


def append(nth: int = 0, to: Any = client) -> Any:
    return to.append([added(f"{plain}-{nth}")])


def operate(nth: int = 0, to: Any = client) -> Any:
    return to.operate(f"{counted}-{nth}", INCREMENT)


def xadd(key: str, to: Any = peer) -> Any:
    return to.xadd(key, {"type": "Added", "data": json.dumps(DATA, separators=(",", ":"))})


def times_of(call: Callable[[], object]) -> list[float]:
    times = []
    end = time.perf_counter() + ROUND
    while (start := time.perf_counter()) < end:
        call()
        times.append(time.perf_counter() - start)
    return times


def duration(call: Callable[[], object]) -> Round:
    """Returns a round that gives the median time of a call, in milliseconds."""
    return lambda: 1000 * median(times_of(call))


def rate(call: Callable[[], object], units: int = 1) -> Round:
    """Returns a round that gives the units per second. A call does `units` of them."""

    def measure() -> float:
        times = times_of(call)
        return units * len(times) / sum(times)

    return measure


def concurrent_rate(call: Callable[[int], Awaitable[object]]) -> Round:
    async def measure() -> float:
        start = time.perf_counter()
        calls = count()

        async def caller(nth: int) -> None:
            while time.perf_counter() < start + ROUND:
                await call(nth)
                next(calls)

        await asyncio.gather(*map(caller, range(AT_ONCE)))
        return next(calls) / (time.perf_counter() - start)

    return lambda: loop.run_until_complete(measure())


def filled(stream: str, events: int) -> str:
    """Writes the same events to a stream of each store, and returns its name."""
    for left in range(events, 0, -1000):
        batch = range(min(left, 1000))
        client.append([added(stream) for _ in batch])
        pipeline = peer.pipeline()
        for _ in batch:
            xadd(stream, pipeline)
        pipeline.execute()
    return stream


ROWS: dict[str, Callable[[], AbstractContextManager[Row]]] = {}


def row(prepare: Callable[[], Iterator[Row]]) -> None:
    ROWS[prepare.__name__.replace("_", "-")] = contextmanager(prepare)


@row
def operation() -> Iterator[Row]:
    yield "ms", duration(operate), duration(append)


@row
def operation_and_read() -> Iterator[Row]:
    client.operate(f"{counted}-resting", INCREMENT)
    # A session without the append lets the node answer at once.
    resting = client.with_session(client.session_token())
    ours = duration(lambda: (operate(), client.aggregate(f"{counted}-0")))
    yield "ms", ours, duration(lambda: (append(), resting.aggregate(f"{counted}-resting")))


@row
def cached_update() -> Iterator[Row]:
    cache: StateCache[int] = StateCache(int, lambda events, _: events + 1)
    stream = f"{plain}-cached"
    yield "ms", duration(lambda: client.update(stream, lambda _: [added(stream)], cache=cache)), duration(append)


@row
def concurrent_appends() -> Iterator[Row]:
    ours = concurrent_rate(lambda nth: append(nth, async_client))
    yield "per s", ours, concurrent_rate(lambda nth: xadd(f"{plain}-{nth}", async_peer))


@row
def concurrent_operations() -> Iterator[Row]:
    ours = concurrent_rate(lambda nth: operate(nth, async_client))
    yield "per s", ours, concurrent_rate(lambda nth: append(nth, async_client))


@row
def single_appends() -> Iterator[Row]:
    yield "per s", rate(append), rate(lambda: xadd(f"{plain}-0"))


@row
def read_40() -> Iterator[Row]:
    stream = filled(f"{plain}-short", 40)
    yield "per s", rate(lambda: list(client.read(stream))), rate(lambda: peer.xrange(stream))


@row
def replay() -> Iterator[Row]:
    stream = filled(f"{plain}-long", REPLAYED)

    def ours() -> None:
        for each in client.read(stream):
            each.json()

    def baseline() -> None:
        start = b"-"
        while entries := peer.xrange(stream, start, count=1000):
            for _, fields in entries:
                json.loads(fields[b"data"])
            start = b"(" + entries[-1][0]

    yield "per s", rate(ours, REPLAYED), rate(baseline, REPLAYED)


@row
def group() -> Iterator[Row]:
    def consume() -> float:
        """Gives the events per second that a new group hands to its handlers, until all are settled."""
        category = "job" + secrets.token_hex(4)
        client.create_group(category, category=category, from_end=True)
        client.append([added(f"{category}-{nth}") for nth in range(CONSUMED)])
        stop = threading.Event()
        handled = count(1)

        def handle(_: object) -> None:
            if next(handled) == CONSUMED:
                stop.set()

        start = time.perf_counter()
        client.consume(category, handle, stop, at_once=AT_ONCE)
        return CONSUMED / (time.perf_counter() - start)

    yield "per s", consume, rate(append)


@row
def projection_wait() -> Iterator[Row]:
    category = "projected" + secrets.token_hex(4)
    with tempfile.TemporaryDirectory() as folder:

        def connect() -> sqlite3.Connection:
            connection = sqlite3.connect(f"{folder}/tables.db")
            connection.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL")
            return connection

        def append_and_wait() -> None:
            client.append([added(f"{category}-1")])
            projection.wait(client.session_token())

        projection = Projection(
            client, category, category=category, connect=connect,
            reset=lambda db: db.execute("CREATE TABLE items (item TEXT)"),
            apply=lambda db, each: db.execute("INSERT INTO items VALUES (?)", [each.json()["item"]]),
        )
        stop = threading.Event()
        running = threading.Thread(target=projection.run, args=[stop], daemon=True)
        running.start()
        yield "ms", duration(append_and_wait), duration(append)
        stop.set()
        running.join()


def main() -> None:
    client.define({"category": counted, "version": 1, "fields": {"total": "pn-counter"}})
    for name in (each for each in ROWS if word in each):
        with ROWS[name]() as (unit, *sides):
            # The first round opens connections and fills caches.
            _, *rounds = [[side() for side in sides] for _ in range(ROUNDS + 1)]
        ours, baseline = (float(f"{median(values):.4g}") for values in zip(*rounds, strict=True))
        print(json.dumps({"row": name, "ours": ours, "baseline": baseline, "unit": unit}), flush=True)
    loop.run_until_complete(async_peer.aclose())


main()
