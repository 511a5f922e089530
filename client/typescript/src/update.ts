// The rounds of read, decide and append.
import { setTimeout as sleep } from "node:timers/promises";
import type { Calls } from "./calls.js";
import * as check from "./checks.js";
import type { Client } from "./client.js";
import { Conflict } from "./errors.js";
import { Retention } from "./nodes.js";
import type { Appended, Decide, Event, Expected, UpdateOptions } from "./types.js";

export async function update(
  client: Client, calls: Calls, stream: string, decide: Decide, { upcast, ...options }: UpdateOptions,
): Promise<Appended | null> {
  check.callable("decide", decide);
  check.appendOptions("options", options);
  if ("expect" in options) throw new TypeError("update sets expect itself");
  const deadline = performance.now() + (options.timeoutMs ?? calls.timeoutMs);
  let ifEmpty: Expected = "no_stream";
  for (let round = 1; ; round += 1) {
    const history: Event[] = [];
    for await (const each of client.read({ stream, upcast })) history.push(each);
    const last = history.at(-1)?.revision;
    const events = await decide(history);
    check.events("the result of decide", events);
    if (events.length === 0) return null;
    try {
      return await client.append(events, { ...options, expect: { [stream]: last ?? ifEmpty } });
    } catch (error) {
      if (!(error instanceof Conflict) || performance.now() >= deadline) throw error;
      const actual = error.actual[stream];
      if (last === undefined && actual !== null && (await isDeleted(calls, stream, actual))) ifEmpty = actual;
      await sleep(Math.random() * 5 * 2 ** Math.min(round, 6));
    }
  }
}

/** Tells a stream that retention has emptied from one whose first events the read did not get yet. */
async function isDeleted(calls: Calls, stream: string, revision: number): Promise<boolean> {
  const { answer } = await calls.ask(Retention.DeletedIds, { streams: [stream], revision });
  return answer.streams.some((each) => each.ids.length > 0);
}
