"""Adapter of the Python client for the conformance suite (docs/reference/conformance-suite.md).

The cases with fallback regions use `AsyncClient`, and the others use the blocking `Client`.
"""
import asyncio
import inspect
import json
import sys
from pathlib import Path
from typing import Any
from uuid import UUID

from anabranch import (
    AnabranchError, Appended, AsyncClient, Client, Condition, Conflict, Delivery, Event, EventQuery, FoundConflict,
    Login, NewEvent, QueryItem, Refused, Tls, Unknown, cancel_timer, event, schedule,
)
from anabranch.testing import DevStore
from blocking import InThreads
from google.protobuf.message import Message
from shop import Shop

# Steps, and owners of steps, that the client calls otherwise.
RENAMED = {"classes": "homes", "hand_over": "move", "seal": "remove"}


class Steps:
    """A step without a method here is the call of the same name."""

    def __init__(self) -> None:
        self.client: Any = None
        self.store: DevStore | None = None
        self.cursor: bytes | None = None

    async def connect(
        self, region: str, endpoints: list[str], *, session: bool = False, tls: dict[str, str] | None = None,
        user: str = "", password: str = "", token_file: str = "", routes: object = None, **options: Any,
    ) -> None:
        options = {"region": region, "region_patience": 60} | options
        if tls:
            options["tls"] = Tls(**{name: Path(file).read_bytes() for name, file in tls.items()})
        if user or token_file:
            options["login"] = Login.password(user, password) if user else Login.token(Path(token_file).read_text)
        if "fallback_regions" in options:
            options["fallback_regions"] = {each["region"]: each["endpoints"] for each in options["fallback_regions"]}
            client: Any = AsyncClient(endpoints, **options)
        else:
            client = InThreads(Client(endpoints, **options))
        if session:
            client = client.with_session(await self.client.session_token())
        await self.close_client()
        self.client = client
        self.shop = Shop(client)

    async def close_client(self) -> None:
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self.client:
            await self.client.close()

    async def dev(self, regions: int = 1, binary: str | None = None, **options: Any) -> None:
        self.close_store()
        self.store = DevStore(regions=regions, binary=binary)
        others = [{"region": name, "endpoints": each} for name, each in self.store.endpoints.items() if name != "eu"]
        await self.connect("eu", self.store.endpoints["eu"], fallback_regions=others, **options)

    def close_store(self) -> None:
        if self.store:
            self.store.close()

    def in_region(self, name: str) -> None:
        self.client = self.client.in_region(name)

    def with_session(self) -> None:
        self.client = self.client.with_session()

    async def append(
        self, stream: str, *types: str, data: Any = None, size: int = 0, id: str = "", subject: Any = ...,
        tags: Any = (), timer: dict[str, Any] | None = None, regions_within: float = 60, **options: Any,
    ) -> dict[str, Any]:
        payload = "x" * size or data or {}
        events = [event(stream, type, payload, id=UUID(id) if id else None, subject=subject, tags=tags) for type in types]
        if timer:
            events = [schedule(each, timer["id"], after=timer["after"]) for each in events]
        if "cancel_timer" in options:
            events.append(cancel_timer(stream, options.pop("cancel_timer")))
        if condition := options.get("condition"):
            options["condition"] = Condition(query_of(condition["query"]), self.cursor if condition.get("after") else None)
        return appended(stream, await self.client.append(events, regions_within=regions_within, **options))

    async def retry(self, **options: Any) -> dict[str, Any]:
        stream, key = self.unknown
        return appended(stream, await self.client.retry(key, **options))

    async def flood(self, stream: str, count: int) -> int:
        await asyncio.gather(*(self.append(stream, "A") for _ in range(count)))
        return len(await self.read(stream=stream))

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

    async def read(self, query: dict[str, Any] | None = None, **options: Any) -> list[Event]:
        if query:
            options["stream"] = query_of(query)
        return [each async for each in self.client.read(**options)]

    async def data(self, **options: Any) -> list[Any]:
        return [each.json() for each in await self.read(**options)]

    async def remember(self, stream: str = "", query: dict[str, Any] | None = None) -> list[str]:
        self.events, self.cursor = await self.client.read_with_cursor(query_of(query) if query else stream)
        return [each.type for each in self.events]

    async def resume(self, stream: str) -> list[str]:
        events, _ = await self.client.read_with_cursor(stream, cursor=self.cursor)
        return [each.type for each in events]

    async def give_up(self, **options: Any) -> list[str]:
        given_up = await self.client.give_up(self.cursor, **options)
        self.cursor = given_up.cursor
        return [each.type for each in self.events if any(each.dot in lost for lost in given_up.lost)]

    def follow(self, resume: bool = False, **options: Any) -> None:
        self.batches = self.client.follow(cursor=self.cursor if resume else None, **options)
        self.types: list[str] = []

    async def take(self, count: int) -> list[str]:
        types: list[str] = []
        while len(types) < count:
            batch = await anext(self.batches)
            types += [each.type for each in batch.events]
            self.cursor = batch.cursor
        self.types += types
        return types

    async def next(self) -> dict[str, Any]:
        batch = await anext(self.batches)
        self.types += [each.type for each in batch.events]
        return vars(batch) | {"has_problem": bool(batch.problem), "types": self.types}

    def consume(self, group: str, at_once: int, count: int, fail_once: str = "", **options: Any) -> None:
        self.seen: dict[str, list[str]] = {}
        all_run = Barrier(at_once)
        stop = asyncio.Event()

        async def handle(delivery: Delivery) -> None:
            self.seen.setdefault(delivery.event.stream, []).append(delivery.event.type)
            if sum(map(len, self.seen.values())) == count:
                stop.set()
            await all_run.wait()
            if delivery.event.type == fail_once and delivery.attempt == 1:
                raise ValueError("no luck")

        self.member = asyncio.create_task(self.client.consume(group, handle, stop, at_once=at_once, **options))

    def handled(self) -> dict[str, list[str]]:
        return self.seen

    async def consumed(self) -> dict[str, list[str]]:
        await self.member
        return self.seen

    def watch(self, stream: str, **options: Any) -> None:
        self.aggregates = self.client.watch(stream, **options)

    async def watched(self) -> object:
        return await anext(self.aggregates)

    async def resolve(self, stream: str, region: str) -> FoundConflict:
        found = await anext(self.client.conflicts().feed(stream))
        [winner] = [run.last for run in [found.events, *found.against] if run.last.region == region]
        await self.client.conflicts().resolve(stream, winner, found.token)
        return found

    async def save(self, name: str) -> None:
        await self.client.save(name, self.cursor)

    async def savepoint(self, name: str) -> None:
        self.cursor = await self.client.savepoint(name)

    async def prepare(self, name: str, stream: str, *types: str, **options: Any) -> None:
        self.ticket = await self.client.prepare_transaction(name, [event(stream, each, {}) for each in types], **options)

    async def in_doubt(self, prefix: str) -> list[str]:
        found = [each async for each in self.client.in_doubt(prefix)]
        if found:
            self.ticket = found[-1].ticket
        return [each.name for each in found]

    async def commit(self) -> None:
        await self.client.commit(self.ticket)

    async def abort(self) -> None:
        await self.client.abort(self.ticket)

    async def perform(self, step: dict[str, Any]) -> object:
        owner, _, name = (RENAMED.get(word, word) for word in step["do"].rpartition("."))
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


def query_of(query: dict[str, Any]) -> EventQuery:
    return EventQuery([QueryItem(**each) for each in query["items"]], category=query["category"])


def appended(stream: str, result: Appended) -> dict[str, Any]:
    return {"region": result.region, "revision": result.revisions.get(stream), "repeated": result.repeated}


def failure(error: AnabranchError) -> dict[str, Any]:
    result = {"error": type(error).__name__, "message": str(error), "refused": isinstance(error, Refused)}
    result |= {name: getattr(error, name, None) for name in ["reason", "regions", "state"]}
    if isinstance(error, Conflict):
        result["actual"] = next(iter(error.actual.values()), None)
    if isinstance(error, Unknown):
        result["ends_in_conflict"] = isinstance(error.last_failure, Conflict)
    return result


def plain(value: Any) -> object:
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    if isinstance(value, Message):
        return {field.name: list(each) if field.is_repeated else each for field, each in value.ListFields()}
    if isinstance(value, Event):
        names = ["stream", "type", "payload", "tags", "region", "withheld", "is_forgotten", "dot"]
        others = {"id": str(value.id), "metadata": dict(value.metadata), "standing": value.outcome}
        return {name: getattr(value, name) for name in names} | others
    return {"standing" if name == "outcome" else name: each for name, each in vars(value).items()}


async def main() -> None:
    steps = Steps()
    try:
        while line := await asyncio.to_thread(sys.stdin.readline):
            step = json.loads(line)
            try:
                result = {"value": await steps.perform(step)}
            except AnabranchError as error:
                result = failure(error)
                if isinstance(error, Unknown) and step["do"] == "append":
                    steps.unknown = (step["args"][0], error.retry_key)
            except (TypeError, ValueError, FileNotFoundError) as error:
                result = {"error": "NoStore" if "PATH" in str(error) else "Slip", "message": str(error)}
            print(json.dumps(result, default=plain), flush=True)
        await steps.close_client()
    finally:
        steps.close_store()


asyncio.run(main())
