// A copy that applies events, and follows forgotten subjects and lost events.
//
// No payload may be applied after `forget` has erased its subject. So a subscription has a session that covers all
// forgettings up to the second cursor, and each of its commits requires that this cursor has not moved.
import type { Client } from "./client.js";
import type { Connection, Steps } from "./database.js";
import { Unavailable, WriteLost } from "./errors.js";
import type { ProjectionOptions } from "./projection.js";
import { CannotForget, Copy, Failed, NO_NODE, type Tables } from "./projection-copy.js";
import { DEAD_LETTERS, decoded, dotText, encoded, FORGOTTEN, type Place } from "./projection-rows.js";
import type { Monitor } from "./projection-status.js";
import { impatient } from "./projection-wait.js";
import type { Batch, Event, FollowOptions, LostEvents } from "./types.js";

/** Least time between two looks for forgotten subjects. An idle subscription gets a batch each second. */
const LOOK_EVERY_MS = 900;
const SUBJECTS_MAX = 100;
/** Time after a fail-over until a failing subscription is replaced. Its session may need events that its cursor does not. */
const RENEW_AFTER_MS = 10_000;

const MISSING = {
  reason:
    "the region lacks events that the tables have; waiting. Bring their region back or remove it," +
    " or set `undo` and `giveUpAfterMs` (docs/develop/lost-events.md)",
};
const MISSING_FOR_NOW = {
  reason: "the region lacks events that the tables have; they are undone after `giveUpAfterMs`, unless they arrive",
};

export interface EventOptions<C> extends Pick<ProjectionOptions<C>, "apply" | "onError" | "undo" | "giveUpAfterMs" | "forget"> {
  selection: FollowOptions;
}

interface Loss {
  /** Saved place without the lost events. */
  place: Place;
  /** Ranges to undo. Empty if only forgettings are lost. */
  events: LostEvents[];
  hasForgettings: boolean;
}

export class EventCopy<C extends Connection> extends Copy<C> {
  private missingSince?: number;
  /** Last failure of `apply`. */
  private failed?: Failed;

  constructor(tables: Tables<C>, private readonly options: EventOptions<C>, monitor: Monitor, stop: AbortSignal) {
    super(tables, monitor, stop);
  }

  protected override async prepare(): Promise<void> {
    if (this.options.onError === "park") await this.db.create(DEAD_LETTERS);
    await super.prepare();
  }

  protected async follow(): Promise<boolean> {
    try {
      return await this.subscribe();
    } catch (error) {
      if (error instanceof Unavailable) return this.examine(error.message);
      if (!(error instanceof WriteLost && this.options.undo)) throw error;
      const loss = await this.loss({ missing: false });
      if (!loss) return this.examine(error.message);
      await this.giveUp(loss);
      return true;
    }
  }

  private async subscribe(): Promise<boolean> {
    const client = this.newSession();
    const look = { cursor: decoded(this.place.forgotten) };
    if (await this.forget(client, look)) return true;
    let lookedAt = performance.now();
    let workedAt = lookedAt;
    const renewAfterMs = client["calls"].regions.patienceMs + RENEW_AFTER_MS;
    let isLive = false;
    // With health, batches also come in an outage.
    const options = { ...this.options.selection, cursor: decoded(this.place.cursor), payloadsRequired: true, withHealth: true };
    for await (const batch of client.follow(options)) {
      isLive ||= batch.caughtUp;
      if (!(await this.take(batch, isLive))) return false;
      if (batch.events.length > 0 || !batch.problem) [workedAt, this.missingSince] = [performance.now(), undefined];
      else if ((await this.examine(batch.problem)) || performance.now() - workedAt >= renewAfterMs) return true;
      if (this.stop.aborted) break;
      if (performance.now() - lookedAt >= LOOK_EVERY_MS) {
        if (await this.forget(this.newSession(), look)) return true;
        lookedAt = performance.now();
      }
    }
    return false;
  }

  /** Returns a client without earlier events, which may be lost. Its reads try just long enough to fail over. */
  private newSession(): Client {
    const { regions, timeoutMs } = this.tables.client["calls"];
    return impatient(this.tables.client, undefined, Math.min(regions.patienceMs + 1000, timeoutMs));
  }

  /** Returns false if another copy has moved a cursor. */
  private async take({ events, cursor, problem, blockedBy, gap }: Batch, isLive: boolean): Promise<boolean> {
    if (gap) {
      await this.db.transaction(this.rows.noteGap(this.db));
      this.monitor.hasGap = true;
    }
    const failures: Failed[] = [];
    const hasEvents = events.length > 0;
    if (hasEvents) this.monitor.behindSinceMs = events.reduce((oldest, each) => Math.min(oldest, each.unixMs), Infinity);
    let isAhead = await this.advance(cursor, hasEvents ? this.apply(events, failures) : undefined);
    this.note(failures);
    if (isAhead && blockedBy.length > 0) {
      this.monitor.behindSinceMs ??= Date.now();
      if (!problem) this.monitor.show({ reason: `its next event waits for ${blockedBy.join(", ")}` });
      return true;
    }
    if (isLive || !isAhead) this.monitor.behindSinceMs = undefined;
    isAhead &&= !isLive || (await this.switch());
    if (hasEvents || (isLive && !problem)) this.monitor.clear();
    return isAhead;
  }

  /** Applies a batch, and adds the events that it has left out to `failures`. */
  private *apply(events: Event[], failures: Failed[]): Steps {
    const personal = !this.options.forget && events.find(({ metadata }) => "$subject" in metadata && !("$forgotten" in metadata));
    if (personal) throw new CannotForget(described(personal), personal);
    yield* this.applyBatch(events, failures);
    yield* this.rows.eraseErrors(this.db, events);
  }

  private *applyBatch(events: Event[], failures: Failed[]): Steps {
    if ((this.options.onError ?? "stop") === "stop") return yield* this.applyAll(events);
    // A savepoint for each event is slow, so only a batch that has failed gets them.
    if (!(yield* this.attempt(events))) return;
    for (const event of events) {
      const failed = yield* this.attempt([event]);
      if (!failed) continue;
      failures.push(failed);
      if (this.options.onError === "park") yield* this.rows.park(this.db, event, failed.cause);
    }
  }

  private *attempt(events: Event[]): Steps<Failed | undefined> {
    const earlier = this.failed;
    try {
      return yield* this.db.attempt(this.applyAll(events), Failed);
    } catch (error) {
      const event = this.failed?.problem.event;
      if (!event || this.failed === earlier || error instanceof Failed || this.db.isInterrupted(error)) throw error;
      const remedy = "because its error has also ended the transaction, as `OR ROLLBACK` does";
      throw new Failed(this.failed!.cause, "apply", described(event), event, remedy);
    }
  }

  private *applyAll(events: Event[]): Steps {
    for (const event of events) {
      this.monitor.applying = { event, since: performance.now() };
      try {
        const failed = (error: unknown) => (this.failed = new Failed(error, "apply", described(event), event));
        yield* this.db.call((db) => this.options.apply(db, event), failed);
      } finally {
        this.monitor.applying = undefined;
      }
    }
  }

  /** Logs and counts the events that a committed batch has left out. */
  private note(failures: Failed[]): void {
    const parks = this.options.onError === "park";
    for (const { summary } of failures) this.monitor.log(`${summary}; it is ${parks ? "parked" : "skipped"}`);
    if (parks) this.monitor.deadLetters += failures.length;
  }

  /**
   * Calls `forget` for the subjects after the cursor of `look`. Returns true if there were any.
   * Otherwise, the session of `client` then covers all earlier forgettings.
   */
  private async forget(client: Client, look: { cursor: Uint8Array }): Promise<boolean> {
    if (!this.options.forget) return false;
    const { events, cursor } = await client.readWithCursor({ category: FORGOTTEN, cursor: look.cursor, limit: SUBJECTS_MAX });
    look.cursor = cursor;
    const subjects = events.map((each) => each.stream.slice(`${FORGOTTEN}-`.length));
    if (subjects.length > 0) await this.commit({ ...this.place, forgotten: encoded(cursor) }, this.forgetAll(subjects));
    return subjects.length > 0;
  }

  private *forgetAll(subjects: string[]): Steps {
    for (const subject of subjects) yield* this.call("forget", (db) => this.options.forget!(db, subject));
  }

  /** Shows why the store gives no events. Returns true if it has given missing events up. */
  private async examine(failure: string): Promise<boolean> {
    const loss = await this.loss({ missing: true });
    if (!loss) {
      this.missingSince = undefined;
      this.monitor.show(NO_NODE, failure);
      return false;
    }
    const patienceMs = this.options.giveUpAfterMs ?? Infinity;
    this.monitor.show(patienceMs === Infinity ? MISSING : MISSING_FOR_NOW);
    this.missingSince ??= performance.now();
    if (performance.now() - this.missingSince < patienceMs) return false;
    await this.giveUp(loss);
    return true;
  }

  /** Asks what the saved place would lose. Returns nothing if there is no loss, or if no node answers. */
  private async loss({ missing }: { missing: boolean }): Promise<Loss | undefined> {
    // With an empty session, the ranges come only from the cursor.
    const withoutLost = (saved?: string) => impatient(this.tables.client).giveUp({ cursor: decoded(saved), missing });
    try {
      const events = await withoutLost(this.place.cursor);
      const subjects = this.rows.forgets ? await withoutLost(this.place.forgotten) : undefined;
      const place = { cursor: encoded(events.cursor), forgotten: subjects && encoded(subjects.cursor) };
      const hasForgettings = Boolean(subjects?.lost.length);
      return events.lost.length > 0 || hasForgettings ? { place, events: events.lost, hasForgettings } : undefined;
    } catch (error) {
      if (!(error instanceof Unavailable)) throw error;
    }
  }

  /** Undoes the events in the transaction that takes them out of the cursor. So they count once if they return. */
  private async giveUp({ place, events, hasForgettings }: Loss): Promise<void> {
    this.missingSince = undefined;
    if (!(await this.commit(place, events.length > 0 ? this.undo(events) : undefined))) return;
    for (const { first, last, region } of events) this.monitor.log(`has undone the events ${first} to ${last} of ${region}`);
    if (hasForgettings) this.monitor.log("the forgetting of a subject is lost; repeat the last calls of `forget`");
  }

  private *undo(lost: LostEvents[]): Steps {
    yield* this.rows.unpark(this.db, lost);
    yield* this.call("undo", (db) => this.options.undo!(db, lost));
  }
}

function described({ type, revision, stream, dot }: Event): string {
  return `${type} at revision ${revision} of ${stream} (${dotText(dot!)})`;
}
