"""The parts of a check in projection_troubles.py: a process with projections, their database, and a writer of events."""
import itertools
import json
import select
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import cached_property, partial
from pathlib import Path
from subprocess import Popen
from typing import Any

import psycopg
from anabranch import Client, Tls, event
from anabranch.v1.workers_pb2 import ListWorkersRequest
from cluster import SOON, eventually, running

HERE = Path(__file__).resolve().parent
numbers = itertools.count(1)


class Tables:
    """An empty file of SQLite, or an empty schema of PostgreSQL."""

    def __init__(self, kind: str, postgres_url: str) -> None:
        self.is_sqlite = kind == "sqlite"
        self.name = f"tables{next(numbers)}"
        self._own_url = f"{postgres_url}&sslrootcert=ca.pem&options=-csearch_path%3D{self.name}"
        self.url = f"file:{self.name}.db" if self.is_sqlite else f"{self._own_url}&application_name={self.name}"
        self.db = self.connect(autocommit=True)
        self.ask("PRAGMA user_version = 1" if self.is_sqlite else f"CREATE SCHEMA {self.name}")

    def connect(self, *, autocommit: bool = False) -> Any:
        if self.is_sqlite:
            return sqlite3.connect(self.url, uri=True, timeout=SOON, isolation_level=None, check_same_thread=False)
        return psycopg.connect(self._own_url, autocommit=autocommit)

    def ask(self, sql: str) -> list[Any]:
        cursor = self.db.execute(sql)
        return cursor.fetchall() if cursor.description else []

    def notes(self, table: str) -> list[str] | None:
        with suppress(sqlite3.OperationalError, psycopg.errors.UndefinedTable):
            return sorted(note for (note,) in self.ask(f"SELECT note FROM {table}"))
        return None

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Keeps all readers and writers away from the cursors."""
        with closing(self.connect()) as db:
            db.execute("BEGIN EXCLUSIVE" if self.is_sqlite else "LOCK TABLE anabranch_cursors")
            yield


class Model:
    """A projection in the process of projector.py or projector.mjs."""

    def __init__(self, process: Popen[str], tables: Tables, options: dict[str, Any]) -> None:
        self.process, self.tables, self.name, self.key = process, tables, options["name"], next(numbers)
        self.do("new", {"database": tables.url} | options)

    def do(self, call: str, *args: Any) -> Any:
        answer = self._ask(call, *args)
        assert "value" in answer, f"{call} of {self.name} gave {answer}"
        return answer["value"]

    def fails(self, call: str, *args: Any, error: str = "", saying: str = "") -> dict[str, Any]:
        answer = self._ask(call, *args)
        assert "error" in answer and error in answer["error"] and saying in answer["text"], f"{call} of {self.name} gave {answer}"
        return answer

    def started(self) -> "Model":
        self.do("start")
        return self

    def has(self, *notes: str) -> None:
        eventually(f"{self.name} has {notes}", lambda: self.tables.notes(self.name) == sorted(notes))

    def shows(self, words: str) -> None:
        eventually(f"{self.name} shows '{words}'", lambda: words in self.do("status")["reason"])

    def is_well(self, dead: int = 0) -> None:
        well = {"lag": 0, "reason": "", "stream": None, "dead": dead}
        eventually(f"{self.name} has no lag and no problem", lambda: self.do("status") == well)

    def _ask(self, *call: Any) -> dict[str, Any]:
        print(json.dumps([self.key, *call]), file=self.process.stdin, flush=True)
        assert select.select([self.process.stdout], [], [], SOON)[0], f"this took too long: {call} of {self.name}"
        return json.loads(self.process.stdout.readline() or '{"error": "", "text": "the process has ended"}')


class Bench(ExitStack):
    """Processes of one language. Each bench has its own category, and its own names of projections."""

    def __init__(self, language: str, project: Path, store: Any, postgres_url: str) -> None:
        super().__init__()
        self.program = [sys.executable, HERE / "projector.py"] if language == "python" else ["node", project / "projector.mjs"]
        self.urls = {region: store.url(region) for region in store.ports}
        self.must = partial(store.must, "eu")
        self.postgres_url = postgres_url
        self.category = f"{language}{next(numbers)}"
        self.log = Path(f"{self.category}.log")
        self.client = self.admin("eu")

    @cached_property
    def process(self) -> Popen[str]:
        return self.spawn(*self.urls.values())

    def admin(self, region: str) -> Client:
        tls = Tls(*(Path(name).read_bytes() for name in ["ca.pem", f"{region}.pem", f"{region}-key.pem"]))
        return self.enter_context(closing(Client([self.urls[region]], tls=tls, timeout=SOON)))

    def spawn(self, *urls: str, user: str = "projector") -> Popen[str]:
        return self.enter_context(running(*self.program, user, *urls, stderr=self.enter_context(self.log.open("a"))))

    def tables(self, kind: str) -> Tables:
        tables = Tables(kind, self.postgres_url)
        self.callback(tables.db.close)
        return tables

    def model(self, tables: Tables, name: str, *roles: str, process: Popen[str] | None = None, **options: Any) -> Model:
        defaults = {"name": f"{self.category}_{name}", "category": self.category, "with": roles}
        return Model(process or self.process, tables, defaults | options)

    def append(self, *notes: str, type: str = "Noted", regions: int = 1, **options: Any) -> str:
        """Appends an event for each note, and returns the session token."""
        events = [event(f"{self.category}-{type}", type, note, **options) for note in notes]
        self.client.append(events, regions=regions, regions_within=60)
        return self.token()

    def token(self) -> str:
        return self.client.session_token().hex()

    def reported(self, model: Model) -> Any:
        """Returns what `anabranch workers` shows of a projection."""
        answer = self.client._calls.regions.own.current.workers.List(ListWorkersRequest(only_reported=True), timeout=SOON)
        return next((each for each in answer.workers if each.name == model.name), None)
