// Connections to SQLite and PostgreSQL, behind the few calls that a projection needs.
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

type Step = () => unknown;

/** The savepoint is gone if a step has ended the transaction. */
const BEGIN = "BEGIN; SAVEPOINT anabranch";
const RELEASE = "RELEASE anabranch";

/** The next statement reports a lost connection. Without a listener, it would end the process. */
const ignore = () => {};

export class Database<C extends Connection> {
  private constructor(readonly connection: C) {}

  /** Gives `work` a new connection, and closes it. That rolls an open transaction back. */
  static async use<C extends Connection, T>(connect: () => C | Promise<C>, work: (db: Database<C>) => Promise<T>): Promise<T> {
    const connection = await connect();
    const some: Connection = Object(connection);
    // A pool would spread a transaction over several connections.
    if (!("prepare" in some || "query" in some) || "totalCount" in some) {
      throw new TypeError("connect must return a new connection of SQLite or pg, such as `pool.connect()`");
    }
    let isBroken = true;
    if (!("prepare" in some)) some.on("error", ignore);
    try {
      const result = await work(new Database(connection));
      isBroken = false;
      return result;
    } finally {
      if ("prepare" in some) some.close();
      else if (some.release) some.release(isBroken);
      else await some.end?.();
      if (!("prepare" in some) && !isBroken) some.off("error", ignore);
    }
  }

  async execute(sql: string): Promise<void> {
    const some: Connection = this.connection;
    await ("prepare" in some ? some.exec(sql) : some.query(sql));
  }

  /** Returns the column `cursor` of the first row, if there is one. */
  async cursor(sql: string): Promise<string | undefined> {
    const some: Connection = this.connection;
    const rows = "prepare" in some ? some.prepare(sql).all() : (await some.query(sql)).rows;
    return (rows[0] as { cursor: string } | undefined)?.cursor;
  }

  /** Runs `steps` in a transaction if the statement `claim` changes a row. Returns false otherwise. */
  async claimed(claim: string, steps: Step[]): Promise<boolean> {
    const some: Connection = this.connection;
    const returning = `${claim} RETURNING cursor`;
    return "prepare" in some ? inSqlite(some, returning, steps) : inPostgres(some, returning, steps);
  }
}

/** Nothing else runs meanwhile. Another connection of this process would block the event loop while it waits for the lock. */
function inSqlite(db: SqliteConnection, claim: string, steps: Step[]): boolean {
  db.exec(BEGIN);
  try {
    const isClaimed = db.prepare(claim).all().length > 0;
    for (const step of isClaimed ? steps : []) {
      const result = checkRun(step());
      if (!types.isPromise(result)) continue;
      result.catch(ignore);
      throw new TypeError("with SQLite, `apply` and `reset` must not be async");
    }
    try {
      db.exec(RELEASE);
    } catch (cause) {
      failed(cause);
    }
    db.exec("COMMIT");
    return isClaimed;
  } catch (error) {
    try {
      db.exec("ROLLBACK");
    } catch {
      // The error has ended the transaction.
    }
    throw error;
  }
}

async function inPostgres(db: PostgresConnection, claim: string, steps: Step[]): Promise<boolean> {
  await db.query(BEGIN);
  const isClaimed = (await db.query(claim)).rows.length > 0;
  for (const step of isClaimed ? steps : []) checkRun(await step());
  await db.query(RELEASE).catch(failed);
  await db.query("COMMIT");
  return isClaimed;
}

function checkRun(result: unknown): unknown {
  if (types.isGeneratorObject(result)) throw new TypeError("`apply` and `reset` must not be generators");
  return result;
}

function failed(cause: unknown): never {
  throw new Error(`the projection's transaction has failed: ${cause}. If \`apply\` or \`reset\` commits, remove that and rebuild`, { cause });
}
