// The rounds of read, decide and append.
import { setTimeout as sleep } from "node:timers/promises";
import type { Policy } from "./attempts.js";
import type { Calls } from "./calls.js";
import * as check from "./checks.js";
import type { Client } from "./client.js";
import { Conflict } from "./errors.js";
import { Retention } from "./nodes.js";
import type { Appended, AppendOptions, Decide, Event, EventQuery, UpdateOptions } from "./types.js";

/** Function that returns the history, and the option of `append` that refuses it if the history has changed. */
type Reader = () => Promise<[Event[], AppendOptions]>;

export async function update(
  client: Client, calls: Calls, target: string | EventQuery, decide: Decide, all: UpdateOptions,
): Promise<Appended | null> {
  const { upcast: _upcast, strict, ...options } = all;
  check.callable("decide", decide);
  check.appendOptions("options", options);
  if ("expect" in options || "condition" in options) throw new TypeError("update sets expect or condition itself");
  if (strict && typeof target !== "object") throw new TypeError("strict needs a query in place of the stream");
  const deadline = performance.now() + (options.timeoutMs ?? calls.timeoutMs);
  const read = typeof target === "object" ? queryReader(client, target, all) : streamReader(client, calls, target, all);
  for (let round = 1; ; round += 1) {
    const readAt = performance.now();
    const [history, unchanged] = await read();
    const events = await decide(history);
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
    const { events, cursor } = await client.readWithCursor({ query, upcast, payloadsRequired: true });
    return [events, { condition: { query, after: cursor, strict } }];
  };
}

function streamReader(client: Client, calls: Calls, stream: string, { upcast, expectElsewhere }: UpdateOptions): Reader {
  const { regions } = calls;
  let seenBefore: number | undefined;
  return async () => {
    const began = regions.present;
    const history: Event[] = [];
    for await (const each of client.read({ stream, upcast, payloadsRequired: true })) history.push(each);
    const seen = (history.at(-1)?.revision ?? -1) + 1;
    let count = seen;
    // Reads hide the stream's last revisions if they are deleted. Revisions differ between regions.
    if (seen === seenBefore && (expectElsewhere || (began === regions.own && regions.present === began))) {
      count += await countDeleted(calls, stream, seen, expectElsewhere ? {} : { only: regions.own });
    }
    seenBefore = seen;
    return [history, { expect: { [stream]: count ? count - 1 : "no_stream" } }];
  };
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
