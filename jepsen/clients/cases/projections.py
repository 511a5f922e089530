"""Kills the example projections again and again, and checks that each event counts exactly once."""
import os
import shutil
import signal
import socket
import sqlite3
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from subprocess import call, check_output
from tempfile import TemporaryDirectory
from threading import Thread

from cluster import SOON, Pipe, eventually, running

# Each event has its own account, so a balance is the number of times that the event was applied.
ACCOUNTS = [f"account-{nth:02}" for nth in range(60)]
POSTGRES = Path(os.environ["POSTGRES"])
SOCKET = ".s.PGSQL.5432"
# Runs a program, and kills it just before its SQL statement number argv[1]. BEGIN and COMMIT count too.
KILLER = """
import itertools, os, runpy, signal, sqlite3, sys
_, fatal, *sys.argv = sys.argv
def connect(path, connect=sqlite3.connect, count=itertools.count(1)):
    db = connect(path)
    db.set_trace_callback(lambda _: next(count) == int(fatal) and os.kill(os.getpid(), signal.SIGKILL))
    return db
sqlite3.connect = connect
runpy.run_path(sys.argv[0])
"""


class Sqlite:
    """The Python example."""

    def __init__(self, endpoint):
        self.example = [Path(__file__).parent / "../../../client/python/examples/projection.py", "balances.db", endpoint]

    def run(self):
        return running(sys.executable, *self.example)

    def kill_at(self, statement):
        with running(sys.executable, "-c", KILLER, str(statement), *self.example) as process:
            return process.wait(SOON)

    def balances(self):
        with closing(sqlite3.connect("balances.db", timeout=SOON)) as db:
            return dict(db.execute("SELECT * FROM balances"))


class Postgres:
    """The Rust example. `folder` has the socket of the database."""

    def __init__(self, endpoint, folder):
        self.example = [Path(os.environ["ANABRANCH_EXAMPLES"], "projection"), endpoint]
        self.folder = folder

    def run(self, host=None):
        return running(*self.example, env={"DATABASE_URL": f"host={host or self.folder} user=postgres"})

    def kill_at(self, statement):
        with TemporaryDirectory() as host, socket.create_server(f"{host}/{SOCKET}", family=socket.AF_UNIX) as listener:
            listener.settimeout(SOON)
            with self.run(host) as process:
                Thread(target=self.relay, args=(listener.accept()[0], process, statement), daemon=True).start()
                return process.wait(SOON)

    def relay(self, client, process, fatal):
        """Passes statements on, and kills the process at number `fatal`. Counts from the first transaction."""
        server = socket.socket(socket.AF_UNIX)
        server.connect(f"{self.folder}/{SOCKET}")
        Pipe(server, client)
        count = 0
        while count < fatal and (data := client.recv(16384)):
            if count or b"BEGIN" in data:
                count += 1
            if count == fatal:
                process.kill()
                if b"COMMIT" in data:
                    # The next process starts while this commit is still on its way.
                    time.sleep(0.5)
            server.sendall(data)
        server.shutdown(socket.SHUT_WR)

    def balances(self):
        psql = [POSTGRES / "psql", "-h", self.folder, "-U", "postgres", "-XAtF", " ", "-c", "SELECT * FROM balances"]
        rows = map(str.split, check_output(psql, text=True, timeout=SOON).splitlines())
        return {account: int(balance) for account, balance in rows}


@contextmanager
def postgres_server():
    """Runs an empty database, and yields the folder of its socket."""
    with TemporaryDirectory() as folder:
        as_user = []
        # PostgreSQL refuses to run as root. With `user=`, Python would fork, and gRPC's threads can abort a fork.
        if os.getuid() == 0:
            shutil.chown(folder, "nobody")
            as_user = ["setpriv", "--reuid=nobody"]
        initdb = [POSTGRES / "initdb", "-U", "postgres", "-A", "trust", "--no-sync", "--no-locale", "."]
        check_output([*as_user, *initdb], cwd=folder)
        settings = ["--listen_addresses=", "--fsync=off", "--log_min_messages=panic"]
        with running(*as_user, POSTGRES / "postgres", "-D", folder, "-k", folder, *settings, cwd=folder) as server:
            try:
                eventually("PostgreSQL serves", lambda: call([POSTGRES / "pg_isready", "-qh", folder]) == 0)
                yield folder
            finally:
                # Unlike a kill, this frees the shared memory.
                server.send_signal(signal.SIGINT)
                server.wait(SOON)


def check(projection):
    name = f"the projection into {type(projection).__name__}"
    for nth in range(20):
        assert projection.kill_at(5 + nth) == -signal.SIGKILL, f"{name} ended by itself"
    assert 0 < len(projection.balances()) < len(ACCOUNTS), f"{name} must be killed in the middle of the work"
    with projection.run():
        eventually(f"{name} has the last event", lambda: ACCOUNTS[-1] in projection.balances())
    assert projection.balances() == dict.fromkeys(ACCOUNTS, 1), f"{name} has {projection.balances()}"
    print(f"ok  {name} was killed 20 times: nothing is missing, nothing counts twice")


def check_projections(endpoint):
    from anabranch import Client, event

    # Large events make small batches, so the kills fall before, inside and between transactions.
    with closing(Client([endpoint], timeout=SOON)) as client:
        for account in ACCOUNTS:
            client.append([event(account, "Deposited", {"amount": 1, "note": "x" * 100_000})])
    with ThreadPoolExecutor() as threads:
        sqlite = threads.submit(check, Sqlite(endpoint))
        with postgres_server() as folder:
            check(Postgres(endpoint, folder))
        sqlite.result()
