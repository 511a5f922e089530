// Lag and problem of one copy of a projection, for the application, the log and `anabranch workers`.
import { randomInt } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import type { ReportRequest } from "./generated/anabranch/v1/ReportRequest.js";
import type { ProjectionProblem, ProjectionStatus } from "./projection.js";
import type { Regions } from "./regions.js";
import { unary, Workers } from "./rpc.js";
import type { Event } from "./types.js";

/** Time between two reports, and the longest wait for an answer. */
const REPORT_EVERY_MS = 2000;
/** Time after which the status names an event that is still being applied. */
const SLOW_AFTER_MS = 5000;

export class Monitor {
  /** Unix time of the oldest event that waits. */
  behindSinceMs?: number;
  deadLetters = 0;
  hasGap = false;
  /** Event within `apply`, and the time of the call. */
  applying?: { event: Event; since: number };
  private problem?: ProjectionProblem;

  constructor(private readonly name: string) {}

  status(): ProjectionStatus {
    // A node's clock may be ahead, but 0 means that nothing waits.
    const lagMs = this.behindSinceMs === undefined ? 0 : Math.max(Date.now() - this.behindSinceMs, 1);
    return { lagMs, problem: this.slow() ?? this.problem ?? this.gap(), deadLetters: this.deadLetters };
  }

  private slow(): ProjectionProblem | undefined {
    if (!this.applying || performance.now() - this.applying.since < SLOW_AFTER_MS) return undefined;
    return { reason: `\`apply\` has not returned for ${SLOW_AFTER_MS / 1000} s`, event: this.applying.event };
  }

  private gap(): ProjectionProblem | undefined {
    const remedy = `rebuild the projection, or delete its row ${this.name}:gap in anabranch_cursors`;
    return this.hasGap ? { reason: `retention has deleted events before they were applied; ${remedy}` } : undefined;
  }

  log(text: string): void {
    console.warn(`projection ${this.name}: ${text}`);
  }

  /** Sets the problem. `detail` goes only to the log. */
  show(problem: ProjectionProblem, detail = ""): void {
    if (problem.reason !== this.problem?.reason) this.log(detail ? `${problem.reason} (${detail})` : problem.reason);
    this.problem = problem;
  }

  clear(): void {
    if (this.problem) this.log("continues");
    this.problem = undefined;
  }

  /** Reports the status while `work` runs, and once more at its end. */
  async reporting(regions: Regions, category: string, work: () => Promise<void>): Promise<void> {
    const ended = new AbortController();
    const copy: ReportRequest = { kind: "WORKER_KIND_PROJECTION", name: this.name, process: randomInt(1, 2 ** 48), category };
    const reports = this.report(regions, copy, ended.signal);
    try {
      await work();
      copy.leaving = true;
    } finally {
      ended.abort();
      await reports;
    }
  }

  private async report(regions: Regions, copy: ReportRequest, ended: AbortSignal): Promise<void> {
    // Reports choose their own node, so that their failures do not move the client's other calls.
    let failures = 0;
    for (;;) {
      const isLast = ended.aborted;
      const { all, current } = regions.present;
      const node = all[(all.indexOf(current) + failures) % all.length];
      try {
        await unary(node, Workers.Report, { ...copy, ...toWire(this.status()) }, REPORT_EVERY_MS);
      } catch {
        failures += 1;
      }
      if (isLast) return;
      await pause(REPORT_EVERY_MS, ended);
    }
  }
}

/** Sleeps, at most until `signal` is aborted. */
export async function pause(ms: number, signal: AbortSignal): Promise<void> {
  await sleep(ms, undefined, { signal }).catch(() => {});
}

function toWire({ lagMs, problem, deadLetters }: ProjectionStatus): ReportRequest {
  const { dot, stream, type } = problem?.event ?? {};
  const origin = dot && { region: dot.region, incarnation: Buffer.from(dot.incarnation, "hex"), shard: dot.shard };
  const wire = problem && { reason: problem.reason, dot: dot && { origin, seq: dot.seq }, stream, type };
  return { lagMs, parked: deadLetters, problem: wire };
}
