"""Slips, forks and unusual handlers with the Python client: `slips.py ENDPOINT`. None may go wrong silently."""
import asyncio
import copy
import dataclasses
import multiprocessing
import pickle
import socket
import sqlite3
import sys
import threading
import unittest
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock
from uuid import uuid4

from anabranch import AsyncClient, Client, Delivery, Event, Invalid, NewEvent, Projection, event
from anabranch._projection_commits import Commits

endpoints = [sys.argv.pop()]
client: Any = Client(endpoints, timeout=60, attempt_timeout=30)


def consume(group: str, handler: Callable[[Delivery], object], count: int = 1) -> list[int]:
    """Consumes a group of one event, which the first call makes. Returns the attempts."""
    if not list(client.read(f"{group}-1")):
        client.append([event(f"{group}-1", "Placed", {})])
    client.create_group(group, category=group, regional=True, timeout=600)
    attempts: list[int] = []
    stop = threading.Event()

    def counted(delivery: Delivery) -> object:
        attempts.append(delivery.attempt)
        if len(attempts) == count:
            stop.set()
        return handler(delivery)

    client.consume(group, counted, stop)
    return attempts


class Slips(unittest.TestCase):
    def test_forks_copies_and_threads_store_every_append(self) -> None:
        def work(through: Client) -> None:
            for _ in range(5):
                through.append([event("forked-1", "Liked", {})])

        work(client)
        clients = [client, client.with_session(), copy.copy(client)]
        children = [multiprocessing.get_context("fork").Process(target=work, args=[each]) for each in clients]
        for child in children:
            child.start()
        with ThreadPoolExecutor() as threads:
            list(threads.map(work, clients))
        for child in children:
            child.join()
        self.assertEqual([child.exitcode for child in children], [0, 0, 0])
        self.assertEqual(len(list(client.read("forked-1"))), 35)
        for duplicate in [pickle.dumps, copy.deepcopy]:
            self.assertRaisesRegex(TypeError, "make a new Client", duplicate, client)

    def test_an_event_is_settled_after_the_work_that_its_handler_returns(self) -> None:
        ran: list[int] = []

        async def handle(delivery: Delivery) -> None:
            await asyncio.sleep(0)
            ran.append(delivery.attempt)
            if delivery.attempt == 1:
                raise ValueError("no luck")

        consume("awaited", handle)
        self.assertEqual(ran, [1])
        self.assertEqual(consume("awaited", handle), [2])
        with ThreadPoolExecutor() as pool:
            self.assertEqual(consume("pooled", lambda each: pool.submit(asyncio.run, handle(each)), 2), [1, 2])

    def test_a_handler_that_cannot_run_leaves_its_event_to_others(self) -> None:
        def generator(_: Delivery) -> Iterator[None]:
            yield

        async def async_generator(_: Delivery) -> AsyncIterator[None]:
            yield

        async def blocking() -> None:
            consume("lazy", lambda _: asyncio.sleep(0))

        for handler in [generator, async_generator]:
            self.assertRaisesRegex(TypeError, "generator", consume, "lazy", handler)
        self.assertRaisesRegex(TypeError, "to_thread", asyncio.run, blocking())
        self.assertRaisesRegex(TypeError, "handler", client.consume, "lazy", None, threading.Event())
        self.assertEqual(len(consume("lazy", lambda _: None)), 1)

    def test_a_subclass_sees_the_appends_of_other_calls(self) -> None:
        class Counting(Client):
            appends = 0

            def append(self, *args: Any, **options: Any) -> Any:
                self.appends += 1
                return super().append(*args, **options)

        counting = Counting(endpoints, timeout=60, attempt_timeout=30)
        counting.update("counted-1", lambda _: [event("counted-1", "Made", {})])
        counting.delete("counted-1")
        self.assertEqual(counting.appends, 2)

    def test_an_event_that_was_read_is_like_one_that_was_made(self) -> None:
        id = uuid4()
        client.append([event("alike-1", "Made", 7, id=id, tags=["ada"])])

        def unused() -> Any:
            return next(client.read("alike-1"))

        made = Event(*(getattr(unused(), each.name) for each in dataclasses.fields(Event)))
        self.assertEqual((made.id, made.region, made.tags, made.json(), made.outcome), (id, "us", ["ada"], 7, None))
        views: list[Callable[[Any], object]] = [
            lambda each: each, type, repr, copy.copy, copy.deepcopy, dataclasses.asdict, dataclasses.replace,
            lambda each: list(vars(each).items()),
            lambda each: weakref.ref(each)() is each,
            *(lambda each, how=how: vars(pickle.loads(pickle.dumps(each, how))) for how in (0, 2, 5)),
        ]
        for view in views:
            self.assertEqual(view(unused()), view(made))
        match unused():
            case Event("alike-1", "Made", b"7", _, found, "us"):
                self.assertEqual(found, id)
            case other:
                self.fail(other)
        one = unused()
        self.assertIs(one.metadata, one.metadata)
        self.assertRaises(dataclasses.FrozenInstanceError, setattr, unused(), "id", id)
        self.assertEqual((Event.dot, hasattr(Event, "id")), (None, False))

    def test_concurrent_appends_and_operations_are_stored_once_and_stay_in_the_session(self) -> None:
        client.define({"category": "crowd", "version": 1, "fields": {"n": "pn-counter"}})
        own = client.with_session()
        with ThreadPoolExecutor(32) as threads:
            list(threads.map(lambda nth: own.append([event("queue-1", "Came", nth)]), range(200)))
            list(threads.map(lambda _: own.operate("crowd-1", [{"field": "n", "do": "increment", "by": 1}]), range(200)))
        self.assertEqual(own.aggregate("crowd-1").value, {"n": 200})
        self.assertEqual(sorted(each.json() for each in own.read("queue-1")), list(range(200)))
        child = multiprocessing.get_context("fork").Process(target=own.append, args=[[event("queue-1", "Came", 0)]])
        child.start()
        child.join()
        self.assertEqual(child.exitcode, 0)

    def test_a_commit_of_a_projection_ends_the_pause_of_wait(self) -> None:
        projection = Projection(
            client, "woken", category="woken", connect=lambda: sqlite3.connect("woken.db"), reset=id, apply=lambda *_: None
        )
        client.append([event("woken-1", "Made", {})])
        stop = threading.Event()
        running = threading.Thread(target=projection.run, args=[stop])
        wait = Commits.wait

        def without_timer(commits: Commits, seen: int, _: float) -> None:
            if not running.ident:
                running.start()
            wait(commits, seen, 600)

        with mock.patch.object(Commits, "wait", without_timer):
            try:
                projection.wait(client.session_token(), 60)
            finally:
                stop.set()
        running.join()

    def test_slips_are_errors(self) -> None:
        one = [event("slip-1", "Made", {})]
        expectations = [0, "", [], False, "no_stream", *({"slip-1": each} for each in [None, False, -1, "0", "nostream"])]
        slips: list[Callable[[], object]] = [
            lambda: list(client.read(None)),
            lambda: list(client.read("")),
            lambda: list(client.read(category=None)),
            lambda: list(client.read("slip-1", types="Made")),
            lambda: next(client.follow(None)),
            lambda: client.aggregate("slip-1", select="total"),
            lambda: list(client.in_doubt(None)),
            lambda: client.retry(None),
            lambda: client.create_group("slip", category=None),
            lambda: client.append([{"stream": "slip-1", "type": "Made", "data": {}}]),
            lambda: client.append([NewEvent("slip-1", "Made", None)]),  # type: ignore[arg-type]
            lambda: client.consume("slip", print, threading.Event(), at_once=0),
            lambda: client.update("slip-1", lambda _: None),
            lambda: client.update("slip-1", lambda _: one, expect={}),
            *(lambda each=each: client.append(one, expect=each) for each in expectations),
        ]
        for nth, slip in enumerate(slips):
            with self.subTest(nth):
                self.assertRaises((TypeError, ValueError, Invalid), slip)
        client.append(one, expect={"slip-1": "no_stream"})
        client.append(one, expect=None)
        self.assertEqual(len(list(client.read(None, category="slip"))), 2)
        self.assertEqual(len(list(client.read(limit=1))), 1)


class Asyncio(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.client = AsyncClient(endpoints, timeout=60, attempt_timeout=30)

    async def test_a_long_read_has_every_event(self) -> None:
        await self.client.append([event("chunks-1", "Made", nth) for nth in range(512)])
        self.assertEqual([each.json() async for each in self.client.read("chunks-1")], list(range(512)))

    async def test_calls_that_wait_hold_no_thread(self) -> None:
        with socket.socket() as vacant:
            vacant.bind(("127.0.0.1", 0))
            async with AsyncClient([f"http://127.0.0.1:{vacant.getsockname()[1]}"], timeout=600) as away:
                before = threading.active_count()
                waiting = [asyncio.create_task(away.delete("away-1")) for _ in range(100)]
                waiting += [asyncio.create_task(away.append([event("away-1", "Made", {})])) for _ in range(100)]
                await asyncio.sleep(0)
                await self.client.append([event("near-1", "Made", {})])
                self.assertEqual([each.type async for each in self.client.read("near-1")], ["Made"])
                self.assertLess(threading.active_count(), before + 20)
                self.assertTrue(all(each.cancel() for each in waiting))
                await asyncio.wait(waiting)

    async def test_a_cancelled_watch_ends(self) -> None:
        """The client stays open. If the thread of the watch went on waiting, this program would never end."""
        await self.client.define({"category": "quiet", "version": 1, "fields": {"n": "pn-counter"}})
        watch = self.client.watch("quiet-1")
        await anext(watch)
        with self.assertRaises(asyncio.TimeoutError):
            await asyncio.wait_for(anext(watch), 0.05)

    async def test_a_cancelled_member_settles_its_event(self) -> None:
        await self.client.append([event("cancel-1", type, {}) for type in "AB"])
        await self.client.create_group("cancel", category="cancel", regional=True, timeout=600)
        handled: list[str] = []

        async def handle(delivery: Delivery) -> None:
            member.cancel()
            await self.client.session_token()
            handled.append(delivery.event.type)

        for _ in range(2):
            member = asyncio.create_task(self.client.consume("cancel", handle))
            with self.assertRaises(asyncio.CancelledError):
                await member
        self.assertEqual(handled, ["A", "B"])


unittest.main()
