"""Copies the budgets into python.db, from the first region or the second. tables.py runs it."""
import json
import os
import sqlite3
import sys
from functools import partial
from pathlib import Path

from anabranch import AggregateProjection, Client, Login, Tls


def reset(db):
    db.execute("CREATE TABLE IF NOT EXISTS budgets (stream TEXT PRIMARY KEY, value TEXT)")
    db.execute("DELETE FROM budgets")


def apply(db, budget):
    db.execute("DELETE FROM budgets WHERE stream = ?", [budget.stream])
    if budget.exists:
        db.execute("INSERT INTO budgets VALUES (?, ?)", [budget.stream, json.dumps(budget.value)])


tls = Tls(ca=Path(os.environ["ANABRANCH_CA"]).read_bytes())
login = Login.password(os.environ["ANABRANCH_USER"], os.environ["ANABRANCH_PASSWORD"])
client = Client([sys.argv[1]], region="eu", fallback_regions={"us": [sys.argv[2]]}, tls=tls, login=login)
connect = partial(sqlite3.connect, "python.db", timeout=60)
AggregateProjection(client, "budgets", category="budget", connect=connect, reset=reset, apply=apply).run()
