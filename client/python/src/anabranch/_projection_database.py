"""Connections to SQLite and PostgreSQL, behind the few calls that a projection needs."""
import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Any, TypeVar

# SQLITE_BUSY, LOCKED, NOMEM, IOERR, FULL and PROTOCOL.
_PASSING_IN_SQLITE = {5, 6, 7, 10, 13, 15}
# Lost connection, transaction timeout, serialization or deadlock, lack of resources, lock, cancel or shutdown, I/O.
_PASSING_IN_POSTGRES = ("080", "25P03", "25P04", "40001", "40P01", "53", "55P03", "57", "58030")
_DAY = 86_400

E = TypeVar("E", bound=Exception)


class Interrupted(Exception):
    """The database has failed for a reason that passes by itself. The driver's error is the cause."""


@dataclass
class Limits:
    """Time limits of PostgreSQL, in seconds."""

    lock: float  # longest wait for a lock; 0: the setting of the connection
    idle: float = 3  # longest pause within a transaction, after which another copy can take over


class Database:
    """One connection. `cursor` is what the application's functions get."""

    def __init__(self, connection: Any, limits: Limits) -> None:
        self._connection = connection
        self._limits = limits
        self.cursor = connection.cursor()
        self._is_sqlite = hasattr(self.cursor, "executescript")

    @staticmethod
    @contextmanager
    def open(connect: Callable[[], Any], limits: Limits) -> Iterator["Database"]:
        """Yields a new connection, and closes it. Turns errors that pass by themselves into `Interrupted`."""
        db = None
        with ExitStack() as stack:
            try:
                db = Database(_enter(connect(), stack), limits)
                yield db
            except Exception as error:
                if db._is_interrupted(error) if db else _is_passing(error):
                    raise Interrupted(str(error)) from error
                raise

    def create(self, table: str) -> None:
        """Runs a statement that creates a table unless it exists."""
        try:
            with self.transaction():
                self.change(table)
        except Exception as error:
            if self._is_interrupted(error):
                raise
            # In PostgreSQL, it fails if another copy creates the table at the same time.
            with self.transaction():
                self.change(table)

    def change(self, sql: str, *values: object) -> int:
        """Runs a statement with `?` for each value, and returns the number of changed rows."""
        self.cursor.execute(sql if self._is_sqlite else sql.replace("?", "%s"), values)
        return self.cursor.rowcount

    def text(self, sql: str, *values: object) -> str | None:
        """Runs a query of one column, and returns its first value."""
        self.change(sql, *values)
        for row in self.cursor.fetchall():
            (value,) = row.values() if isinstance(row, dict) else row
            # A database with the encoding SQL_ASCII gives bytes.
            return value.decode() if isinstance(value, bytes) else value
        return None

    def has_table(self, name: str) -> bool:
        in_sqlite = "SELECT name FROM sqlite_master WHERE name = ?"
        return self.text(in_sqlite if self._is_sqlite else "SELECT CAST(to_regclass(?) AS TEXT)", name) is not None

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Commits at the end of the block, or rolls back after an error."""
        with self.reading():
            # This begins a transaction in every mode of sqlite3. PostgreSQL refuses it with autocommit.
            self.change("SAVEPOINT anabranch")
            yield
            self._end_savepoint("RELEASE anabranch")

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Runs a block within the time limits, and leaves no transaction open. It also works with autocommit."""
        began = time.monotonic()
        try:
            # The application may have closed the last cursor, or have changed its type of rows.
            with closing(self._connection.cursor()) as self.cursor:
                if not self._is_sqlite:
                    self._set_limits()
                yield
            self._connection.commit()
        except BaseException:
            with suppress(Exception):
                self._connection.rollback()
            # The server's reason for ending a connection does not always arrive, so the time decides.
            if self._is_lost() and time.monotonic() - began >= self._limits.idle:
                self._limits.idle = min(self._limits.idle * 2, _DAY)
            raise

    def attempt(self, work: Callable[[], object], tolerated: type[E]) -> E | None:
        """Runs `work` within a transaction. After a tolerated error, rolls only its changes back, and returns that."""
        self.change("SAVEPOINT anabranch_attempt")
        failure = None
        try:
            work()
        except tolerated as error:
            if self._is_interrupted(error):
                raise
            self._end_savepoint("ROLLBACK TO anabranch_attempt")
            failure = error
        self._end_savepoint("RELEASE anabranch_attempt")
        return failure

    def _is_lost(self) -> bool:
        return bool(getattr(self._connection, "closed", False))

    def _is_interrupted(self, error: Exception) -> bool:
        return _is_passing(error) or self._is_lost()

    def _set_limits(self) -> None:
        self.change(f"SET LOCAL idle_in_transaction_session_timeout = {round(self._limits.idle * 1000)}")
        if self._limits.lock:
            self.change(f"SET LOCAL lock_timeout = {round(self._limits.lock * 1000)}")

    def _end_savepoint(self, sql: str) -> None:
        try:
            self.change(sql)
        except Exception as error:
            if self._is_interrupted(error):
                raise
            raise RuntimeError(
                f"the projection's transaction has failed: {error}. Your functions must not roll back, or hide an error"
                " of the database. If one of them commits, as `executescript` does, remove that and rebuild"
            ) from error


def _is_passing(error: BaseException) -> bool:
    """Returns true for an error of the database that passes by itself, also if it is the cause of another error."""
    if isinstance(error, sqlite3.OperationalError):
        # Python 3.10 gives no code.
        return sys.version_info < (3, 11) or getattr(error, "sqlite_errorcode", 0) & 0xFF in _PASSING_IN_SQLITE
    kinds = {each.__name__ for each in type(error).__mro__ if each.__module__.startswith("psycopg")}
    if kinds:
        state = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
        return state.startswith(_PASSING_IN_POSTGRES) if state else "OperationalError" in kinds
    cause = error.__cause__
    return isinstance(error, MemoryError) or (cause is not None and cause is not error and _is_passing(cause))


def _enter(opened: Any, stack: ExitStack) -> Any:
    """Returns the connection in the result of `connect`, and lets `stack` give it back."""
    if hasattr(opened, "cursor"):
        # A connection from `getconn` of psycopg_pool names its pool. Closing it would leave its place there in use.
        pool = getattr(opened, "_pool", None)
        stack.callback((lambda: pool.putconn(opened)) if pool and hasattr(pool, "putconn") else opened.close)
        return opened
    connection = stack.enter_context(opened) if hasattr(opened, "__enter__") else None
    if not hasattr(connection, "cursor"):
        raise TypeError("connect must return a connection, or a context manager for one, as `pool.connection` does")
    return connection
