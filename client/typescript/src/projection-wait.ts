// Waiting until a projection has the events of a session. It only reads, and keeps its time limit.
import * as check from "./checks.js";
import type { Client } from "./client.js";
import { type Connection, Database, Interrupted, Limits, type Steps } from "./database.js";
import { Behind, Invalid, Unavailable } from "./errors.js";
import { onCommit } from "./projection-commits.js";
import type { Tables } from "./projection-copy.js";
import { decoded, FORGOTTEN, type Place, Rows, successorOf } from "./projection-rows.js";
import { Events } from "./rpc.js";
import type { Selection } from "./types.js";
import { TIMER_MS_MAX } from "./watchdog.js";

/** Function that tells if a cursor has all events of the client's session. */
export type Includes = (client: Client, cursor: Buffer) => Promise<boolean>;

/** Time in which one question to the store or the database should end. */
const ASK_WITHIN_MS = 1000;
/** Time that the first look gets, even if the caller's limit is shorter. */
const FIRST_LOOK_WITHIN_MS = 500;
const PAUSE_MS_MAX = 200;
/** Longest pause that a commit ends. A projection that is far behind would otherwise get a look after each batch. */
const WOKEN_PAUSE_MS_MAX = 32;

/** Returns a client with its own session, whose calls soon stop trying. */
export function impatient(client: Client, token?: Uint8Array, timeoutMs = ASK_WITHIN_MS): Client {
  return client["using"](client["calls"].withSession(token).with({ timeoutMs }));
}

export function includesEvents(selection: Selection): Includes {
  const { category, types, upcast } = selection;
  const target = category == null ? { all: {} } : { category };
  return async (client, cursor) => {
    const place = { cursor: cursor.length > 0 ? cursor : undefined, sessionToken: await client.sessionToken() };
    const read = { ...target, ...place, filter: { types }, upcast, order: "ORDER_REGIONAL" as const };
    return (await client["calls"].ask(Events.Includes, { read })).answer.includesSession;
  };
}

export async function wait<C extends Connection>(
  tables: Tables<C>, includes: Includes, token: Uint8Array, timeoutMs: number,
): Promise<void> {
  check.bytes("token", token);
  check.time("timeoutMs", timeoutMs);
  if (token.length === 0) return;
  const waiter = new Waiter(tables, includes, token);
  // `connect`, a lock or a silent node can take any time, so the caller does not wait for the end of a look.
  let timer;
  const limit = new Promise<false>((resolve) => {
    timer = setTimeout(resolve, Math.min(Math.max(timeoutMs, FIRST_LOOK_WITHIN_MS), TIMER_MS_MAX), false);
  });
  try {
    if (await Promise.race([waiter.poll(performance.now() + timeoutMs), limit])) return;
  } finally {
    clearTimeout(timer);
  }
  const { obstacle } = waiter;
  if (obstacle instanceof Unavailable) throw obstacle;
  const why = obstacle ? `: ${obstacle}` : "; see its `status`, or `anabranch workers`";
  throw new Behind(`projection ${tables.rows.name} has not caught up with the session in ${timeoutMs} ms${why}`);
}

class Waiter<C extends Connection> {
  /** Reason why the last look could not compare the cursor. */
  obstacle?: Unavailable | string;

  constructor(private readonly tables: Tables<C>, private readonly includes: Includes, private readonly token: Uint8Array) {}

  async poll(deadline: number): Promise<boolean> {
    for (let pauseMs = 2; ; pauseMs = Math.min(pauseMs * 2, PAUSE_MS_MAX)) {
      let wake = () => {};
      const woken = new Promise<void>((resolve) => (wake = resolve));
      // A commit during the look counts too.
      const endListening = onCommit(this.tables.rows.name, () => pauseMs <= WOKEN_PAUSE_MS_MAX && wake());
      let timer;
      try {
        if (await this.tryLook()) return true;
        const leftMs = deadline - performance.now();
        if (leftMs <= 0) return false;
        timer = setTimeout(wake, Math.min(pauseMs, leftMs));
        await woken;
      } finally {
        clearTimeout(timer);
        endListening();
      }
    }
  }

  private async tryLook(): Promise<boolean> {
    try {
      return await this.look();
    } catch (error) {
      if (!(error instanceof Interrupted || error instanceof Unavailable)) throw error;
      this.obstacle = error instanceof Unavailable ? error : error.message;
      return false;
    }
  }

  private async look(): Promise<boolean> {
    const { connect, rows } = this.tables;
    // A waiting request holds no connection, so that a pool has one left for the projection.
    const { name, place } = await Database.use(connect, new Limits(ASK_WITHIN_MS), (db) => db.reading(newest(db, rows)));
    if (!place || successorOf(place)) {
      this.obstacle = `${name} has never run on this database`;
      return false;
    }
    try {
      const isDone =
        (await this.hasToken(this.includes, place.cursor)) &&
        (place.forgotten === undefined || (await this.hasToken(includesEvents({ category: FORGOTTEN }), place.forgotten)));
      this.obstacle = undefined;
      return isDone;
    } catch (error) {
      if (!(error instanceof Invalid) || name === rows.name) throw error;
      const advice = `projection ${rows.name} was replaced by ${name}, whose cursor does not fit; wait for that one`;
      throw new Invalid(`${advice}: ${error.message}`, error.refusal);
    }
  }

  private hasToken(includes: Includes, saved: string): Promise<boolean> {
    return includes(impatient(this.tables.client, this.token), decoded(saved));
  }
}

/** Returns the place of a projection, or of the one that has replaced it. */
function* newest(db: Database, rows: Rows): Steps<{ name: string; place?: Place }> {
  const passed = new Set<string>();
  let place = (yield* db.hasTable("anabranch_cursors")) ? yield* rows.place(db) : undefined;
  while (successorOf(place) && !passed.has(rows.name)) {
    passed.add(rows.name);
    rows = new Rows(successorOf(place)!, rows.forgets);
    place = yield* rows.place(db);
  }
  return { name: rows.name, place };
}
