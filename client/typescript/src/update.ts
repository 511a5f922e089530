// The rounds of read, decide and append.
import { setTimeout as sleep } from "node:timers/promises";
import type { Policy } from "./attempts.js";
import type { Calls } from "./calls.js";
import * as check from "./checks.js";
import type { Client } from "./client.js";
import { Conflict } from "./errors.js";
import { Retention } from "./rpc.js";
import { type Folded, isContested, StateCache } from "./states.js";
import type { Appended, AppendOptions, Decide, Event, EventQuery, ReadOptions, UpdateOptions } from "./types.js";

type Options = UpdateOptions & { cache?: StateCache<any> };
/**
 * Function that returns the history, and the option of `append` that refuses it if the history has changed.
 * If it also returns a state, the history has only the later events.
 */
type Reader = () => Promise<[Event[], AppendOptions, Folded<unknown>?]>;

export async function update(
  client: Client, calls: Calls, target: string | EventQuery, decide: Decide<any>, all: Options,
): Promise<Appended | null> {
  const { upcast: _upcast, strict, cache, ...options } = all;
  if (cache != null && !(cache instanceof StateCache && typeof target === "string")) {
    throw new TypeError("cache must be a StateCache, and needs a stream, not a query");
  }
  check.callable("decide", decide);
  check.appendOptions("options", options);
  if ("expect" in options || "condition" in options) throw new TypeError("update sets expect or condition itself");
  if (strict && typeof target !== "object") throw new TypeError("strict needs a query in place of the stream");
  const deadline = performance.now() + (options.timeoutMs ?? calls.timeoutMs);
  const read = typeof target === "object" ? queryReader(client, target, all) : streamReader(client, calls, target, all);
  for (let round = 1; ; round += 1) {
    const readAt = performance.now();
    const [history, unchanged, resumed] = await read();
    const folded = cache?.fold(history, resumed);
    let events;
    try {
      events = await decide(folded ? folded.state : history.filter((each) => each.outcome !== "lost"));
    } finally {
      if (folded) cache?.keep(folded);
    }
    check.events("the result of decide", events);
    // The history may have had lost events, and others can take their revisions.
    if (calls.session.gaveUpAt > readAt) continue;
    if (events.length === 0) return null;
    try {
      return await client.append(events, { ...options, ...unchanged });
    } catch (error) {
      if (!(error instanceof Conflict) || performance.now() >= deadline) throw error;
      await sleep(Math.random() * 5 * 2 ** Math.min(round, 6));
    }
  }
}

function queryReader(client: Client, query: EventQuery, { upcast, strict }: UpdateOptions): Reader {
  return async () => {
    const { events, cursor } = await client.history({ query, upcast });
    return [events, { condition: { query, after: cursor, strict } }];
  };
}

function streamReader(client: Client, calls: Calls, stream: string, { upcast, expectElsewhere, cache }: Options): Reader {
  const { regions } = calls;
  const read = async (options: ReadOptions = {}) => (await client.history({ stream, upcast, ...options })).events;
  /** Returns the events after those of a state, unless some of those are lost or deleted. */
  const readAfter = async ({ firsts: [first, ...others], last }: Folded<unknown>) => {
    // A read from a revision stays in the own region.
    if (!isSame((await read({ limit: 1 }))[0], first) || regions.present !== regions.own) return undefined;
    for (const each of others) {
      if (!isSame((await read({ fromRevision: each.revision, limit: 1 }))[0], each)) return undefined;
    }
    const [known, ...newer] = await read({ fromRevision: last!.revision });
    // A deletion may have come after the first reads, and an event of the state may have lost.
    const isStale = newer.some((each) => each.type.startsWith("$") || isContested(each));
    return isSame(known, last!) && !isStale ? newer : undefined;
  };
  let seenBefore: number | undefined;
  return async () => {
    const began = regions.present;
    const cached = cache?.take(stream);
    const newer = cached && (await readAfter(cached));
    const resumed = newer && cached;
    const history = newer ?? (await read());
    const seen = ((history.at(-1) ?? resumed?.last)?.revision ?? -1) + 1;
    let count = seen;
    // Reads hide the stream's last revisions if they are deleted. Revisions differ between regions.
    if (seen === seenBefore && (expectElsewhere || (began === regions.own && regions.present === began))) {
      count += await countDeleted(calls, stream, seen, expectElsewhere ? {} : { only: regions.own });
    }
    seenBefore = seen;
    return [history, { expect: { [stream]: count ? count - 1 : "no_stream" } }, resumed];
  };
}

function isSame(one: Event | undefined, other: Event): boolean {
  const fields = ["id", "type", "region", "unixMs", "revision", "position", "outcome"] as const;
  return !!one && fields.every((each) => one[each] === other[each]) && Buffer.compare(one.payload, other.payload) === 0;
}

async function countDeleted(calls: Calls, stream: string, revision: number, policy: Partial<Policy>): Promise<number> {
  let count = 0;
  for (;;) {
    const { answer } = await calls.ask(Retention.DeletedIds, { streams: [stream], revision }, calls.attempts(policy));
    for (const each of answer.streams) count += each.ids.length + Number(each.purged);
    if (answer.streamsDone) return count;
    revision = Number(answer.revision);
  }
}
