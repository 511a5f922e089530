// A member of a consumer group. It holds one event at a time.
import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { types } from "node:util";
import { GroupRefused, Park, Unavailable } from "./errors.js";
import type { Delivery__Output as Delivery } from "./generated/anabranch/v1/Delivery.js";
import type { Settlement } from "./generated/anabranch/v1/Settlement.js";
import { Groups, type Method } from "./nodes.js";

/** Pause between the calls of a busy member, and after a failed call. A new leader waits only 300 ms for members. */
const PAUSE_MS = 100;

/** One attempt of a call. */
type Ask = <R, A extends { sessionToken: Buffer }>(method: Method<R, A>, request: NoInfer<R>) => Promise<A>;
type Handler = (delivery: Delivery) => unknown;

/** The handler is of a kind that cannot be run. Its event is not at fault. */
class NotRun extends TypeError {}

export class Member {
  private readonly id = randomBytes(8).readBigUInt64LE().toString();
  private number = 0;

  /** After `stop`, a call is repeated for `timeoutMs` at most. */
  constructor(
    private group: string,
    private ask: Ask,
    private stop: AbortSignal,
    private timeoutMs: number,
    private upcast: boolean,
  ) {}

  /** Handles and settles events until `stop`, and then leaves the group. */
  async run(handler: Handler): Promise<void> {
    while (!this.stop.aborted) {
      const [delivery] = await this.repeat(async () => (this.stop.aborted ? [] : this.fetch({ credits: 1 })));
      if (!delivery || this.stop.aborted) continue;
      await this.holding(delivery.receipt, async () => {
        const request = { group: this.group, settlements: [await handle(handler, delivery)] };
        // This has no effect if a time-out or an append with `done` has ended the attempt.
        await this.repeat(() => this.ask(Groups.Settle, request));
      }).catch(async (error: unknown) => {
        if (error instanceof NotRun) await this.fetch({ credits: 0 }).catch(() => {});
        throw error;
      });
    }
    // A call without receipts gives back an event that came too late, or whose answer was lost.
    await this.repeat(() => this.fetch({ credits: 0 }));
  }

  private async fetch({ credits, held }: { credits: number; held?: Buffer[] }): Promise<Delivery[]> {
    this.number += 1;
    const { group, number, upcast } = this;
    const request = { group, member: this.id, number, held, credits, atOnce: credits === 0, upcast };
    try {
      return (await this.ask(Groups.Fetch, request)).deliveries;
    } catch (error) {
      if (!(error instanceof GroupRefused && error.why === "FULL")) throw error;
      await sleep(PAUSE_MS);
      return [];
    }
  }

  /** Keeps telling the leader that this member holds an event, until `work` ends. */
  private async holding(receipt: Buffer, work: () => Promise<void>): Promise<void> {
    const ended = new AbortController();
    const report = async () => {
      while (await sleep(PAUSE_MS, true, { signal: ended.signal }).catch(() => false)) {
        // If the failure lasts, the next call of `run` meets it too.
        await this.fetch({ credits: 0, held: [receipt] }).catch(() => {});
      }
    };
    // Both must end: a late report would give back the next event.
    await Promise.all([report(), work().finally(() => ended.abort())]);
  }

  private async repeat<T>(call: () => Promise<T>): Promise<T> {
    const deadline = performance.now() + this.timeoutMs;
    for (;;) {
      try {
        return await call();
      } catch (error) {
        if (!(error instanceof Unavailable) || (this.stop.aborted && performance.now() >= deadline)) throw error;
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
    return { receipt, outcome: error instanceof Park ? "PARK" : "RETRY", reason };
  }
}
