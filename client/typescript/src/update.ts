// The rounds of read, decide and append.
import { setTimeout as sleep } from "node:timers/promises";
import type { Policy } from "./attempts.js";
import type { Calls } from "./calls.js";
import * as check from "./checks.js";
import type { Client } from "./client.js";
import { Conflict } from "./errors.js";
import { Retention } from "./nodes.js";
import type { Appended, Decide, Event, UpdateOptions } from "./types.js";

export async function update(
  client: Client, calls: Calls, stream: string, decide: Decide, { upcast, ...options }: UpdateOptions,
): Promise<Appended | null> {
  check.callable("decide", decide);
  check.appendOptions("options", options);
  if ("expect" in options) throw new TypeError("update sets expect itself");
  const deadline = performance.now() + (options.timeoutMs ?? calls.timeoutMs);
  const { regions } = calls;
  let refused: number | undefined;
  for (let round = 1; ; round += 1) {
    const began = regions.present;
    const history: Event[] = [];
    for await (const each of client.read({ stream, upcast })) history.push(each);
    const seen = (history.at(-1)?.revision ?? -1) + 1;
    let count = seen;
    // Reads hide the stream's last revisions if they are deleted. Revisions differ between regions.
    if (seen === refused && (options.expectElsewhere || (began === regions.own && regions.present === began))) {
      count += await countDeleted(calls, stream, seen, options.expectElsewhere ? {} : { only: regions.own });
    }
    const events = await decide(history);
    check.events("the result of decide", events);
    if (events.length === 0) return null;
    try {
      return await client.append(events, { ...options, expect: { [stream]: count ? count - 1 : "no_stream" } });
    } catch (error) {
      if (!(error instanceof Conflict) || performance.now() >= deadline) throw error;
      refused = seen;
      await sleep(Math.random() * 5 * 2 ** Math.min(round, 6));
    }
  }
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
