// Homes: categories and streams that only one region writes.
import { setTimeout as sleep } from "node:timers/promises";
import type { Calls } from "./calls.js";
import * as check from "./checks.js";
import { Classes as Service } from "./rpc.js";
import type { HomedCategory, Scope } from "./types.js";

const ASK_AGAIN_MS = 100;

/** Calls about homes. Changes go through the client's own region. */
export class Classes {
  constructor(private calls: Calls) {}

  /** Lets only the region `home` write a category, for all regions. Throws `Invalid` if it has another home. */
  async declare(category: string, home: string): Promise<void> {
    check.text("category", category);
    await this.calls.writeHere(Service.Declare, { category, home });
  }

  /** Moves a category or a stream to another home. With `epoch`, only if that is the next epoch. */
  async move(change: Scope & { to: string; epoch?: number }): Promise<void> {
    check.handOver("change", change);
    await this.calls.writeHere(Service.HandOver, change);
  }

  /** Lets every region write a category again. */
  async end(category: string): Promise<void> {
    await this.calls.writeHere(Service.End, { category });
  }

  /** Returns a category with its home, or null if it has no home. */
  async get(category: string): Promise<HomedCategory | null> {
    return (await this.calls.ask(Service.Get, { category, limit: 1 })).answer.class;
  }

  /** Waits until all regions have confirmed the home and hold the session. Returns those that are missing. */
  async awaitAll(category: string, withinMs: number): Promise<string[]> {
    check.time("withinMs", withinMs);
    const deadline = performance.now() + withinMs;
    for (;;) {
      const { answer } = await this.calls.ask(Service.Get, { category, limit: 1 });
      const missing = [...new Set([...(answer.class?.waitsFor ?? []), ...answer.behind])].sort();
      if (missing.length === 0 || performance.now() + ASK_AGAIN_MS >= deadline) return missing;
      await sleep(ASK_AGAIN_MS);
    }
  }

  /** Yields the categories that have a home, ordered by name. */
  async *list(): AsyncGenerator<HomedCategory, void> {
    const request = { after: "" };
    do {
      const { answer } = await this.calls.ask(Service.List, request);
      yield* answer.categories;
      request.after = answer.next;
    } while (request.after);
  }
}
