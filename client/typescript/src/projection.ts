// Read models in SQLite or PostgreSQL, whose cursor changes in the same transaction as their tables.
//
// A transaction first moves the cursor, on the condition that it is still in its old place. That makes any number of
// copies safe, and also a commit whose outcome was unknown.
import { setTimeout as sleep } from "node:timers/promises";
import * as check from "./checks.js";
import type { Client } from "./client.js";
import { type Connection, Database } from "./database.js";
import { Behind, Unavailable } from "./errors.js";
import type { Event, ExactAggregate, Selection } from "./types.js";

const TABLE = "CREATE TABLE IF NOT EXISTS anabranch_cursors (name TEXT PRIMARY KEY, cursor TEXT NOT NULL)";
/** Most events in one look at those that wait. */
const WAITING_MAX = 1000;
/** Time after which a cursor is saved although it has passed no selected event. */
const SAVE_IDLE_MS = 10_000;
/** Pause of a copy that another one has overtaken. */
const STAND_BY_MS = 1000;
/** Longest wait for a changed aggregate, and most aggregates in one transaction. */
const PAGE = { waitMs: 1000, limit: 1000 };

/** `reset` and `apply` run within a transaction, which they must not end. With SQLite, they must not be async. */
interface TableOptions<C, T> {
  /** Opens a new connection. */
  connect: () => C | Promise<C>;
  /** Makes the tables exist and be empty, at the first start and in a rebuild. */
  reset: (db: C) => unknown;
  /** Changes the tables by one event, or by one aggregate. */
  apply: (db: C, change: T) => unknown;
}

export interface ProjectionOptions<C> extends TableOptions<C, Event>, Pick<Selection, "category" | "types" | "order" | "upcast"> {}

/**
 * `apply` must replace the rows of an aggregate, or remove them unless it `exists`. `reset` also runs when the tables have
 * events that the store lacks, as after the failure of a region.
 */
export interface AggregateProjectionOptions<C> extends TableOptions<C, ExactAggregate> {
  category: string;
}

/** Tables with their cursor. `T` is what `apply` gets. */
abstract class Tables<C extends Connection, T> {
  private prepared?: Promise<void>;

  constructor(protected readonly client: Client, private readonly name: string, private readonly options: TableOptions<C, T>) {
    // The name and the cursors stand in statements, because each driver marks parameters in its own way.
    if (typeof name !== "string" || !/^[A-Za-z0-9_.-]{1,100}$/.test(name)) {
      throw new TypeError("name must have 1 to 100 letters, digits, '-', '_' or '.'");
    }
  }

  /** Applies changes until `stop` is aborted. Throws the errors of `apply`, the database and the store. */
  async run(stop: AbortSignal = new AbortController().signal): Promise<void> {
    check.signal("stop", stop);
    await this.use(async (db) => {
      while (!stop.aborted) {
        await this.follow(db, stop);
        if (!stop.aborted) await sleep(STAND_BY_MS);
      }
    });
  }

  /** Empties the tables. A projection that runs then fills them again. */
  rebuild(): Promise<void> {
    return this.use((db) => this.prepare(db, "DO UPDATE SET cursor = ''"));
  }

  /** Applies changes until another copy or a rebuild moves the cursor. */
  protected abstract follow(db: Database<C>, stop: AbortSignal): Promise<void>;

  /** Calls `hasToken` with a client of the session and the saved cursor, until it returns true. */
  protected async waitUntil(
    token: Uint8Array, timeoutMs: number, hasToken: (client: Client, cursor: Buffer) => Promise<boolean>,
  ): Promise<void> {
    check.bytes("token", token);
    check.time("timeoutMs", timeoutMs);
    if (token.length === 0) return;
    const client = this.client.withSession(token);
    const deadline = performance.now() + timeoutMs;
    for (let pause = 2; ; pause = Math.min(pause * 2, 200)) {
      // A waiting request holds no connection, so that a pool has one left for the projection.
      if (await hasToken(client, decoded(await this.use((db) => this.saved(db))))) return;
      if (performance.now() >= deadline) {
        throw new Behind(`projection ${this.name} has not caught up with the session in ${timeoutMs} ms`);
      }
      await sleep(pause);
    }
  }

  /** Returns false, and changes nothing, if the cursor is not at `old`. */
  protected commit(db: Database<C>, old: string, cursor: string, changes: T[], reset = false): Promise<boolean> {
    const move = `UPDATE anabranch_cursors SET cursor = '${cursor}' WHERE name = '${this.name}' AND cursor = '${old}'`;
    const steps = changes.map((each) => () => this.options.apply(db.connection, each));
    return db.claimed(move, reset ? [() => this.options.reset(db.connection), ...steps] : steps);
  }

  protected async saved(db: Database<C>): Promise<string> {
    const saved = await db.cursor(`SELECT cursor FROM anabranch_cursors WHERE name = '${this.name}'`);
    if (saved !== undefined) return saved;
    this.prepared = undefined;
    throw new Error(`anabranch_cursors has lost the row of ${this.name}; start the projection again`);
  }

  private async use<R>(work: (db: Database<C>) => Promise<R>): Promise<R> {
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
}

/** Keeps tables up to date. Each event changes them exactly once. */
export class Projection<C extends Connection> extends Tables<C, Event> {
  private readonly selection: Selection;

  constructor(client: Client, name: string, options: ProjectionOptions<C>) {
    super(client, name, options);
    check.projectionOptions("options", options);
    const { connect: _connect, reset: _reset, apply: _apply, ...selection } = options;
    this.selection = selection;
  }

  /**
   * Returns once the tables have all events of a session token. The projection may run in another process.
   * It also waits for other events that the region holds already. Throws `Behind` after `timeoutMs`.
   */
  async wait(token: Uint8Array, timeoutMs = 10_000): Promise<void> {
    if (this.selection.order === "global") throw new TypeError("only a projection in regional order can be awaited");
    let wanted: string[] | undefined;
    return this.waitUntil(token, timeoutMs, async (client, cursor) => {
      const { events } = await client.readWithCursor({ ...this.selection, cursor, limit: WAITING_MAX, payloadsRequired: false });
      if (events.length < WAITING_MAX) {
        const waiting = new Set(events.map((each) => JSON.stringify(each.dot)));
        wanted = wanted?.filter((each) => waiting.has(each)) ?? [...waiting];
      }
      return wanted?.length === 0;
    });
  }

  protected async follow(db: Database<C>, stop: AbortSignal): Promise<void> {
    let saved = await this.saved(db);
    let savedAt = performance.now();
    // A session of its own keeps lost events from outlasting a rebuild. With health, batches also come in an outage.
    const options = { ...this.selection, cursor: decoded(saved), payloadsRequired: true, withHealth: true };
    for await (const { events, cursor: bytes } of this.client.withSession().follow(options)) {
      const cursor = Buffer.from(bytes).toString("base64");
      if (events.length > 0 || (cursor !== saved && performance.now() - savedAt >= SAVE_IDLE_MS)) {
        if (!(await this.commit(db, saved, cursor, events))) return;
        [saved, savedAt] = [cursor, performance.now()];
      } else if ((await this.saved(db)) !== saved) {
        return;
      }
      if (stop.aborted) return;
    }
  }
}

/** Keeps tables equal to the aggregates of a category. */
export class AggregateProjection<C extends Connection> extends Tables<C, ExactAggregate> {
  private readonly category: string;

  constructor(client: Client, name: string, options: AggregateProjectionOptions<C>) {
    super(client, name, options);
    check.aggregateProjectionOptions("options", options);
    this.category = options.category;
  }

  /** Returns once the tables have all events of a session token. Throws `Behind` after `timeoutMs`. */
  wait(token: Uint8Array, timeoutMs = 10_000): Promise<void> {
    return this.waitUntil(token, timeoutMs, (client, cursor) => client.changesIncludeSession(this.category, cursor));
  }

  protected async follow(db: Database<C>, stop: AbortSignal): Promise<void> {
    let saved = await this.saved(db);
    let savedAt = performance.now();
    let after: Uint8Array = decoded(saved);
    while (!stop.aborted) {
      let page;
      try {
        page = await this.client.changes(this.category, { cursor: after, ...PAGE });
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error;
        if (error.missing.length === 0) return;
        after = Buffer.alloc(0);
        continue;
      }
      after = page.cursor;
      const cursor = Buffer.from(after).toString("base64");
      if (page.aggregates.length > 0 || page.reset || (cursor !== saved && performance.now() - savedAt >= SAVE_IDLE_MS)) {
        if (!(await this.commit(db, saved, cursor, page.aggregates, page.reset && saved !== ""))) return;
        [saved, savedAt] = [cursor, performance.now()];
      } else if ((await this.saved(db)) !== saved) {
        return;
      }
    }
  }
}

/** Decodes a saved cursor. Text that passes is safe in a statement. */
function decoded(saved: string): Buffer {
  const cursor = Buffer.from(saved, "base64");
  if (cursor.toString("base64") !== saved) throw new Error("the saved cursor is damaged; rebuild the projection");
  return cursor;
}
