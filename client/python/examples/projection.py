"""Keeps the balance of each account in SQLite. Each event counts exactly once, even if this program is killed.

    python client/python/examples/projection.py balances.db http://127.0.0.1:7101
    anabranch append account-ada Deposited --data '{"amount": 5}'

The balances and the cursor change in one transaction, so a crash keeps both changes or neither. Run only one
copy of this program for each database.
"""
import sqlite3
import sys

from anabranch import Client

path, *endpoints = sys.argv[1:]
db = sqlite3.connect(path)
db.execute("CREATE TABLE IF NOT EXISTS balances (account TEXT PRIMARY KEY, balance INTEGER NOT NULL)")
db.execute("CREATE TABLE IF NOT EXISTS cursors (projection TEXT PRIMARY KEY, cursor BLOB NOT NULL)")
saved = db.execute("SELECT cursor FROM cursors WHERE projection = 'balances'").fetchone()

cursor = saved[0] if saved else None
for batch in Client(endpoints).follow(category="account", types=["Deposited"], cursor=cursor, payloads_required=True):
    with db:  # one transaction
        for event in batch.events:
            db.execute(
                "INSERT INTO balances VALUES (?, ?)"
                " ON CONFLICT (account) DO UPDATE SET balance = balance + excluded.balance",
                (event.stream, event.json()["amount"]),
            )
        db.execute("REPLACE INTO cursors VALUES ('balances', ?)", (batch.cursor,))
