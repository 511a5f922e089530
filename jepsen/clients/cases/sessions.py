"""Sessions with large tokens, and with the cookies of another installation."""
import asyncio
import sqlite3
import threading
from collections.abc import Awaitable, Callable
from typing import Any

from anabranch import AsyncClient, Client, Invalid, Projection, event
from anabranch._session import Session
from anabranch.asgi import SessionMiddleware
from anabranch.testing import DevStore

Cookies = dict[str, str]
Route = Callable[[Any], Awaitable[object]]


def check_large_tokens() -> None:
    """A session combines them before a request would exceed what a node accepts. Real tokens need many shards for that."""
    session = Session()
    for nth in range(12):
        session.add(bytes([nth]) * 3000, [])
    combined: list[bytes] = []
    tokens = session.tokens(lambda tokens: combined.append(tokens) or bytes([100 + len(combined)]) * 3000)
    assert all(len(request) <= 16 * 1024 for request in [*combined, b"".join(tokens)])
    assert set(b"".join(combined + tokens)) >= set(range(12))


def check_tokens_of_appends() -> None:
    """The token of an append replaces another only if it has a later event of the origin, and no older session."""
    session = Session(b"start")
    (old,) = session.parts()
    for token, origin, seq in [(b"eu 1", "eu", 1), (b"eu 3", "eu", 3), (b"eu 2", "eu", 2), (b"us 9", "us", 9)]:
        session.add_append(token, old, origin, seq)
    (new,) = session.parts()
    assert set(new) == {b"eu 3", b"us 9"}
    session.add_append(b"eu 4, us 9", new, "eu", 4)
    session.add_append(b"eu 5", old, "eu", 5)
    assert set(*session.parts()) == {b"eu 4, us 9", b"eu 5"}


async def visit(client: Client | AsyncClient, cookies: Cookies, route: Route) -> Cookies:
    """Sends a request through the middleware, and returns the browser's cookies after the answer."""
    jar = dict(cookies)

    async def app(scope: Any, _: Any, send: Any) -> None:
        await route(scope["state"]["anabranch"])
        await send({"type": "http.response.start"})

    async def send(message: Any) -> None:
        jar.update(line.decode().partition(";")[0].split("=") for _, line in message.get("headers", ()))

    header = "; ".join(f"{name}={value}" for name, value in cookies.items())
    await SessionMiddleware(app, client)({"type": "http", "headers": [(b"cookie", header.encode())]}, asyncio.Future, send)
    return {name: value for name, value in jar.items() if value}


async def check_foreign_cookies(store: DevStore, other: DevStore) -> None:
    client = AsyncClient(store.endpoints["eu"], tls=store.tls, login=store.add_user("shop", "read,append cart"), timeout=60)
    carts = Projection(client, "carts", connect=lambda: sqlite3.connect("sessions.db"), reset=id, apply=lambda *_: None, category="cart")
    stop = threading.Event()
    running = threading.Thread(target=carts.run, args=[stop], daemon=True)
    running.start()

    async def append(own: AsyncClient) -> None:
        await own.append([event("cart-1", "Added", {})])

    async def read(own: AsyncClient) -> None:
        assert [each async for each in own.read("cart-1")]

    async def follow(own: AsyncClient) -> None:
        assert (await anext(own.follow("cart-1"))).events

    async def wait(own: AsyncClient) -> None:
        await asyncio.to_thread(carts.wait, await own.session_token(), 60)

    routes: list[Route] = [
        append, read, follow, wait, AsyncClient.retention, AsyncClient.give_up,
        lambda own: own.update("cart-1", lambda _: [event("cart-1", "Added", {})]),
        lambda own: asyncio.gather(append(own), read(own), wait(own)),
    ]
    async with client, AsyncClient(other.endpoints["eu"], timeout=60) as neighbour:
        foreign = await visit(neighbour, {}, append)
        ours = await visit(client, {}, append)
        for route in routes:
            for cookies in [foreign, foreign | ours]:
                left = await visit(client, cookies, route)
                assert not left.keys() & foreign.keys() and (left or cookies is foreign), (route, left)
        assert await visit(client, foreign | ours, wait) == ours
        # The first request has written one event, and three routes have written two each.
        assert len(list(store.client().read("cart-1"))) == 7
        writer = store.client(login=store.add_user("writer", "append cart"))
        assert await visit(writer, foreign | ours, lambda own: asyncio.to_thread(own.session_token)) == ours
        jar: Cookies = {}
        for application in [client, neighbour] * 2:
            jar = await visit(application, jar, append)
            assert len(jar) == 1, jar
        stop.set()
        running.join()


def check_plain_clients(store: DevStore, other: DevStore) -> None:
    neighbour = other.client()
    _, cursor = neighbour.read_with_cursor("cart-1")
    client = store.client().with_session(neighbour.session_token())
    for field, call in [
        ("session_token", lambda: client.append([event("cart-1", "Added", {})])),
        ("session_token", lambda: list(client.read("cart-1"))),
        ("cursor", lambda: store.client().read_with_cursor("cart-1", cursor=cursor)),
    ]:
        try:
            call()
        except Invalid as refused:
            assert refused.refusal.invalid.field == f"{field}.installation", refused
        else:
            raise AssertionError(f"a foreign {field} is accepted")


check_large_tokens()
check_tokens_of_appends()
with DevStore(login=True) as first, DevStore() as second:
    asyncio.run(check_foreign_cookies(first, second))
    check_plain_clients(first, second)
