// Read models in SQLite or PostgreSQL, whose cursor changes in the same transaction as their tables.
//
// A transaction first moves the cursor, on the condition that it is still in its old place. That makes any number of
// copies safe, and also a commit whose outcome was unknown.
import { setTimeout as sleep } from "node:timers/promises";
import * as check from "./checks.js";
import type { Client } from "./client.js";
import { type Connection, Database } from "./database.js";
import { Behind } from "./errors.js";
import type { Event, Selection } from "./types.js";

const TABLE = "CREATE TABLE IF NOT EXISTS anabranch_cursors (name TEXT PRIMARY KEY, cursor TEXT NOT NULL)";
/** Most events in one look at those that wait. */
const WAITING_MAX = 1000;
/** Time after which a cursor is saved although it has passed no selected event. */
const SAVE_IDLE_MS = 10_000;
/** Pause of a copy that another one has overtaken. */
const STAND_BY_MS = 1000;

/** `reset` and `apply` run within a transaction, which they must not end. With SQLite, they must not be async. */
export interface ProjectionOptions<C> extends Pick<Selection, "category" | "types" | "order" | "upcast"> {
  /** Opens a new connection. */
  connect: () => C | Promise<C>;
  /** Makes the tables exist and be empty, at the first start and in a rebuild. */
  reset: (db: C) => unknown;
  /** Changes the tables by one event. */
  apply: (db: C, event: Event) => unknown;
}

/** Keeps tables up to date. Each event changes them exactly once. */
export class Projection<C extends Connection> {
  private readonly selection: Selection;
  private prepared?: Promise<void>;

  constructor(private readonly client: Client, private readonly name: string, private readonly options: ProjectionOptions<C>) {
    // The name and the cursors stand in statements, because each driver marks parameters in its own way.
    if (typeof name !== "string" || !/^[A-Za-z0-9_.-]{1,100}$/.test(name)) {
      throw new TypeError("name must have 1 to 100 letters, digits, '-', '_' or '.'");
    }
    check.projectionOptions("options", options);
    const { connect: _connect, reset: _reset, apply: _apply, ...selection } = options;
    this.selection = selection;
  }

  /** Applies events until `stop` is aborted. Throws the errors of `apply`, the database and `Client.follow`. */
  async run(stop: AbortSignal = new AbortController().signal): Promise<void> {
    check.signal("stop", stop);
    await this.use(async (db) => {
      while (!stop.aborted) {
        await this.follow(db, stop);
        if (!stop.aborted) await sleep(STAND_BY_MS);
      }
    });
  }

  /** Empties the tables. A projection that runs then applies all events again. */
  rebuild(): Promise<void> {
    return this.use((db) => this.prepare(db, "DO UPDATE SET cursor = ''"));
  }

  /**
   * Returns once the tables have all events of a session token. The projection may run in another process.
   * It also waits for other events that the region holds already. Throws `Behind` after `timeoutMs`.
   */
  async wait(token: Uint8Array, timeoutMs = 10_000): Promise<void> {
    check.bytes("token", token);
    check.time("timeoutMs", timeoutMs);
    if (this.selection.order === "global") throw new TypeError("only a projection in regional order can be awaited");
    if (token.length === 0) return;
    const client = this.client.withSession(token);
    const deadline = performance.now() + timeoutMs;
    let wanted: string[] | undefined;
    for (let pause = 2; ; pause = Math.min(pause * 2, 200)) {
      // A waiting request holds no connection, so that a pool has one left for the projection.
      const cursor = decoded(await this.use((db) => this.saved(db)));
      const { events } = await client.readWithCursor({ ...this.selection, cursor, limit: WAITING_MAX, payloadsRequired: false });
      if (events.length < WAITING_MAX) {
        const waiting = new Set(events.map((each) => JSON.stringify(each.dot)));
        wanted = wanted?.filter((each) => waiting.has(each)) ?? [...waiting];
        if (wanted.length === 0) return;
      }
      if (performance.now() >= deadline) {
        throw new Behind(`projection ${this.name} has not caught up with the session in ${timeoutMs} ms`);
      }
      await sleep(pause);
    }
  }

  private async use<T>(work: (db: Database<C>) => Promise<T>): Promise<T> {
    this.prepared ??= Database.use(this.options.connect, async (db) => {
      // In PostgreSQL, this fails if another copy creates the table at the same time.
      await db.execute(TABLE).catch(() => db.execute(TABLE));
      await this.prepare(db, "DO NOTHING");
    });
    await this.prepared.catch((error: unknown) => {
      this.prepared = undefined;
      throw error;
    });
    return Database.use(this.options.connect, work);
  }

  /** Resets the tables if the projection's row is new, or if `onConflict` changes it. */
  private async prepare(db: Database<C>, onConflict: string): Promise<void> {
    const insert = `INSERT INTO anabranch_cursors VALUES ('${this.name}', '') ON CONFLICT (name) ${onConflict}`;
    await db.claimed(insert, [() => this.options.reset(db.connection)]);
  }

  /** Applies events until another copy or a rebuild moves the cursor. */
  private async follow(db: Database<C>, stop: AbortSignal): Promise<void> {
    let saved = await this.saved(db);
    let savedAt = performance.now();
    // A session of its own keeps lost events from outlasting a rebuild. With health, batches also come in an outage.
    const options = { ...this.selection, cursor: decoded(saved), payloadsRequired: true, withHealth: true };
    for await (const { events, cursor: bytes } of this.client.withSession().follow(options)) {
      const cursor = Buffer.from(bytes).toString("base64");
      if (events.length > 0 || (cursor !== saved && performance.now() - savedAt >= SAVE_IDLE_MS)) {
        const move = `UPDATE anabranch_cursors SET cursor = '${cursor}' WHERE name = '${this.name}' AND cursor = '${saved}'`;
        if (!(await db.claimed(move, events.map((each) => () => this.options.apply(db.connection, each))))) return;
        [saved, savedAt] = [cursor, performance.now()];
      } else if ((await this.saved(db)) !== saved) {
        return;
      }
      if (stop.aborted) return;
    }
  }

  private async saved(db: Database<C>): Promise<string> {
    const saved = await db.cursor(`SELECT cursor FROM anabranch_cursors WHERE name = '${this.name}'`);
    if (saved !== undefined) return saved;
    this.prepared = undefined;
    throw new Error(`anabranch_cursors has lost the row of ${this.name}; start the projection again`);
  }
}

/** Decodes a saved cursor. Text that passes is safe in a statement. */
function decoded(saved: string): Buffer {
  const cursor = Buffer.from(saved, "base64");
  if (cursor.toString("base64") !== saved) throw new Error("the saved cursor is damaged; rebuild the projection");
  return cursor;
}
