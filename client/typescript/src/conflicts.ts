// Conflicts: events of one stream that regions wrote without knowing of each other.
import { randomBytes } from "node:crypto";
import type { Calls } from "./calls.js";
import * as check from "./checks.js";
import { toDot } from "./dots.js";
import type { EventRun__Output } from "./generated/anabranch/v1/EventRun.js";
import type { ListConflictsRequest } from "./generated/anabranch/v1/ListConflictsRequest.js";
import type { ListConflictsResponse__Output } from "./generated/anabranch/v1/ListConflictsResponse.js";
import { Conflicts as Service } from "./rpc.js";
import type { Dot, Selection, Standing } from "./types.js";

export type Policy = "keep-all" | "last-writer-wins" | "first-writer-wins" | "region-priority" | "resolver";
const STANDINGS: Record<string, Standing | undefined> = {
  CONFLICT_STANDING_KEPT: "kept",
  CONFLICT_STANDING_WON: "won",
  CONFLICT_STANDING_LOST: "lost",
  CONFLICT_STANDING_OPEN: "open",
};

/** Conflicts of a stream, of a category, or else of all streams. */
export interface ConflictOptions extends Pick<Selection, "stream" | "category" | "order"> {
  openOnly?: boolean;
}

/** Events of one stream that one region wrote, from `first` to `last`. */
export interface EventRun {
  first: Dot;
  last: Dot;
  events: number;
}

/** Events that were written together, and the earlier events that they are concurrent with. */
export interface FoundConflict {
  stream: string;
  events: EventRun;
  against: EventRun[];
  policy: string;
  /** Outcome for `events`. */
  outcome?: Standing;
  winner?: Dot;
  /** Place after this conflict, for `Conflicts.feed`. */
  cursor: Uint8Array;
  /** Events that were known, for `observed` of `Conflicts.resolve`. */
  token: Uint8Array;
  /** Set for a breach of a condition. `events` then begins the append, and `against` matches it in this stream. */
  breachingStream?: string;
}

/** Calls about conflicts. */
export class Conflicts {
  constructor(private calls: Calls) {}

  /** Declares which of several concurrent events counts. `region-priority` needs `regions`, highest first. */
  async setPolicy(category: string, policy: Policy, regions: string[] = []): Promise<void> {
    check.text("category", category);
    check.texts("regions", regions);
    await this.calls.writeHere(Service.SetPolicy, { category, policy, regions });
  }

  /** Yields the conflicts that were found so far, oldest first. */
  async *list(options: ConflictOptions = {}): AsyncGenerator<FoundConflict, void> {
    check.conflictOptions("options", options);
    const request = toRequest(options);
    const attempts = this.calls.attempts();
    for (;;) {
      const page = await this.calls.call(Service.List, request, attempts);
      yield* toConflicts(page);
      if (!page.more) return;
      request.after = page.cursor;
      // A place in one region's list has no meaning in another region.
      attempts.mayMove = options.order === "global";
    }
  }

  /** Yields existing and new conflicts without end. In regional order, another region may repeat some. */
  async *feed(options: ConflictOptions & { cursor?: Uint8Array } = {}): AsyncGenerator<FoundConflict, void> {
    check.feedOptions("options", options);
    const request = { ...toRequest(options), after: options.cursor };
    const attempts = this.calls.attempts({ timeoutMs: Infinity });
    for await (const page of this.calls.stream(Service.Subscribe, () => request, attempts, { endless: true })) {
      yield* toConflicts(page);
      request.after = page.cursor;
    }
  }

  /**
   * Decides which event counts, under the policy `resolver`. With the append of a breach, closes that breach.
   * With the token of a conflict as `observed`, events that arrived later stay undecided.
   */
  async resolve(stream: string, winner: Dot, observed?: Uint8Array): Promise<void> {
    check.dot("winner", winner);
    if (observed != null) check.bytes("observed", observed);
    const { region, incarnation, shard, seq } = winner;
    const origin = { region, incarnation: Buffer.from(incarnation, "hex"), shard };
    await this.calls.write(Service.Resolve, { stream, winner: { origin, seq }, observed, id: randomBytes(16) });
  }
}

function toRequest({ stream, category, order, openOnly }: ConflictOptions): ListConflictsRequest {
  const selection = { stream, category, openOnly, withBreaches: true };
  return { ...selection, order: order === "global" ? "ORDER_GLOBAL" : "ORDER_REGIONAL" };
}

function toRun({ origin, first, last, events }: EventRun__Output): EventRun {
  return { first: toDot(origin!, first), last: toDot(origin!, last), events };
}

function toConflicts(page: ListConflictsResponse__Output): FoundConflict[] {
  return page.conflicts.map(({ stream, events, against, policy, standing, winner, cursor, breachingStream }) => ({
    stream,
    events: toRun(events!),
    against: against.map(toRun),
    policy,
    outcome: STANDINGS[standing],
    winner: winner ? toDot(winner.origin!, winner.seq) : undefined,
    cursor,
    token: page.sessionToken,
    breachingStream: breachingStream || undefined,
  }));
}
