"""Copies of two projections, into PostgreSQL and SQLite. The process freezes within their first transactions."""

import os
import signal
import sqlite3
from pathlib import Path
from threading import Barrier, Thread

import psycopg
from anabranch import Client, Login, Projection, Tls
from service import SETTINGS

client = Client(
    [f"https://127.0.0.1:{SETTINGS['regions'][0]['api']}"], tls=Tls(ca=Path(SETTINGS["ca"]).read_bytes()),
    login=Login.password(SETTINGS["user"], SETTINGS["password"]),
)
freezing = Barrier(2, lambda: os.kill(os.getpid(), signal.SIGSTOP))
for name, connect in [
    ("replaced", lambda: psycopg.connect(host=SETTINGS["postgres"], user="postgres")),
    ("blocked", lambda: sqlite3.connect("blocked.db")),
]:
    copy = Projection(
        client, name, category="frozen", connect=connect, reset=lambda db: db.execute("CREATE TABLE users (name TEXT)"),
        apply=lambda *_: freezing.wait(),
    )
    Thread(target=copy.run).start()
