"""Troubles of one event, one customer or one process. They run beside the faults, in a region that works.

Each trouble has a category of its own. It returns the longest pause of the other users, in seconds, and raises an error
if they do not go on, or if `anabranch workers` does not show the cause.
"""

import json
import os
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from threading import Event as Flag
from typing import Any

import psycopg
from anabranch import Client, Delivery, Event, Login, LostEvents, Projection, RetryAfter, Tls, event
from webhooks import SECRET, command, serve
from world import PASSWORD, USER, World, eventually

sys.path.append(str(Path(__file__).parents[1] / "cases"))
from projections import postgres_server

Json = dict[str, Any]
# Time for which a projection waits for the events of a region that has died.
GIVE_UP_AFTER = 1


class Scene(ExitStack):
    """The clients and workers of one trouble. They end with it."""

    def __init__(self, world: World, region: str, category: str) -> None:
        super().__init__()
        self.world = world
        self.region = region
        self.category = category
        self.client = self.connect(region)

    def connect(self, region: str, *fallbacks: str, user: str = USER) -> Client:
        client = Client(
            [self.world.endpoint(region)], region=region, tls=Tls(ca=Path("ca.pem").read_bytes()), timeout=60,
            login=Login.password(user, PASSWORD), fallback_regions={each: [self.world.endpoint(each)] for each in fallbacks},
        )
        self.callback(client.close)
        return client

    def write(self, user: str, client: Client | None = None, **options: Any) -> bytes:
        """Appends an event to the stream of a user, in a new session. Returns the session's token."""
        session = (client or self.client).with_session()
        session.append([event(f"{self.category}-{user}", "Placed", {"user": user}, **options)])
        return session.session_token()

    def background(self, work: Callable[[Flag], object]) -> None:
        """Runs a worker until the scene ends. An error of the worker fails the scene."""
        stop = Flag()
        running = self.enter_context(ThreadPoolExecutor(1)).submit(work, stop)
        self.callback(running.result)
        self.callback(stop.set)

    def process(self, *words: str | Path, **options: Any) -> subprocess.Popen[bytes]:
        log = self.enter_context(open(f"{self.category}.log", "a"))
        process = self.enter_context(subprocess.Popen(words, stdout=log, stderr=log, **options))
        self.callback(process.kill)
        return process

    def table(self, name: str, client: Client | None = None, **options: Any) -> Projection:
        """Starts a projection into SQLite that has a row for each event."""
        options = {"connect": lambda: sqlite3.connect(f"{name}.db", timeout=60), "reset": reset, "apply": apply} | options
        projection = Projection(client or self.client, name, category=self.category, **options)
        self.background(projection.run)
        return projection

    def shows(self, kind: str, name: str, fits: Callable[[Json], object]) -> None:
        """Waits until `anabranch workers` has such a line."""

        def is_shown() -> bool:
            workers = map(json.loads, self.world.insist(self.region, "workers", "--json").splitlines())
            return any((each["kind"], each["name"]) == (kind, name) and fits(each) for each in workers)

        eventually(f"{self.region} shows the trouble of the {kind} {name}", is_shown, pause=0.5)

    def pause(self, visit: Callable[[str], object]) -> float:
        """Serves some other users, and returns the longest time that one has waited."""
        longest = 0.0
        for user in ["bob", "eve", "joe"]:
            began = time.monotonic()
            visit(user)
            longest = max(longest, time.monotonic() - began)
        return longest

    def pause_of_table(self, projection: Projection) -> float:
        return self.pause(lambda user: projection.wait(self.write(user), 60))

    def pause_of_group(self, handled: set[str]) -> float:
        return self.pause(lambda user: (self.write(user), eventually(f"{user} is served", lambda: user in handled)))


def reset(db: Any) -> None:
    db.execute("CREATE TABLE IF NOT EXISTS users (name TEXT, region TEXT, seq INTEGER)")
    db.execute("DELETE FROM users")


def apply(db: sqlite3.Cursor, each: Event) -> None:
    if not each.is_forgotten:
        db.execute("INSERT INTO users VALUES (?, ?, ?)", [user_of(each), each.region, each.dot.seq])


def user_of(each: Event) -> str:
    if each.json()["user"] == "poison":
        raise KeyError("address")
    return each.json()["user"]


def users_in(name: str) -> list[str]:
    with closing(sqlite3.connect(f"{name}.db", timeout=60)) as db:
        return sorted(user for (user,) in db.execute("SELECT name FROM users"))


def blames(stream: str, words: str) -> Callable[[Json], object]:
    return lambda worker: (problem := worker["problem"]) and (problem["stream"] or "") == stream and words in problem["reason"]


def poison(scene: Scene) -> float:
    """A projection parks an event that its code cannot handle. A group retries it, and serves the other streams."""
    handled: set[str] = set()

    def handle(delivery: Delivery) -> None:
        handled.add(user_of(delivery.event))

    scene.client.create_group("poison", category="poison")
    scene.background(lambda stop: scene.client.consume("poison", handle, stop))
    table = scene.table("poison", on_error="park")
    scene.write("poison")
    pause = max(scene.pause_of_group(handled), scene.pause_of_table(table))
    scene.shows("group", "poison", blames("poison-poison", "address"))
    scene.shows("projection", "poison", lambda worker: worker["parked"] == 1)
    return pause


def limit(scene: Scene) -> float:
    """The target of a webhook limits one customer. That customer's event is never parked, and is posted in the end."""
    posted: set[str] = set()
    refused: list[str] = []
    limited = {"ada"}

    def answer(body: Json, _: str) -> int:
        user = body["data"]["user"]
        if user in limited:
            refused.append(user)
            return 429
        posted.add(user)
        return 204

    scene.client.create_group("limit", category="limit", attempts=1)
    scene.process(*command(scene.world, scene.region, "limit", serve(answer)), env=os.environ | SECRET)
    scene.write("ada")
    eventually("the target refuses a post", lambda: refused)
    pause = scene.pause_of_group(posted)
    scene.shows("webhook", "limit", blames("limit-ada", "429"))
    limited.clear()
    eventually("the limited customer is served", lambda: "ada" in posted)
    return pause


def outage(scene: Scene) -> float:
    """The handler of one stream is down for 30 attempts. The other streams go on, and its own events stay in order."""
    handled: set[str] = set()
    plans: list[str] = []
    mended = Flag()

    def handle(delivery: Delivery) -> None:
        if user_of(delivery.event) == "ada":
            if delivery.event.type == "Activated" and not (mended.is_set() and delivery.attempt > 30):
                raise RetryAfter(0.1, "its database is down")
            plans.append(delivery.event.type)
        handled.add(user_of(delivery.event))

    scene.client.create_group("outage", category="outage")
    scene.background(lambda stop: scene.client.consume("outage", handle, stop))
    scene.client.append([event("outage-ada", each, {"user": "ada"}) for each in ["Activated", "Cancelled"]])
    pause = scene.pause_of_group(handled)
    scene.shows("group", "outage", blames("outage-ada", "is down"))
    mended.set()
    eventually("the plan is cancelled", lambda: "Cancelled" in plans)
    assert plans[0] == "Activated", plans
    return pause


def retype(scene: Scene) -> float:
    """Writers change to a new type before a group has it. The group says so, and an update brings the missed events."""
    handled: set[str] = set()
    written: set[str] = set()

    def keep_writing(stop: Flag) -> None:
        while not stop.wait(0.05):
            user = f"u{len(written)}"
            scene.client.append([event(f"retype-{user}", "PlacedV2" if len(written) % 2 else "Placed", {"user": user})])
            written.add(user)

    scene.client.create_group("retype", category="retype", types=["Placed"])
    scene.background(lambda stop: scene.client.consume("retype", lambda each: handled.add(user_of(each.event)), stop))
    scene.background(keep_writing)
    Path("retype.json").write_text(json.dumps({"upcasters": {"Placed": {"to": "PlacedV2"}}}))
    scene.world.insist(scene.region, "schemas", "set", "retype", "retype.json")
    scene.shows("group", "retype", blames("", "--add-type PlacedV2"))
    eventually("an event of the new type is passed", lambda: "u2" in handled)
    scene.world.insist(scene.region, "groups", "update", "retype", "--add-type", "PlacedV2", "--passed", "deliver")
    pause = scene.pause_of_group(handled)
    so_far = set(written)
    eventually("every event is handled", lambda: so_far <= handled)
    return pause


def frozen(scene: Scene) -> float:
    """A process stops within two transactions. In PostgreSQL another copy takes over, and in SQLite it says that it waits."""
    postgres = scene.enter_context(postgres_server())

    def connect() -> psycopg.Connection:
        return psycopg.connect(host=postgres, user="postgres")

    settings = json.dumps(scene.world.settings_for(scene.region) | {"postgres": postgres})
    copy = scene.process(sys.executable, Path(__file__).parent / "apps/frozen_copy.py", settings)
    scene.write("ada")
    eventually("the copy freezes", lambda: os.waitid(os.P_PID, copy.pid, os.WSTOPPED | os.WNOHANG))
    scene.table("blocked", connect=lambda: sqlite3.connect("blocked.db", timeout=1))
    table = scene.table("replaced", connect=connect, apply=lambda db, each: db.execute("INSERT INTO users VALUES (%s)", [user_of(each)]))
    pause = scene.pause_of_table(table)
    scene.shows("projection", "blocked", blames("", "locks"))
    with connect() as db:
        assert db.execute("SELECT count(*), count(DISTINCT name) FROM users").fetchone() == (4, 4)
    return pause


def forget(scene: Scene) -> float:
    """A projection erases the row of a forgotten person. Its rebuild passes that person's event."""
    table = scene.table("forget", forget=lambda db, subject: db.execute("DELETE FROM users WHERE name = ?", [subject]))
    scene.write("ada", subject="ada")
    table.wait(scene.write("sam", subject="sam"), 60)
    assert users_in("forget") == ["ada", "sam"]
    scene.connect(scene.region, user="root").forget("ada")
    eventually("the row is erased", lambda: users_in("forget") == ["sam"])
    table.rebuild()
    pause = scene.pause_of_table(table)
    assert users_in("forget") == ["bob", "eve", "joe", "sam"]
    scene.shows("projection", "forget", lambda worker: not worker["problem"] and not worker["parked"])
    return pause


def stranded(scene: Scene, doomed: str, has_applied: Flag) -> float:
    """Two projections apply an event in a region that is cut off, and the region dies.

    One projection gives the event up, and undoes it. The other waits, says so, and still serves the earlier sessions.
    """

    def undo(db: sqlite3.Cursor, lost: list[LostEvents]) -> None:
        for each in lost:
            db.execute("DELETE FROM users WHERE region = ? AND seq BETWEEN ? AND ?", [each.region, each.first, each.last])

    client = scene.connect(doomed, scene.region)
    hasty = scene.table("hasty", client, undo=undo, give_up_after=GIVE_UP_AFTER)
    patient = scene.table("patient", client, undo=undo)
    earlier = scene.client.with_session()
    list(earlier.read("product-1"))
    token = scene.write("ada", client)
    for table in (hasty, patient):
        table.wait(token, 60)
    has_applied.set()
    eventually(f"{doomed} dies", lambda: (doomed, 1) not in scene.world.running)
    pause = max(scene.pause_of_table(hasty), scene.pause(lambda _: patient.wait(earlier.session_token(), 60)))
    assert users_in("hasty") == ["bob", "eve", "joe"]
    scene.shows("projection", "patient", blames("", "lacks events"))
    return pause


class Troubles:
    """Runs troubles in threads, and keeps their results."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.pauses: dict[str, float] = {}
        self._threads = ThreadPoolExecutor()
        self._running: dict[str, Future[float]] = {}

    def begin(self, region: str, trouble: Callable[..., float], *args: object) -> None:
        def play() -> float:
            with Scene(self.world, region, trouble.__name__) as scene:
                return trouble(scene, *args)

        self._running[trouble.__name__] = self._threads.submit(play)

    def finish(self) -> None:
        """Waits for the troubles that run, and raises their errors."""
        while self._running:
            name, running = self._running.popitem()
            self.pauses[name] = running.result()
