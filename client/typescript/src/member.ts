// A member of a consumer group. It fetches events while its handlers run.
import { randomBytes } from "node:crypto";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { types } from "node:util";
import type { Calls, Request, WithToken } from "./calls.js";
import { GroupRefused, Park, RetryAfter, Unavailable } from "./errors.js";
import type { Delivery__Output as Delivery } from "./generated/anabranch/v1/Delivery.js";
import type { Settlement } from "./generated/anabranch/v1/Settlement.js";
import { Groups, type Method } from "./rpc.js";
import type { ConsumeOptions } from "./types.js";

/** Pause between the calls of a busy member, and after a failed call. A new leader waits only 300 ms for members. */
const PAUSE_MS = 100;

type Handler = (delivery: Delivery) => unknown;

/** The handler is of a kind that cannot be run. Its event is not at fault. */
class NotRun extends TypeError {}

export class Member {
  private readonly id = randomBytes(8).readBigUInt64LE().toString();
  private number = 0;
  private readonly calls: Calls;
  /** Work on each event that is not settled yet, by its receipt in hexadecimal. */
  private readonly held = new Map<string, Promise<void>>();
  private readonly errors: unknown[] = [];
  private gap = "";
  private onFreed = () => {};
  /** Events that are done. They are settled in one call, at the next turn of the event loop. */
  private done?: { settlements: Settlement[]; settled: Promise<unknown> };

  constructor(private group: string, calls: Calls, private stop: AbortSignal, private options: ConsumeOptions) {
    // A fetch may wait for a second.
    this.calls = calls.with({ attemptTimeoutMs: Math.max(calls.attemptTimeoutMs, 2000) });
  }

  /** Handles and settles events until `stop`, and then leaves the group. */
  async run(handler: Handler): Promise<void> {
    await this.supply(handler).catch((error: unknown) => this.errors.push(error));
    await Promise.all(this.held.values());
    if (this.errors.length > 0) throw this.errors[0];
  }

  private log(text: string): void {
    console.warn(`group ${this.group}: ${text}`);
  }

  private isEnding(): boolean {
    return this.stop.aborted || this.errors.length > 0;
  }

  private hasEnded(): boolean {
    return this.isEnding() && this.held.size === 0;
  }

  private credits(): number {
    return this.isEnding() ? 0 : (this.options.atOnce ?? 1) - this.held.size;
  }

  /** Fetches events. Without credits, a fetch tells the leader which events the member still holds. */
  private async supply(handler: Handler): Promise<void> {
    while (!this.hasEnded()) {
      for (const delivery of await this.fetch()) {
        const key = delivery.receipt.toString("hex");
        if (!this.held.has(key) && !this.isEnding()) this.held.set(key, this.work(handler, delivery, key));
      }
      if (this.credits() === 0 && this.held.size > 0) await this.pauseUntilFreed();
    }
    // A call without receipts gives back an event that came too late, or whose answer was lost.
    await this.fetch();
  }

  private pauseUntilFreed(): Promise<void> {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, PAUSE_MS);
      this.onFreed = () => resolve(clearTimeout(timer));
    });
  }

  private async work(handler: Handler, delivery: Delivery, key: string): Promise<void> {
    try {
      await this.settle(await handle(handler, delivery));
    } catch (error) {
      this.errors.push(error);
    }
    this.held.delete(key);
    this.onFreed();
  }

  /** Has no effect if a time-out or an append with `done` has ended the attempt. */
  private settle(settlement: Settlement): Promise<unknown> {
    const send = async (settlements: Settlement[]) => {
      const { refused } = await this.repeat(Groups.Settle, { group: this.group, settlements }, () => this.isEnding());
      if (refused.some(({ why }) => why === "NOT_OWNER")) this.log("a handler has ended too late, so its event comes again");
    };
    // A node may refuse the whole call because of another outcome.
    if (settlement.outcome !== "DONE") return send([settlement]);
    if (!this.done) {
      const settlements: Settlement[] = [];
      const settled = nextTurn().then(() => {
        this.done = undefined;
        return send(settlements);
      });
      this.done = { settlements, settled };
    }
    this.done.settlements.push(settlement);
    return this.done.settled;
  }

  private async fetch(): Promise<Delivery[]> {
    // Each attempt needs a new number.
    const request = () => {
      this.number += 1;
      const { group, number } = this;
      const held = [...this.held.keys()].map((key) => Buffer.from(key, "hex"));
      const credits = this.credits();
      return { group, member: this.id, number, held, credits, atOnce: credits === 0, upcast: this.options.upcast };
    };
    try {
      const { deliveries, gap } = await this.repeat(Groups.Fetch, request, () => this.hasEnded());
      if (gap && !this.gap) this.log(`retention has deleted events of ${JSON.stringify(gap)} before they were handled`);
      this.gap = gap;
      return deliveries;
    } catch (error) {
      if (!(error instanceof GroupRefused && error.why === "FULL")) throw error;
      await sleep(PAUSE_MS);
      return [];
    }
  }

  private async repeat<R, A extends WithToken>(
    method: Method<R, A>, request: Request<R>, givesUp: () => boolean,
  ): Promise<A> {
    for (;;) {
      try {
        return await this.calls.call(method, request, this.calls.attempts({ pauseMsMax: PAUSE_MS }));
      } catch (error) {
        if (!(error instanceof Unavailable) || givesUp()) throw error;
        await sleep(Math.max(PAUSE_MS, error.refusal.overload?.retryAfterMs ?? 0));
      }
    }
  }
}

async function handle(handler: Handler, delivery: Delivery): Promise<Settlement> {
  const { receipt } = delivery;
  try {
    if (types.isGeneratorObject(await handler(delivery))) {
      throw new NotRun("the handler returned a generator, whose code has not run; remove its `*`");
    }
    return { receipt, outcome: "DONE" };
  } catch (error) {
    if (error instanceof NotRun) throw error;
    const reason = Buffer.from(String(error)).toString("utf8", 0, 256);
    // On the wire, zero stands for the group's own pause.
    const delayMs = error instanceof RetryAfter ? Math.max(1, Math.ceil(error.delayMs)) : 0;
    return { receipt, outcome: error instanceof Park ? "PARK" : "RETRY", reason, delayMs };
  }
}
