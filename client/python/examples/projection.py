"""Keeps the balance of each account in SQLite. Each event counts exactly once, even if this program is killed.

    python client/python/examples/projection.py balances.db http://127.0.0.1:7101
    anabranch append account-ada Deposited --data '{"amount": 5}'
"""
import sqlite3
import sys

from anabranch import Client, Event, Projection


def connect() -> sqlite3.Connection:
    connection = sqlite3.connect(path)
    # With WAL, a slow query does not hold the projection up.
    connection.execute("PRAGMA journal_mode = WAL")
    return connection


def reset(db: sqlite3.Cursor) -> None:
    db.execute("DROP TABLE IF EXISTS balances")
    db.execute("CREATE TABLE balances (account TEXT PRIMARY KEY, balance INTEGER NOT NULL)")


def apply(db: sqlite3.Cursor, event: Event) -> None:
    db.execute(
        "INSERT INTO balances VALUES (?, ?) ON CONFLICT (account) DO UPDATE SET balance = balance + excluded.balance",
        (event.stream, event.json()["amount"]),
    )


path, *endpoints = sys.argv[1:]
Projection(
    Client(endpoints), "balances", connect=connect, reset=reset, apply=apply,
    category="account", types=["Deposited"],
).run()
