// Connections to SQLite and PostgreSQL, behind the few calls that a projection needs.
//
// The work of a transaction is a generator that yields each result that it needs. With PostgreSQL, these are awaited.
// With SQLite, nothing else runs meanwhile: another connection of this process would block the event loop while it
// waits for the lock.
import { setTimeout as sleep } from "node:timers/promises";
import { types } from "node:util";

/** Connection of `better-sqlite3` or `node:sqlite`. */
export interface SqliteConnection {
  prepare(sql: string): { all(): unknown[] };
  exec(sql: string): unknown;
  close(): unknown;
}

/** Connected `Client` of `pg`, or one from `pool.connect()`. */
export interface PostgresConnection {
  query(sql: string): Promise<{ rows: unknown[] }>;
  on(event: "error", listener: () => void): unknown;
  off(event: "error", listener: () => void): unknown;
  release?(isBroken: boolean): void;
  end?(): Promise<void>;
}

export type Connection = SqliteConnection | PostgresConnection;

export type Steps<T = void> = Generator<unknown, T, any>;
type Value = string | number;

/** SQLITE_BUSY, LOCKED, NOMEM, IOERR, FULL and PROTOCOL, as `node:sqlite` numbers them. */
const PASSING_IN_SQLITE = [5, 6, 7, 10, 13, 15];
const PASSING_IN_BETTER_SQLITE = /^SQLITE_(BUSY|LOCKED|NOMEM|IOERR|FULL|PROTOCOL)/;
/** Lost connection, transaction timeout, serialization or deadlock, lack of resources, lock, cancel or shutdown, I/O. */
const PASSING_IN_POSTGRES = /^(080..|25P0[34]|40001|40P01|53...|55P03|57...|58030)$/;
const BUSY_PAUSE_MS = 20;
const DAY_MS = 86_400_000;

/** The database has failed for a reason that passes by itself. The driver's error is the cause. */
export class Interrupted extends Error {
  constructor(cause: unknown) {
    super(Object(cause).message, { cause });
  }
}

export class Limits {
  /** Longest pause within a transaction of PostgreSQL, after which another copy can take over. */
  idleMs = 3000;
  /** `lockMs` is the longest wait for a lock. 0: the setting of the connection. */
  constructor(readonly lockMs: number) {}
}

export class Database<C extends Connection = Connection> {
  private readonly sqlite?: SqliteConnection;
  private readonly postgres?: PostgresConnection;
  private isLost = false;

  private constructor(readonly connection: C, private readonly limits: Limits) {
    const some: Connection = Object(connection);
    // A pool would spread a transaction over several connections.
    if (!("prepare" in some || "query" in some) || "totalCount" in some) {
      throw new TypeError("connect must return a new connection of SQLite or pg, such as `pool.connect()`");
    }
    if ("prepare" in some) this.sqlite = some;
    else this.postgres = some;
  }

  /** Gives `work` a new connection, and closes it. Turns errors that pass by themselves into `Interrupted`. */
  static async use<C extends Connection, T>(
    connect: () => C | Promise<C>, limits: Limits, work: (db: Database<C>) => Promise<T>,
  ): Promise<T> {
    let db: Database<C>;
    try {
      db = new Database(await connect(), limits);
    } catch (error) {
      throw isPassing(error) || isUnreachable(error) ? new Interrupted(error) : error;
    }
    // Without a listener, a lost connection would end the process.
    const onError = () => (db.isLost = true);
    db.postgres?.on("error", onError);
    let isBroken = true;
    try {
      const result = await work(db);
      isBroken = false;
      return result;
    } catch (error) {
      throw db.isInterrupted(error) ? new Interrupted(error) : error;
    } finally {
      db.sqlite?.close();
      if (db.postgres?.release) db.postgres.release(isBroken);
      else await db.postgres?.end?.();
      if (!isBroken) db.postgres?.off("error", onError);
    }
  }

  /** Runs a statement that creates a table unless it exists. */
  async create(table: string): Promise<void> {
    await this.transaction(this.change(table)).catch((error: unknown) => {
      if (this.isInterrupted(error)) throw error;
      // In PostgreSQL, it fails if another copy creates the table at the same time.
      return this.transaction(this.change(table));
    });
  }

  /** Commits after `work`, or rolls back after an error. */
  transaction<T>(work: Steps<T>): Promise<T> {
    const guarded = this.guarded(work);
    return this.sqlite ? this.inSqlite(this.sqlite, "BEGIN IMMEDIATE", guarded) : this.inPostgres(this.postgres!, guarded);
  }

  /** Does as `transaction`, for work that only reads. */
  reading<T>(work: Steps<T>): Promise<T> {
    const begin = "BEGIN; SELECT 1 FROM sqlite_master LIMIT 1";
    return this.sqlite ? this.inSqlite(this.sqlite, begin, work) : this.inPostgres(this.postgres!, work);
  }

  /** Runs a statement with `?` for each value, and returns the number of changed rows. */
  *change(sql: string, ...values: Value[]): Steps<number> {
    if (this.sqlite) return Number((this.sqlite.prepare(sql) as any).run(...values).changes);
    return (yield this.query(sql, values)).rowCount;
  }

  /** Runs a query of one column, and returns its first value. */
  *text(sql: string, ...values: Value[]): Steps<string | undefined> {
    const rows = this.sqlite ? (this.sqlite.prepare(sql) as any).all(...values) : (yield this.query(sql, values)).rows;
    return Object.values<string | null>(rows[0] ?? {})[0] ?? undefined;
  }

  *hasTable(name: string): Steps<boolean> {
    const sql = this.sqlite ? "SELECT name FROM sqlite_master WHERE name = ?" : "SELECT CAST(to_regclass(?) AS TEXT)";
    return (yield* this.text(sql, name)) !== undefined;
  }

  /** Calls a function of the application. `failed` makes the error that stands for one of its errors. */
  *call(step: (connection: C) => unknown, failed = (error: unknown) => error): Steps {
    let result;
    try {
      result = yield step(this.connection);
    } catch (error) {
      throw failed(error);
    }
    if (types.isGeneratorObject(result)) throw new TypeError("`apply`, `reset` and the others must not be generators");
    if (!types.isPromise(result)) return;
    result.catch(() => {});
    throw new TypeError("with SQLite, `apply`, `reset` and the others must not be async");
  }

  /** Runs `work` within a transaction. After a tolerated error, rolls only its changes back, and returns that. */
  *attempt<E>(work: Steps, tolerated: new (...values: never[]) => E): Steps<E | undefined> {
    yield* this.change("SAVEPOINT anabranch_attempt");
    let failure;
    try {
      yield* work;
    } catch (error) {
      if (!(error instanceof tolerated) || this.isInterrupted(error)) throw error;
      yield* this.endSavepoint("ROLLBACK TO anabranch_attempt");
      failure = error;
    }
    yield* this.endSavepoint("RELEASE anabranch_attempt");
    return failure;
  }

  isInterrupted(error: unknown): boolean {
    return isPassing(error) || this.isLost;
  }

  private query(sql: string, values: Value[]): Promise<unknown> {
    let count = 0;
    return (this.postgres as any).query(sql.replaceAll("?", () => `$${++count}`), values);
  }

  /** The savepoint is gone if the work has ended the transaction. */
  private *guarded<T>(work: Steps<T>): Steps<T> {
    yield* this.change("SAVEPOINT anabranch");
    const result = yield* work;
    yield* this.endSavepoint("RELEASE anabranch");
    return result;
  }

  private *endSavepoint(sql: string): Steps {
    try {
      yield* this.change(sql);
    } catch (cause) {
      if (this.isInterrupted(cause)) throw cause;
      const advice = "Your functions must not hide an error of PostgreSQL. If one of them commits, remove that and rebuild";
      throw new Error(`the projection's transaction has failed: ${cause}. ${advice}`, { cause });
    }
  }

  private async inSqlite<T>(db: SqliteConnection, begin: string, work: Steps<T>): Promise<T> {
    const deadline = performance.now() + this.limits.lockMs;
    for (;;) {
      try {
        if (this.limits.lockMs > 0) withoutWaiting(db, begin);
        else db.exec(begin);
        break;
      } catch (error) {
        rollBack(db);
        if (!isPassing(error) || performance.now() >= deadline) throw error;
        await sleep(BUSY_PAUSE_MS);
      }
    }
    try {
      let step = work.next();
      while (!step.done) step = work.next(step.value);
      db.exec("COMMIT");
      return step.value;
    } catch (error) {
      rollBack(db);
      throw error;
    }
  }

  private async inPostgres<T>(db: PostgresConnection, work: Steps<T>): Promise<T> {
    const { idleMs, lockMs } = this.limits;
    const began = performance.now();
    try {
      const lockLimit = lockMs > 0 ? `; SET LOCAL lock_timeout = ${lockMs}` : "";
      await db.query(`BEGIN; SET LOCAL idle_in_transaction_session_timeout = ${idleMs}${lockLimit}`);
      let step = work.next();
      while (!step.done) step = await Promise.resolve(step.value).then((value) => work.next(value), (error) => work.throw(error));
      await db.query("COMMIT");
      return step.value;
    } catch (error) {
      await db.query("ROLLBACK").catch(() => (this.isLost = true));
      // The server's reason for ending a connection does not always arrive, so the time decides.
      if (this.isLost && performance.now() - began >= idleMs) this.limits.idleMs = Math.min(idleMs * 2, DAY_MS);
      throw error;
    }
  }
}

/** Runs a statement that fails if the database is busy. SQLite's own wait would block the event loop. */
function withoutWaiting(db: SqliteConnection, sql: string): void {
  const [own] = Object.values(db.prepare("PRAGMA busy_timeout").all()[0] as object);
  db.exec("PRAGMA busy_timeout = 0");
  try {
    db.exec(sql);
  } finally {
    db.exec(`PRAGMA busy_timeout = ${own}`);
  }
}

function rollBack(db: SqliteConnection): void {
  try {
    db.exec("ROLLBACK");
  } catch {
    // The error has ended the transaction.
  }
}

/** Returns true for an error of the database that passes by itself, also if it is the cause of another error. */
function isPassing(error: unknown): boolean {
  const { code, errcode, severity, cause } = Object(error);
  if (code === "ERR_SQLITE_ERROR") return PASSING_IN_SQLITE.includes(errcode & 0xff);
  if (severity && PASSING_IN_POSTGRES.test(code)) return true;
  return PASSING_IN_BETTER_SQLITE.test(code) || (cause instanceof Error && cause !== error && isPassing(cause));
}

/** Returns true if `connect` has met an error of the network. `pg` gives no code to a time-out or a closed connection. */
function isUnreachable(error: unknown): boolean {
  const { code, syscall, constructor } = Object(error);
  return Boolean(syscall) || code === "ECONNRESET" || constructor === AggregateError || (constructor === Error && !code);
}
