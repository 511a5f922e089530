// One running copy of a projection: the part that events and aggregates have in common.
//
// A transaction first moves the cursors, on the condition that they are still in their old place. That makes any number
// of copies safe, and also a commit whose outcome was unknown. After any trouble, a copy begins again at the saved place.
import type { Client } from "./client.js";
import { type Connection, Database, Interrupted, Limits, type Steps } from "./database.js";
import { Refused, WriteLost } from "./errors.js";
import type { ProjectionProblem, TableOptions } from "./projection.js";
import { announceCommit } from "./projection-commits.js";
import { CURSORS, encoded, kindOf, type Place, Rows, successorOf } from "./projection-rows.js";
import { type Monitor, pause } from "./projection-status.js";
import type { Event } from "./types.js";

/** Time after which a cursor is saved although it has passed no selected event. */
const SAVE_IDLE_MS = 10_000;
/** Pause of a copy that another one has overtaken, or whose database has failed. */
const STAND_BY_MS = 1000;
/** Longest wait for a lock. It outlasts the transaction of a frozen copy. */
const LOCK_WITHIN_MS = 5000;

export const NO_NODE = { reason: "no node answers, or its region has no leader; retrying. See `anabranch status`" };
const DATABASE = { reason: "the database is busy or away; retrying. Check its locks, its disk and the connection" };

/** Options that both kinds of projection have. */
export interface Tables<C> extends Omit<TableOptions<C, never>, "apply"> {
  client: Client;
  rows: Rows;
  category: string;
}

/** A function of the application has failed. This keeps its errors apart from those of the store. */
export class Failed extends Error {
  readonly summary: string;
  readonly problem: ProjectionProblem;

  constructor(cause: unknown, role: string, on = "", event?: Event, remedy = "") {
    super(Object(cause).message, { cause });
    this.summary = `\`${role}\` has failed with ${kindOf(cause)}${on && ` on ${on}`}`;
    remedy ||= event ? "or set `onError` to skip or park the event" : "and start the projection again";
    this.problem = { reason: `${this.summary}; correct it, ${remedy}`, event };
  }

  /** Returns the application's error, with the event and the remedy. */
  explained(projection: string): unknown {
    const error = this.cause;
    if (!(error instanceof Error)) return error;
    const { message, stack } = error;
    const longer = `${message} (projection ${projection}: ${this.problem.reason})`;
    // The event is not enumerable, so that printing the error does not print the payload.
    const set = (key: string, value: unknown) => Reflect.defineProperty(error, key, { value, writable: true, configurable: true });
    if (this.problem.event) set("event", this.problem.event);
    set("message", longer);
    set("stack", message ? stack?.replace(message, () => longer) : `${longer}\n${stack}`);
    return error;
  }
}

/** An event has a subject, but the projection would keep its rows after the subject is forgotten. */
export class CannotForget extends Failed {
  override readonly problem: ProjectionProblem;

  constructor(described: string, event: Event) {
    super(new Error(`${described} has a subject, whose rows must be erased if it is forgotten; pass \`forget\``), "apply");
    this.problem = { reason: "stopped, because an event has a subject and `forget` is missing", event };
  }
}

/** State of one call of `run`. */
export abstract class Copy<C extends Connection> {
  protected readonly rows: Rows;
  protected db!: Database<C>;
  /** As last read or written. */
  protected place!: Place;
  private isPrepared = false;
  private mustSwitch: boolean;
  private savedAt = 0;

  constructor(protected readonly tables: Tables<C>, protected readonly monitor: Monitor, protected readonly stop: AbortSignal) {
    this.rows = tables.rows;
    this.mustSwitch = Boolean(tables.replaces);
  }

  run(): Promise<void> {
    return this.monitor.reporting(this.tables.client["calls"].regions, this.tables.category, async () => {
      try {
        await this.runWithRetries();
      } catch (error) {
        if (error instanceof Failed) this.monitor.show(error.problem);
        else this.monitor.show(stoppedBy(error), Object(error).message);
        throw error instanceof Failed ? error.explained(this.rows.name) : error;
      }
    });
  }

  /** Applies changes until the copy has to begin again. Returns true if it should do so without a pause. */
  protected abstract follow(): Promise<boolean>;

  /** Resets the tables if the projection is new. */
  protected async prepare(): Promise<void> {
    await this.db.create(CURSORS);
    await this.db.transaction(this.createRows());
  }

  /** Commits a batch, or only its cursor from time to time. Returns false if another copy has moved the cursor. */
  protected async advance(cursor: Uint8Array, work?: Steps): Promise<boolean> {
    const place = { ...this.place, cursor: encoded(cursor) };
    if (work || (place.cursor !== this.place.cursor && performance.now() - this.savedAt >= SAVE_IDLE_MS)) {
      return this.commit(place, work);
    }
    const saved = await this.db.reading(this.load());
    return saved.cursor === this.place.cursor && saved.forgotten === this.place.forgotten;
  }

  /** Returns false, and changes nothing, if another copy or a rebuild has moved a cursor. */
  protected async commit(place: Place, work?: Steps): Promise<boolean> {
    const isMoved = await this.db.transaction(this.move(place, work));
    if (isMoved) {
      [this.place, this.savedAt] = [place, performance.now()];
      announceCommit(this.rows.name);
    }
    return isMoved;
  }

  /** Replaces the old projection, if that is still to do. Returns false if another copy has moved a cursor. */
  protected async switch(): Promise<boolean> {
    if (this.mustSwitch) this.mustSwitch = !(await this.commit(this.place, this.takeOver()));
    return !this.mustSwitch;
  }

  /** Calls a function of the application, within a transaction. */
  protected call(role: string, step: (connection: C) => unknown, on?: string): Steps {
    return this.db.call(step, (error) => new Failed(error, role, on));
  }

  private async runWithRetries(): Promise<void> {
    const limits = new Limits(LOCK_WITHIN_MS);
    while (!this.stop.aborted) {
      try {
        return await Database.use(this.tables.connect, limits, (db) => this.runConnected(db));
      } catch (error) {
        if (!(error instanceof Interrupted)) throw error;
        this.monitor.show({ ...DATABASE, event: error.cause instanceof Failed ? error.cause.problem.event : undefined }, error.message);
        await pause(STAND_BY_MS, this.stop);
      }
    }
  }

  private async runConnected(db: Database<C>): Promise<void> {
    this.db = db;
    if (!this.isPrepared) await this.prepare();
    this.isPrepared = true;
    while (!this.stop.aborted) {
      this.place = await db.reading(this.load());
      this.savedAt = performance.now();
      const successor = successorOf(this.place);
      if (successor) {
        this.monitor.log(`ends, because ${successor} has replaced it`);
        this.monitor.behindSinceMs = undefined;
        return;
      }
      if (!(await this.follow())) await pause(STAND_BY_MS, this.stop);
    }
  }

  private *createRows(): Steps {
    if (yield* this.rows.create(this.db)) yield* this.call("reset", this.tables.reset);
  }

  private *load(): Steps<Place> {
    const place = yield* this.rows.place(this.db);
    this.monitor.deadLetters = yield* this.rows.deadLetters(this.db);
    this.monitor.hasGap = yield* this.rows.hasGap(this.db);
    if (!place || (this.rows.forgets && place.forgotten === undefined)) {
      throw new Error(`anabranch_cursors has lost a row of ${this.rows.name}; start the projection again`);
    }
    return place;
  }

  private *move(place: Place, work?: Steps): Steps<boolean> {
    const isMoved = yield* this.rows.move(this.db, this.place, place);
    if (isMoved && work) yield* work;
    return isMoved;
  }

  private *takeOver(): Steps {
    const isFirst = yield* new Rows(this.tables.replaces!).pointTo(this.db, this.rows.name);
    if (isFirst && this.tables.switch) yield* this.call("switch", this.tables.switch);
  }
}

function stoppedBy(error: unknown): ProjectionProblem {
  if (error instanceof WriteLost) return { reason: "stopped, because the tables have lost events; rebuild them, or give it `undo`" };
  if (error instanceof Refused && error.refusal.invalid?.field === "cursor.installation") {
    return { reason: "stopped, because the tables belong to another installation; rebuild them" };
  }
  if (error instanceof Refused && error.refusal.denied) {
    return { reason: "stopped, because its user may not read the events; see `anabranch access allow`" };
  }
  return { reason: `stopped with ${kindOf(error)}; see the application's log` };
}

export async function rebuild<C extends Connection>({ connect, rows, reset }: Tables<C>): Promise<void> {
  function* clear(db: Database<C>): Steps {
    yield* rows.clear(db);
    yield* db.call(reset);
  }
  const limits = new Limits(0);
  for (;;) {
    const { idleMs } = limits;
    try {
      return await Database.use(connect, limits, async (db) => {
        await db.create(CURSORS);
        await db.transaction(clear(db));
      });
    } catch (error) {
      if (!(error instanceof Interrupted)) throw error;
      // Only a slow `reset` gets another try, with a longer limit.
      if (limits.idleMs === idleMs) throw error.cause;
    }
  }
}
