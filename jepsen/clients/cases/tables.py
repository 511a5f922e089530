"""Runs the manual's page on SQL with TLS and log-in, through crashes, a partition and the failure of a region.

    PYTHON tables.py PORT PROJECT [troubles]

`aggregate sync` keeps tables in PostgreSQL. The interpreter PYTHON, and Node.js in the folder PROJECT, keep copies in SQLite.
Then the same nodes and database serve projection_troubles.py. With `troubles`, only that runs.
"""
import json
import os
import random
import re
import select
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from cluster import BINARY, SOON, Regions, eventually
from database_tls import check_tls
from projection_troubles import check_troubles

HERE = Path(__file__).resolve().parent
ROOT = Path(os.environ.get("ANABRANCH_CHECKOUT", HERE.parents[2]))
PAGE = (ROOT / "docs/develop/sql.md").read_text()
POSTGRES = Path(os.environ["POSTGRES"])
PASSWORD = "correct horse battery"


def block(language):
    return re.search(rf"(?ms)^```{language}\n(.*?)^```$", PAGE)[1]


class Store(Regions):
    """Regions eu and us, with one node each. The regions' certificates may do everything."""

    def __init__(self, port):
        Path("master.key").write_text(os.urandom(32).hex())
        settings = 'tls.api = true\nmaster-key-file = "master.key"'
        super().__init__("tables", port, sizes={"eu": 1, "us": 1}, settings=settings, folder=".")

    def url(self, region):
        return f"https://localhost:{self.ports[region][0]}"

    def endpoint_flags(self, region, ports):
        return ["--endpoint", self.url(region), "--ca", "ca.pem", "--cert", f"{region}.pem", "--key", f"{region}-key.pem"]

    def spend(self, region, who, amount, *flags):
        data = json.dumps({"at": "2027-02-10T00:00:00Z", "amount": str(amount)})
        self.must(region, "append", f"budget-{who}", "Spent", "--data", data, *flags)

    def rows(self, region, category="budget"):
        lines = self.must(region, "aggregate", "query", category, "--limit=0", "--json").splitlines()
        return {each["stream"]: each["value"] for each in map(json.loads, lines)}


class Database:
    """PostgreSQL with TLS and a password. It has one database for each region."""

    def __init__(self, folder, port):
        self.folder, self.port, self.server = Path(folder), port, None
        (self.folder / "password").write_text("secret")
        for name in ["eu.pem", "eu-key.pem"]:
            shutil.copy(name, folder)
            (self.folder / name).chmod(0o600)
        # PostgreSQL refuses to run as root.
        self.as_user = ["setpriv", "--reuid=nobody"] if os.getuid() == 0 else []
        for path in [self.folder, *self.folder.iterdir()] if self.as_user else []:
            shutil.chown(path, "nobody")
        initdb = ["-U", "shop", "--auth-local=trust", "--auth-host=scram-sha-256", "--pwfile=password", "-E", "UTF8"]
        subprocess.check_output([*self.as_user, POSTGRES / "initdb", *initdb, "--no-sync", "--no-locale", "data"], cwd=folder)

    def start(self, name: str | None = "eu", *more: str) -> None:
        """Serves with the certificate of this name, or without TLS."""
        tls = ["--ssl=on", f"--ssl_cert_file=../{name}.pem", f"--ssl_key_file=../{name}-key.pem", *more] if name else []
        settings = ["--listen_addresses=localhost", f"--port={self.port}", "--fsync=off", "--log_min_messages=panic", *tls]
        command = [*self.as_user, POSTGRES / "postgres", "-D", "data", "-k", self.folder, *settings]
        self.server = subprocess.Popen(command, cwd=self.folder)
        eventually("PostgreSQL serves", lambda: self.ask("postgres", "SELECT 1"))

    def stop(self, how=signal.SIGINT):
        self.server.send_signal(how)
        self.server.wait(SOON)

    def url(self, name):
        return f"postgres://shop:secret@localhost:{self.port}/{name}?sslmode=verify-full"

    def ask(self, name, sql):
        """Returns the output, or None after an error."""
        psql = [POSTGRES / "psql", "-h", self.folder, "-p", str(self.port), "-U", "shop", "-XAt", "-d", name, "-c", sql]
        done = subprocess.run(psql, capture_output=True, text=True, timeout=SOON)
        return done.stdout if done.returncode == 0 else None

    def rows(self, name, table="budget"):
        rows = self.ask(name, f'SELECT coalesce(jsonb_object_agg(stream, value), \'{{}}\') FROM "{table}"')
        return rows and json.loads(rows)


def sqlite_rows(file):
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(file, timeout=SOON)) as db:
        return {stream: json.loads(value) for stream, value in db.execute("SELECT * FROM budgets")}
    return None


class Drill:
    def __init__(self, store, database, stack):
        self.store, self.database, self.stack = store, database, stack

    def environment(self, region, user="analyst"):
        return os.environ | {
            "PATH": f"{Path(BINARY).parent}:{os.environ['PATH']}", "ANABRANCH_ENDPOINT": self.store.url(region),
            "ANABRANCH_CA": str(Path("ca.pem").resolve()), "ANABRANCH_USER": user, "ANABRANCH_PASSWORD": PASSWORD,
            "DATABASE_URL": self.database.url(region), "PGSSLROOTCERT": str(Path("ca.pem").resolve()),
        }

    def start(self, command, env, **options):
        process = self.stack.enter_context(subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL, **options))
        self.stack.callback(process.kill)
        return process

    def sync(self, region, *args):
        with open("sync.log", "a") as log:
            return self.start([BINARY, "aggregate", "sync", *args], self.environment(region), stderr=log)

    def refusal(self, *args, **env):
        command = [BINARY, "aggregate", "sync", *args]
        done = subprocess.run(command, env=self.environment("eu") | env, capture_output=True, text=True, timeout=SOON)
        assert done.returncode != 0, done
        return done.stderr

    def equal(self, what, region):
        """Waits until the table of eu and both copies in SQLite have the aggregates of a region."""
        copies = [lambda: self.database.rows("eu"), lambda: sqlite_rows("python.db"), lambda: sqlite_rows("node.db")]
        for nth, rows in enumerate(copies):
            eventually(f"copy {nth} {what}", lambda rows=rows: rows() == self.store.rows(region), pause=0.3)
        print(f"ok  each copy {what}", flush=True)

    def run(self, project):
        store, database = self.store, self.database
        store.must("eu", "access", "allow", "shop", "read,append,declare", "*")
        for category in ["budget", "order"]:
            store.must("eu", "access", "allow", "analyst", "read", category)
        for user in ["shop", "analyst"]:
            store.must("eu", "access", "password", user, input=PASSWORD)
            store.must("eu", "access", "assign", user, user, "--regions=2")
        for region in store.ports:
            database.ask("postgres", f"CREATE DATABASE {region}")
        *before, last = block("sh").splitlines()
        subprocess.run(["sh", "-ec", "\n".join(before)], cwd=ROOT, env=self.environment("eu", "shop"), check=True, stdout=subprocess.DEVNULL)
        first = self.start(last.split(), self.environment("eu"))
        eventually("the query gives the page's rows", lambda: database.ask("eu", block("sql")) == block("text"))
        first.terminate()
        assert first.wait(SOON) == 0
        self.refusals()
        check_tls(database, self.environment("eu"))
        regions = [store.url("eu"), store.url("us")]
        self.start([sys.executable, HERE / "budgets.py", *regions], self.environment("eu"))
        shutil.copy(HERE / "budgets.mjs", project)
        self.start(["node", project / "budgets.mjs", *regions], self.environment("eu"))
        self.crashes()
        self.sync("us", "budget")
        self.fail_over()
        self.changes()
        self.odd_values()
        self.indexes()
        self.silent_host()

    def refusals(self):
        assert "there is no definition" in self.refusal("order")
        assert "wages" in self.refusal("wages") and self.database.rows("eu", "wages") is None
        self.database.ask("eu", "CREATE TABLE mine AS SELECT 1 AS kept")
        assert "has not created it" in self.refusal("budget", "--table=mine")
        assert self.database.ask("eu", "SELECT kept FROM mine") == "1\n"
        assert "cannot be the name" in self.refusal("budget", "--table=x; DROP TABLE mine")
        assert "password" in self.refusal("budget", DATABASE_URL=self.database.url("eu").replace("secret", "wrong"))
        assert "--database-ca" in self.refusal("budget", PGSSLROOTCERT="us.pem")

    def crashes(self):
        arguments = ["budget", "--fallback-region", self.store.url("us")]
        dice = random.Random(1)
        for nth in range(12):
            copies = [self.sync("eu", *arguments) for _ in range(2)]
            for _ in range(3):
                self.store.spend(dice.choice(["eu", "us"]), f"u{dice.randrange(14)}", dice.randrange(1, 9999) / 100)
            if nth == 6:
                self.database.stop(signal.SIGQUIT)
                self.database.start()
            time.sleep(dice.random() / 10)
            for copy in copies:
                copy.kill()
        survivor = self.sync("eu", *arguments)
        self.store.spend("eu", "ada", 1, "--regions=2")
        self.equal("is whole after crashes", "eu")
        self.database.stop(signal.SIGQUIT)
        self.store.spend("eu", "ada", 2)
        self.database.start()
        self.equal("goes on after a crash of the database", "eu")
        assert survivor.poll() is None

    def fail_over(self):
        """Each region takes payments while the other one is down."""
        store = self.store
        store.kill("us")
        store.spend("eu", "cut-off", 500)
        self.equal("has the payment that only eu holds", "eu")
        store.kill("eu")
        store.start("us")
        store.spend("us", "bob", 700)
        self.equal("shows us after the failure of eu", "us")
        store.start("eu")
        eventually("the regions agree", lambda: store.rows("eu") == store.rows("us"))
        self.equal("has both payments after the partition", "eu")
        top = partial(self.database.ask, sql=block("sql"))
        eventually("both databases give the same rows", lambda: top("eu") == top("us"))
        assert top("us").startswith("budget-bob|775\nbudget-cut-off|500\n") and top("us").count("\n") == 10, top("us")

    def changes(self):
        store = self.store
        store.spend("eu", "person", 9, "--subject=p1")
        self.equal("has a new budget", "eu")
        store.must("eu", "forget", "p1")
        store.must("eu", "delete", "budget-bob")
        assert not {"budget-person", "budget-bob"} & store.rows("eu").keys()
        self.equal("loses the forgotten and deleted budgets", "eu")
        second = (ROOT / "examples/definitions/budget.toml").read_text().replace("version = 1", "version = 2")
        store.must("eu", "aggregate", "define", "-", input=second.replace("[fields]", '[fields]\nnote = "flag"'))
        eventually("version 2 is served", lambda: "note" in store.rows("eu")["budget-ada"])
        self.equal("follows a new definition", "eu")
        self.database.ask("eu", "DROP TABLE budget")
        store.spend("eu", "ada", 3)
        self.equal("is filled again after the table was dropped", "eu")
        self.database.ask("eu", "DROP TABLE budget; CREATE TABLE budget (stream text PRIMARY KEY, version bigint, value jsonb)")
        store.spend("eu", "ada", 4)
        self.equal("is filled again after the table was replaced", "eu")
        assert self.database.ask("eu", "CREATE VIEW top AS SELECT stream FROM budget; TRUNCATE budget")
        self.equal("is filled again after TRUNCATE", "eu")
        assert self.database.ask("eu", "SELECT count(*) > 1 FROM top") == "t\n"
        store.must("eu", "retention", "set", "--category=budget", "--max-idle=1s", "--yes")
        eventually("all budgets expire", lambda: not store.rows("eu"), pause=1)
        self.equal("loses the expired budgets", "eu")

    def odd_values(self):
        self.store.must("eu", "aggregate", "define", "-", input='{"category":"order","version":1,"fields":{"r":"lww-register"}}')
        for stream, value in {"order-1": '"\\u0000"', "order-o'neil\\": "0.12345678901234567890123", "order-3": '"ü\\"}"'}.items():
            self.store.must("eu", "aggregate", "do", stream, f"r = {value}")
        assert "belongs to the category budget; choose another table" in self.refusal("order", "--table=budget")
        self.sync("eu", "order")
        wanted = "order-1|\norder-3|ü\"}\norder-o'neil\\|0.12345678901234567890123\n"
        query = 'SELECT stream, value->>\'r\' FROM "order" ORDER BY 1'
        eventually("one bad value stops only its row", lambda: self.database.ask("eu", query) == wanted)
        assert "order-1: its value is NULL" in Path("sync.log").read_text()
        eventually("the blank row is counted", lambda: self.worker("order").get("parked") == 1)
        print("ok  a value that jsonb refuses stops only its row")

    def worker(self, table):
        workers = map(json.loads, self.store.must("eu", "workers", "--json").splitlines())
        return next((each for each in workers if each["name"] == f"aggregates.{table}"), {})

    def indexes(self):
        self.store.must("eu", "delete", "order-3")
        self.store.must("eu", "aggregate", "do", "order-o'neil\\", "r = 7")
        copy = self.sync("eu", "order", "--table=indexed")
        rows = {"order-1": None, "order-o'neil\\": {"r": 7}}
        eventually("the table is filled", lambda: self.database.rows("eu", "indexed") == rows)
        assert self.database.ask("eu", "CREATE INDEX whole ON indexed (((value->>'r')::bigint))")
        self.store.must("eu", "aggregate", "do", "order-o'neil\\", "r = 7.5")
        assert copy.wait(SOON) != 0 and self.database.rows("eu", "indexed") == rows
        assert "its indexes: whole" in self.worker("indexed")["problem"]["reason"]
        print("ok  an index that refuses a value is named, and blanks no row")

    def silent_host(self):
        """The first host is a proxy. It records what it passes on, and then stalls."""
        sent, stalls = bytearray(), threading.Event()
        proxy = self.stack.enter_context(socket.create_server(("127.0.0.1", 0)))

        def serve():
            with proxy.accept()[0] as near, socket.create_connection(("localhost", self.database.port)) as far:
                while ready := select.select([near, far], [], [])[0]:
                    if stalls.is_set():
                        # The server ends the open transaction, as a promoted replica has none.
                        far.close()
                        return time.sleep(600)
                    data = ready[0].recv(65536)
                    (far if ready[0] is near else near).sendall(data)
                    sent.extend(data if ready[0] is near else b"")
            return None

        threading.Thread(target=serve, daemon=True).start()
        hosts = f"127.0.0.1:{proxy.getsockname()[1]},localhost:{self.database.port}"
        url = f"postgres://shop:secret@{hosts}/eu?sslmode=disable&connect_timeout=2"
        self.sync("eu", "order", "--table=moved", "--database", url)
        eventually("the table is filled", lambda: self.database.rows("eu", "moved"))
        assert b"SET LOCAL idle" in sent and b"SET idle" not in sent
        stalls.set()
        self.store.must("eu", "aggregate", "do", "order-4", "r = 4")
        eventually("the second host gets the row", lambda: "order-4" in self.database.rows("eu", "moved"))
        print("ok  a silent host is left, and no setting outlives a transaction")


def main(port, project, part=None):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    project = Path(project).absolute()
    with ExitStack() as stack:
        os.chdir(stack.enter_context(TemporaryDirectory()))
        store = stack.enter_context(Store(int(port)))
        store.start("eu", "us")
        database = Database(stack.enter_context(TemporaryDirectory()), int(port) + 8)
        database.start()
        stack.callback(database.stop)
        try:
            with ExitStack() as processes:
                if part != "troubles":
                    Drill(store, database, processes).run(project)
        except BaseException:
            with suppress(OSError):
                print(Path("sync.log").read_text())
            raise
        check_troubles(store, database, project)


main(*sys.argv[1:])
