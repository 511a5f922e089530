"""A box office: seats are held for a while, and then sold or released."""
import asyncio
import json
import os
import sqlite3
import threading
import time
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from uuid import uuid4

from anabranch import (
    AnabranchError, AsyncClient, Event, Invalid, LostEvents, NewEvent, Projection, StateCache, WriteLost, cancel_timer,
    event, schedule,
)
from anabranch.asgi import SessionMiddleware
from fastapi import FastAPI, HTTPException, Request, Response
from fastapi.responses import FileResponse, JSONResponse, StreamingResponse
from standardwebhooks import Webhook, WebhookVerificationError

SEATS = [f"{row}{number}" for row in "ABC" for number in range(1, 7)]
HOLD_SECONDS = float(os.environ.get("HOLD_SECONDS", "20"))


# Events. The state of a seat is its last event.

@dataclass
class Held:
    buyer: str
    hold: str


@dataclass
class Expired:
    pass


@dataclass
class Sold:
    buyer: str


Seat = Held | Expired | Sold
states: StateCache[Seat] = StateCache(Expired, lambda seat, each: each.decode(Seat) or seat)


# The read model. It has a row for each event, so that it can undo those that are lost with their region.

def connect() -> sqlite3.Connection:
    db = sqlite3.connect("office.db")
    # In this mode, readers do not block the projection.
    db.execute("PRAGMA journal_mode = WAL")
    return db


def reset(db: sqlite3.Cursor) -> None:
    db.execute("CREATE TABLE IF NOT EXISTS changes (seat, state, buyer, unix_ms, incarnation, shard, seq)")
    db.execute("DELETE FROM changes")


def apply(db: sqlite3.Cursor, each: Event) -> None:
    if each.dot and (seat := each.decode(Seat)):
        change = [each.stream.removeprefix("seat-"), each.type, getattr(seat, "buyer", None), each.unix_ms]
        db.execute("INSERT INTO changes VALUES (?, ?, ?, ?, ?, ?, ?)", [*change, each.dot.incarnation, each.dot.shard, each.dot.seq])


def undo(db: sqlite3.Cursor, lost: list[LostEvents]) -> None:
    for each in lost:
        dots = [each.incarnation, each.shard, each.first, each.last]
        db.execute("DELETE FROM changes WHERE incarnation = ? AND shard = ? AND seq BETWEEN ? AND ?", dots)


def current_seats() -> dict[str, tuple[str, str | None, float]]:
    """Returns the state of each seat, its buyer, and the seconds that are left of a hold."""
    with closing(connect()) as db:
        rows = db.execute("SELECT seat, state, buyer, unix_ms, max(rowid) FROM changes GROUP BY seat").fetchall()
    last = {seat: (state, buyer, unix_ms / 1000 + HOLD_SECONDS - time.time()) for seat, state, buyer, unix_ms, _ in rows}
    return {seat: last.get(seat, ("Expired", None, 0)) for seat in SEATS}


# Plumbing.

others = {"us": [os.environ["US"]], "asia": [os.environ["ASIA"]]}
client = AsyncClient([os.environ["EU"]], region="eu", fallback_regions=others)
plan = Projection(client, "seats", connect=connect, reset=reset, apply=apply, undo=undo, give_up_after=3, category="seat")


def project() -> None:
    while True:
        try:
            plan.run()
        except Invalid as error:
            # After a new `anabranch dev`, the tables belong to the old store.
            if error.refusal.invalid.field != "cursor.installation":
                raise
            plan.rebuild()


threading.Thread(target=project, daemon=True).start()


# Commands. Each waits for two regions, so that the loss of one takes no hold or sale with it.

app = FastAPI()
app.add_middleware(SessionMiddleware, client=client)


@app.post("/seats/{name}/hold")
async def hold(request: Request, name: str, buyer: str) -> None:
    def decide(seat: Seat) -> list[NewEvent]:
        if name not in SEATS or not isinstance(seat, Expired):
            raise HTTPException(409, f"{name} is not free.")
        held = Held(buyer, hold=uuid4().hex)
        return [event(f"seat-{name}", held), schedule(event(f"seat-{name}", Expired()), held.hold, after=HOLD_SECONDS)]

    await request.state.anabranch.update(f"seat-{name}", decide, cache=states, regions=2, expect_elsewhere=True)


@app.post("/seats/{name}/buy")
async def buy(request: Request, name: str, buyer: str) -> None:
    def decide(seat: Seat) -> list[NewEvent]:
        if not isinstance(seat, Held) or seat.buyer != buyer:
            raise HTTPException(409, f"You do not hold {name}.")
        return [event(f"seat-{name}", Sold(buyer)), cancel_timer(f"seat-{name}", seat.hold)]

    await request.state.anabranch.update(f"seat-{name}", decide, cache=states, regions=2, expect_elsewhere=True)


@app.exception_handler(AnabranchError)
async def failed(request: Request, error: AnabranchError) -> Response:
    if isinstance(error, WriteLost):
        await request.state.anabranch.give_up()
    return JSONResponse({"detail": "That may not have worked. Look at the seat, and try again."}, 503)


# The page, which follows the seats live.

@app.get("/")
async def page() -> Response:
    return FileResponse(Path(__file__).with_name("index.html"))


@app.get("/seats")
async def seats(request: Request) -> Response:
    session = request.state.anabranch
    # This can change the cookies, so it comes before the answer's headers.
    with suppress(AnabranchError):
        await session.give_up()

    def message(region: str, problem: str) -> str:
        return f"data: {json.dumps({'region': region, 'problem': problem, 'seats': current_seats()})}\n\n"

    async def plans() -> AsyncIterator[str]:
        """Yields the seats after each change, and once a second. After a problem it ends, and the browser connects again."""
        is_first = True
        try:
            async for batch in session.follow(category="seat", from_end=True, with_health=True):
                if batch.problem:
                    yield message("", batch.problem)
                    return
                if batch.events or is_first:
                    await asyncio.to_thread(plan.wait, await session.session_token())
                yield message(batch.region, "")
                is_first = False
        except AnabranchError as error:
            yield message("", str(error))

    return StreamingResponse(plans(), media_type="text/event-stream")


# The target of the webhook. A post that comes twice prints the same file again.

@app.post("/tickets")
async def print_ticket(request: Request) -> None:
    try:
        sold = Webhook(os.environ["ANABRANCH_WEBHOOK_SECRET"]).verify(await request.body(), dict(request.headers))
    except WebhookVerificationError as error:
        raise HTTPException(401, str(error)) from error
    Path(f"ticket-{request.headers['webhook-id']}.txt").write_text(f"{sold['stream']} for {sold['data']['buyer']}\n")
