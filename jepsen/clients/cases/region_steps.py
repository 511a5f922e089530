"""Makes the calls of regions.json with `AsyncClient`, and so with `Client`. Reads a step a line, and prints its result."""
import asyncio
import inspect
import json
import sys
from contextlib import AsyncExitStack
from typing import Any

from anabranch import AnabranchError, Appended, AsyncClient, Delivery, Event, FoundConflict, NewEvent, Unknown, event
from anabranch.testing import DevStore
from google.protobuf.message import Message
from shop import Shop

PATIENT = {"timeout": 60, "attempt_timeout": 30, "region_patience": 60}


class Steps:
    def __init__(self, stack: AsyncExitStack) -> None:
        self.stack = stack

    async def connect(self, endpoints: dict[str, list[str]], region: str = "eu", **options: Any) -> None:
        options.setdefault("fallback_regions", {name: endpoints[name] for name in ["eu", "us"] if name != region})
        client = AsyncClient(endpoints[region], region=region, **PATIENT | options)
        self.client = await self.stack.enter_async_context(client)
        self.shop = Shop(client)

    async def dev(self, **options: Any) -> None:
        of_client = {name: options.pop(name) for name in PATIENT if name in options}
        self.store = self.stack.enter_context(DevStore(**options))
        await self.connect(self.store.endpoints, **of_client)

    def in_region(self, name: str) -> None:
        self.client = self.client.in_region(name)

    def with_session(self) -> None:
        self.client = self.client.with_session()

    async def append(self, stream: str, *types: str, subject: Any = ..., **options: Any) -> Appended:
        events = [event(stream, type, {}, subject=subject) for type in types]
        return await self.client.append(events, regions_within=60, **options)

    async def data(self, stream: str) -> list[Any]:
        return [each.json() async for each in self.client.read(stream)]

    async def retry(self, **options: Any) -> Appended:
        return await self.client.retry(self.key, **options)

    async def prepare(self, stream: str, **options: Any) -> None:
        self.ticket = await self.client.prepare_transaction(stream, [event(stream, "Prepared", {})], **options)

    async def commit(self) -> None:
        await self.client.commit(self.ticket)

    async def remember(self, stream: str) -> None:
        self.events, self.cursor = await self.client.read_with_cursor(stream)

    async def give_up(self, **options: Any) -> list[str]:
        given_up = await self.client.give_up(self.cursor, **options)
        self.cursor = given_up.cursor
        return [each.type for each in self.events if any(each.dot in lost for lost in given_up.lost)]

    async def resume(self, stream: str) -> list[str]:
        events, _ = await self.client.read_with_cursor(stream, cursor=self.cursor)
        return [each.type for each in events]

    def follow(self, **options: Any) -> None:
        self.batches = self.client.follow(**options)
        self.types: list[str] = []

    async def next(self) -> dict[str, Any]:
        batch = await anext(self.batches)
        self.types += [each.type for each in batch.events]
        return vars(batch) | {"has_problem": bool(batch.problem), "types": self.types}

    async def sell(self, stream: str, buyers: int, seats: int) -> int:
        all_have_read = Barrier(buyers)

        async def decide(history: list[Event]) -> list[NewEvent]:
            await all_have_read.wait()
            return [event(stream, f"Sold{len(history)}", {})] if len(history) < seats else []

        return sum(map(bool, await asyncio.gather(*(self.client.update(stream, decide) for _ in range(buyers)))))

    async def deciding(self, stream: str) -> None:
        has_read = asyncio.Event()
        self.may_decide = asyncio.Event()

        async def decide(history: list[Event]) -> list[NewEvent]:
            has_read.set()
            await self.may_decide.wait()
            return [event(stream, f"After{history[-1].type}", {})]

        self.updating = asyncio.create_task(self.client.update(stream, decide, expect_elsewhere=True))
        await has_read.wait()

    async def decided(self) -> None:
        self.may_decide.set()
        await self.updating

    def consume(self, group: str, at_once: int, count: int) -> None:
        self.seen: dict[str, list[str]] = {}
        all_run = Barrier(at_once)
        stop = asyncio.Event()

        async def handle(delivery: Delivery) -> None:
            self.seen.setdefault(delivery.event.stream, []).append(delivery.event.type)
            if sum(map(len, self.seen.values())) == count:
                stop.set()
            await all_run.wait()

        self.member = asyncio.create_task(self.client.consume(group, handle, stop, at_once=at_once))

    def handled(self) -> dict[str, list[str]]:
        return self.seen

    async def consumed(self) -> dict[str, list[str]]:
        await self.member
        return self.seen

    async def resolve(self, stream: str, region: str) -> FoundConflict:
        found = await anext(self.client.conflicts().feed(stream))
        [winner] = [run.last for run in [found.events, *found.against] if run.last.region == region]
        await self.client.conflicts().resolve(stream, winner, found.token)
        return found

    async def perform(self, step: dict[str, Any]) -> object:
        owner, _, name = step["do"].rpartition(".")
        if owner:
            target = getattr(self, owner, None) or getattr(self.client, owner)()
        else:
            target = self if hasattr(self, name) else self.client
        result = getattr(target, name)(*step["args"], **step["options"])
        if inspect.isasyncgen(result):
            return [each async for each in result]
        return await result if inspect.isawaitable(result) else result


class Barrier:
    """Holds callers until `count` have come, and then stays open."""

    def __init__(self, count: int) -> None:
        self.missing = count
        self.open = asyncio.Event()

    async def wait(self) -> None:
        self.missing -= 1
        if self.missing == 0:
            self.open.set()
        await self.open.wait()


def plain(value: Any) -> object:
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    if isinstance(value, Message):
        return {field.name: list(each) if field.is_repeated else each for field, each in value.ListFields()}
    if isinstance(value, Event):
        return vars(value) | {"id": str(value.id), "is_forgotten": value.is_forgotten, "withheld": value.withheld}
    return vars(value)


async def main() -> None:
    async with AsyncExitStack() as stack:
        steps = Steps(stack)
        while line := await asyncio.to_thread(sys.stdin.readline):
            try:
                result = {"value": await steps.perform(json.loads(line))}
            except AnabranchError as error:
                result = {"error": type(error).__name__, "reason": vars(error).get("reason"), "message": str(error)}
                result["regions"] = getattr(error, "regions", None)
                if isinstance(error, Unknown):
                    steps.key = error.retry_key
            except (TypeError, ValueError, FileNotFoundError) as error:
                result = {"error": "NoStore" if "PATH" in str(error) else "Slip", "message": str(error)}
            print(json.dumps(result, default=plain), flush=True)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()


asyncio.run(main())
