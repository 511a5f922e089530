"""A box office: seats are held for a while, and then sold or released."""
import asyncio
import json
import os
import sqlite3
import threading
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from uuid import uuid4

from anabranch import (
    AnabranchError, AsyncClient, Event, NewEvent, Projection, StateCache, WriteLost, cancel_timer, event, schedule,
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


# The read model.

def connect() -> sqlite3.Connection:
    return sqlite3.connect("office.db")


def reset(db: sqlite3.Cursor) -> None:
    db.execute("CREATE TABLE IF NOT EXISTS seats (name TEXT PRIMARY KEY, state TEXT, buyer TEXT)")
    db.execute("DELETE FROM seats")


def apply(db: sqlite3.Cursor, each: Event) -> None:
    db.execute("REPLACE INTO seats VALUES (?, ?, ?)", [each.stream.removeprefix("seat-"), each.type, each.json().get("buyer")])


# Plumbing.

others = {"us": [os.environ["US"]], "asia": [os.environ["ASIA"]]}
client = AsyncClient([os.environ["EU"]], region="eu", fallback_regions=others)
plan = Projection(client, "plan", connect=connect, reset=reset, apply=apply, category="seat")


def project() -> None:
    while True:
        with suppress(WriteLost):
            plan.run()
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

    async def plans() -> AsyncIterator[str]:
        is_first = True
        # After an error, the browser connects again.
        with suppress(AnabranchError):
            async for batch in session.follow(category="seat", from_end=True):
                if batch.events or is_first:
                    await asyncio.to_thread(plan.wait, await session.session_token())
                    with closing(connect()) as db:
                        rows = {name: [state, buyer] for name, state, buyer in db.execute("SELECT * FROM seats")}
                    yield f"data: {json.dumps(dict.fromkeys(SEATS, ['Expired', None]) | rows)}\n\n"
                is_first = False

    return StreamingResponse(plans(), media_type="text/event-stream")


# The target of the webhook. A post that comes twice prints the same file again.

@app.post("/tickets")
async def print_ticket(request: Request) -> None:
    try:
        sold = Webhook(os.environ["ANABRANCH_WEBHOOK_SECRET"]).verify(await request.body(), dict(request.headers))
    except WebhookVerificationError as error:
        raise HTTPException(401, str(error)) from error
    Path(f"ticket-{request.headers['webhook-id']}.txt").write_text(f"{sold['stream']} for {sold['data']['buyer']}\n")
