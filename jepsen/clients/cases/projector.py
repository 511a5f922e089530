"""Runs projections for projection_troubles.py: `projector.py USER URL...`. Each line of input is a call, and gets an answer."""
import json
import os
import signal
import sqlite3
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
from anabranch import Aggregate, AggregateProjection, Client, Event, Login, LostEvents, Projection, Tls
from psycopg_pool import ConnectionPool

user, own, *others = sys.argv[1:]
secure: dict[str, Any] = {"tls": Tls(ca=Path("ca.pem").read_bytes()), "login": Login.password(user, "correct horse")}
client = Client([own], fallback_regions={"us": others} if others else None, **secure if "https" in own else {})
threads = ThreadPoolExecutor(100)


def connector(options: dict[str, Any]) -> Any:
    url = options["database"]
    if url.startswith("file:"):
        return partial(sqlite3.connect, url + "?mode=ro" * options.get("read_only", False), uri=True, timeout=3)
    if options.get("pool"):
        return getattr(ConnectionPool(url, min_size=1, max_size=1, open=True), options["pool"])
    return partial(psycopg.connect, url, autocommit=options.get("read_only", False))


class Model:
    """Projection with one row for each event, in the table that has its name. The type of an event may cause trouble."""

    def __init__(self, name: str, **options: Any) -> None:
        self.name, self.options, self.has_met_lock = name, options, False
        chosen = {key: options[key] for key in ("category", "types", "on_error", "give_up_after", "replaces", "count_losers", "with_truncations")
                  if key in options}
        chosen |= {role: getattr(self, role) for role in options.get("with", [])}
        kind, apply = (AggregateProjection, self.apply_aggregate) if options.get("aggregates") else (Projection, self.apply)
        self.projection = kind(client, name, connect=connector(options), reset=self.reset, apply=apply, **chosen)

    def reset(self, db: Any) -> None:
        time.sleep(self.options.get("reset_takes", 0))
        db.execute(f"CREATE TABLE IF NOT EXISTS {self.name} (note TEXT, subject TEXT, region TEXT, seq BIGINT)")
        db.execute(f"DELETE FROM {self.name}")

    def apply(self, db: Any, event: Event) -> None:
        if event.type == "$truncated":
            for each in event.json()["streams"]:
                # Each region may record the same deletion.
                db.execute(f"INSERT INTO {self.name} (note) SELECT 'before {each['before']}' EXCEPT SELECT note FROM {self.name}")
            return
        note = "(forgotten)" if event.is_forgotten else event.json()
        db.execute(f"INSERT INTO {self.name} VALUES ('{note}', '{event.metadata.get('$subject')}', '{event.region}', {event.dot.seq})")
        if event.type == "Bad":
            raise ZeroDivisionError(f"{note} isn't 100%? \0")
        if event.type == "BadSql":
            db.execute("SELECT * FROM nowhere")
        if event.type == "RollsBack":
            db.execute("INSERT OR ROLLBACK INTO anabranch_cursors SELECT * FROM anabranch_cursors")
        if event.type == "Hangs":
            time.sleep(600)
        if event.type == "Slow":
            time.sleep(3.5)
        if event.type == "Freezing" and self.options.get("freezes"):
            os.kill(os.getpid(), signal.SIGSTOP)
        if event.type == "AlwaysLocked" or (event.type == "Locked" and not self.has_met_lock):
            self.has_met_lock = True
            self.meet_lock(db)

    def meet_lock(self, db: Any) -> None:
        if isinstance(db, sqlite3.Cursor):
            with closing(sqlite3.connect(self.options["database"], uri=True, timeout=0)) as other:
                other.execute("BEGIN IMMEDIATE")
        db.execute("DO $$ BEGIN RAISE deadlock_detected; END $$")

    def apply_aggregate(self, db: Any, aggregate: Aggregate) -> None:
        if aggregate.stream.endswith("-bad"):
            raise ZeroDivisionError
        db.execute(f"INSERT INTO {self.name} (note) VALUES ('{aggregate.stream}')")

    def undo(self, db: Any, lost: list[LostEvents]) -> None:
        for each in lost:
            db.execute(f"DELETE FROM {self.name} WHERE region = '{each.region}' AND seq BETWEEN {each.first} AND {each.last}")

    def forget(self, db: Any, subject: str) -> None:
        db.execute(f"DELETE FROM {self.name} WHERE subject = '{subject}'")

    def switch(self, db: Any) -> None:
        db.execute("CREATE TABLE IF NOT EXISTS switches (note TEXT)")
        db.execute(f"INSERT INTO switches SELECT '{self.name} with ' || count(*) FROM {self.name}")

    def do(self, call: str, *args: Any) -> Any:
        match call:
            case "start":
                self.stop = threading.Event()
                self.running = threads.submit(self.projection.run, self.stop)
            case "stop":
                self.stop.set()
                self.running.result()
            case "join":
                self.running.result()
            case "rebuild":
                self.projection.rebuild()
            case "wait":
                self.projection.wait(bytes.fromhex(args[0]), args[1])
            case "status":
                status = self.projection.status()
                reason, event = (status.problem.reason, status.problem.event) if status.problem else ("", None)
                return {"lag": status.lag, "reason": reason, "stream": event and event.stream, "dead": status.dead_letters}
        return None


models: dict[int, Model] = {}
for line in sys.stdin:
    key, call, *args = json.loads(line)
    try:
        if call == "new":
            models[key] = Model(**args[0])
        answer = {"value": models[key].do(call, *args)}
    except Exception as error:
        text = " ".join([str(error), *getattr(error, "__notes__", [])])
        answer = {"error": type(error).__name__, "text": text, "stream": getattr(getattr(error, "event", None), "stream", None)}
    print(json.dumps(answer), flush=True)
