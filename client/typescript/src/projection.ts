// Read models in SQLite or PostgreSQL, whose cursor changes in the same transaction as their tables.
import * as check from "./checks.js";
import type { Client } from "./client.js";
import type { Connection } from "./database.js";
import { AggregateCopy } from "./projection-aggregates.js";
import { type Copy, rebuild, type Tables } from "./projection-copy.js";
import { EventCopy, type EventOptions } from "./projection-events.js";
import { Rows } from "./projection-rows.js";
import { Monitor } from "./projection-status.js";
import { includesEvents, wait } from "./projection-wait.js";
import type { Event, ExactAggregate, LostEvents, Selection } from "./types.js";

/** All functions but `connect` run within a transaction, which they must not end. With SQLite, they must not be async. */
export interface TableOptions<C, T> {
  /** Opens a new connection. */
  connect: () => C | Promise<C>;
  /** Makes the tables exist and be empty, at the first start and in a rebuild. */
  reset: (db: C) => unknown;
  /** Changes the tables by one event, or by one aggregate. */
  apply: (db: C, change: T) => unknown;
  /** Name of a projection with other tables, which ends once this one has caught up. */
  replaces?: string;
  /** Runs once, when this projection takes over from the one that it `replaces`. */
  switch?: (db: C) => unknown;
}

export interface ProjectionOptions<C> extends TableOptions<C, Event>, Pick<Selection, "category" | "types" | "order" | "upcast"> {
  /** Reaction to an error of `apply`. "park" adds a row to the table anabranch_dead_letters. Default: "stop". */
  onError?: "stop" | "skip" | "park";
  /** Removes the effects of lost events. Without it, `run` throws `WriteLost`. */
  undo?: (db: C, lost: LostEvents[]) => unknown;
  /** Time after which `undo` also gets the events that the region lacks. Default: never. */
  giveUpAfterMs?: number;
  /** Erases the data of a forgotten subject. */
  forget?: (db: C, subject: string) => unknown;
  /**
   * True: applies each event at once, even if it loses under a conflict policy. By default, an event that can lose waits
   * until all regions hold it, and losers are left out.
   */
  countLosers?: boolean;
  /** True: `apply` also gets an event of the type `$truncated` for each deletion that leaves no marker. */
  withTruncations?: boolean;
}

/**
 * `apply` must replace the rows of an aggregate, or remove them unless it `exists`. `reset` also runs when the tables have
 * events that the store lacks, as after the failure of a region.
 */
export interface AggregateProjectionOptions<C> extends TableOptions<C, ExactAggregate> {
  category: string;
}

/** Reason why a projection does not go on. */
export interface ProjectionProblem {
  /** Cause and remedy, without any text of a payload. */
  reason: string;
  /** Event at which it has stopped. */
  event?: Event;
}

/** State of the copy of a projection that runs in this process. */
export interface ProjectionStatus {
  /** Age of the oldest event that it has received and not applied. 0 if it is caught up. */
  lagMs: number;
  problem?: ProjectionProblem;
  deadLetters: number;
}

abstract class AnyProjection<C extends Connection> {
  /** @internal */
  protected readonly tables: Tables<C>;
  private monitor: Monitor;

  /** @internal */
  constructor(client: Client, rows: Rows, options: TableOptions<C, never> & { category?: string }) {
    const { connect, reset, replaces, category } = options;
    checkName("name", rows.name);
    if (replaces != null) checkName("options.replaces", replaces);
    if (replaces === rows.name) throw new TypeError("a projection cannot replace itself; give the new one another name and other tables");
    if (options.switch != null) check.callable("options.switch", options.switch);
    if (options.switch && !replaces) throw new TypeError("options.switch needs `replaces`, the name of the old projection");
    const functions = { connect, reset: reset.bind(options), switch: options.switch?.bind(options) };
    this.tables = { client, rows, category: category ?? "", replaces, ...functions };
    this.monitor = new Monitor(rows.name);
  }

  /**
   * Applies changes until `stop` is aborted, or until another projection replaces this one.
   * It waits while the database or the store is busy or away. It throws their other errors, and those of your functions.
   * An error of `apply` gets the property `event`.
   */
  async run(stop: AbortSignal = new AbortController().signal): Promise<void> {
    check.signal("stop", stop);
    this.monitor = new Monitor(this.tables.rows.name);
    await this.copy(this.monitor, stop).run();
  }

  /** Empties the tables, and deletes the dead letters. A projection that runs then fills the tables again. */
  rebuild(): Promise<void> {
    return rebuild(this.tables);
  }

  /** Returns the lag, the problem and the number of dead letters, as the last call of `run` sees them. */
  status(): ProjectionStatus {
    return this.monitor.status();
  }

  /** @internal */
  protected abstract copy(monitor: Monitor, stop: AbortSignal): Copy<C>;
}

/** Keeps tables up to date. Each event changes them exactly once (docs/develop/read-models.md). */
export class Projection<C extends Connection> extends AnyProjection<C> {
  private readonly options: EventOptions<C>;

  constructor(client: Client, name: string, options: ProjectionOptions<C>) {
    check.object("options", options);
    const { connect, reset, apply, replaces: _replaces, switch: _switch, onError, undo, giveUpAfterMs, forget, ...others } = options;
    check.projectionOptions("options", { connect, reset, apply, ...others });
    const { countLosers, ...selected } = others;
    const selection = { ...selected, withoutLosers: !countLosers };
    if (!["stop", "skip", "park"].includes(onError ?? "stop")) throw new TypeError("options.onError must be one of stop, skip, park");
    if (undo != null) check.callable("options.undo", undo);
    if (forget != null) check.callable("options.forget", forget);
    if (giveUpAfterMs != null) check.time("options.giveUpAfterMs", giveUpAfterMs);
    if (giveUpAfterMs != null && !undo) throw new TypeError("options.giveUpAfterMs needs `undo`, which removes the effects of the events");
    super(client, new Rows(name, Boolean(forget)), options);
    this.options = { selection, onError, giveUpAfterMs, apply: apply.bind(options), undo: undo?.bind(options), forget: forget?.bind(options) };
  }

  /**
   * Returns once the tables have all events of a session token. The projection may run in another process.
   * It only reads. After `timeoutMs` it throws `Behind`, or `Unavailable` if the store could not tell.
   */
  async wait(token: Uint8Array, timeoutMs = 10_000): Promise<void> {
    const { selection } = this.options;
    if (selection.order === "global") throw new TypeError("only a projection in regional order can be awaited");
    return wait(this.tables, includesEvents(selection), token, timeoutMs);
  }

  /** @internal */
  protected copy(monitor: Monitor, stop: AbortSignal): Copy<C> {
    return new EventCopy(this.tables, this.options, monitor, stop);
  }
}

/** Keeps tables equal to the aggregates of a category. */
export class AggregateProjection<C extends Connection> extends AnyProjection<C> {
  private readonly apply: AggregateProjectionOptions<C>["apply"];

  constructor(client: Client, name: string, options: AggregateProjectionOptions<C>) {
    check.object("options", options);
    const { connect, reset, apply, replaces: _replaces, switch: _switch, ...selection } = options;
    check.aggregateProjectionOptions("options", { connect, reset, apply, ...selection });
    super(client, new Rows(name), options);
    this.apply = apply.bind(options);
  }

  /** Returns once the tables have all events of a session token, as `Projection.wait` does. */
  wait(token: Uint8Array, timeoutMs = 10_000): Promise<void> {
    return wait(this.tables, (client, cursor) => client.changesIncludeSession(this.tables.category, cursor), token, timeoutMs);
  }

  /** @internal */
  protected copy(monitor: Monitor, stop: AbortSignal): Copy<C> {
    return new AggregateCopy(this.tables, this.apply, monitor, stop);
  }
}

function checkName(role: string, name: unknown): void {
  if (typeof name !== "string" || !/^[A-Za-z0-9_.-]{1,100}$/.test(name)) {
    throw new TypeError(`${role} must have 1 to 100 letters, digits, '-', '_' or '.'`);
  }
}
