// Decisions after a failed attempt: is there another one, at which node, and when?
//
// The most important rule: a refusal counts only if every earlier attempt was answered. An attempt without an
// answer may still be on its way. After such an attempt, a write either succeeds or is unknown. It also stays in its
// region, because another region may not know the first attempt yet, and would write again.
import { setTimeout as sleep } from "node:timers/promises";
import { type Client as Node, status as Code, type ServiceError } from "@grpc/grpc-js";
import {
  ConditionFailed, Conflict, Forgotten, GroupRefused, Invalid, NoDefinition, Refused, Unavailable, Unknown, Withheld,
  WriteLost,
} from "./errors.js";
import { type Nodes, refusalOf } from "./nodes.js";
import type { Regions } from "./regions.js";
import type { RetryKey } from "./types.js";

/** Codes that mean a refusal even without details. A proxy can send the others after the node has written. */
const REFUSING = [
  Code.INVALID_ARGUMENT, Code.NOT_FOUND, Code.ALREADY_EXISTS, Code.PERMISSION_DENIED,
  Code.FAILED_PRECONDITION, Code.UNIMPLEMENTED, Code.UNAUTHENTICATED,
];
/** Only the text tells that gRPC had no connection. If gRPC changes it, the outcome is unknown, which is safe. */
const NEVER_SENT = /^(No connection established|Name resolution failed)/;
/** Reasons that a short wait at the same node does not mend. */
const ASK_ELSEWHERE = ["inactive", "homeUnreachable", "notMember"];
/** An old node does not see a query or a condition. */
const TOO_OLD = /^(target|expectations\[\d+\]\.expected): is missing$/;
const WITHHELD = /^residency: this region does not hold the payloads of .*; ask one of their holders: \S+$/s;
/** Pause after a refusal by an excluded fallback region. Without it, a call would circle while its own region is down. */
const EXCLUDED_PAUSE_MS = 250;
const KINDS: Record<string, typeof Refused | undefined> = {
  wrongRevisions: Conflict, conditionFailed: ConditionFailed, invalid: Invalid, group: GroupRefused,
  writeLost: WriteLost,
};

export interface Policy {
  timeoutMs: number;
  /** Region in which the call stays. */
  only?: Nodes;
  writes?: true;
  key?: RetryKey;
  moveInDoubt?: boolean;
  pauseMsMax?: number;
}

/** Attempts of one call. */
export class Attempts {
  region: Nodes;
  /** Node to ask next. */
  node: Node;
  /** True while the request means the same in another region. */
  mayMove: boolean;
  /** True once an attempt may have written. */
  inDoubt = false;
  failure?: Unavailable;
  private behind?: Unavailable;
  private key?: RetryKey;
  private began: Nodes;
  private started = 0;
  private entered = 0;
  private failures = 0;
  private unable?: Unavailable;
  private hopelessInRow = 0;
  private untriedRegions = 0;

  constructor(private regions: Regions, private policy: Policy) {
    this.region = this.began = policy.only ?? regions.present;
    this.node = this.region.current;
    this.mayMove = !policy.only;
    this.key = policy.key;
    this.restart();
  }

  /** Forgets the failures so far, and starts the time limit again. */
  restart(): void {
    this.started = this.entered = performance.now();
    this.failures = this.hopelessInRow = 0;
    this.untriedRegions = this.regions.all.length - 1;
    this.behind = this.unable = undefined;
  }

  /** Returns true if a fallback region is asked. */
  isAway(): boolean {
    return this.region !== this.regions.own;
  }

  /** Lets later calls begin in the region that this call has moved to. */
  answered(): void {
    if (this.region !== this.began) this.regions.present = this.began = this.region;
  }

  /** Waits until the next attempt is due, or throws the error of the whole call. */
  async failed(error: unknown): Promise<void> {
    const { code, details } = error as ServiceError;
    // An error without a code is not from a node. For example, the client was closed.
    if (typeof code !== "number") throw this.outcome(error as Error);
    const refusal = refusalOf(error);
    const reason = refusal.reason ?? "";
    const neverSent = NEVER_SENT.test(details);
    if (refusal.forgotten) throw new Forgotten(details);
    if (WITHHELD.test(details)) return this.excluded(new Withheld(details, refusal));
    if (refusal.unknown || (!reason && !REFUSING.includes(code))) {
      if (this.policy.writes && !neverSent && !this.inDoubt) {
        this.inDoubt = true;
        this.key &&= { ...this.key, endpoints: this.region.endpoints };
      }
    } else if (code !== Code.UNAVAILABLE && code !== Code.RESOURCE_EXHAUSTED) {
      const Kind = KINDS[reason] ?? (code === Code.NOT_FOUND ? NoDefinition : Refused);
      const hint = TOO_OLD.test(details) ? "; queries and conditions need nodes of release 0.3.0 or later" : "";
      throw this.outcome(new Kind(details + hint, refusal));
    }
    // Waiting does not repair damaged data, so each node is asked only once.
    const damaged = code === Code.DATA_LOSS;
    if (damaged && this.failures + 1 >= this.region.all.length && !(this.isFree() && this.untriedRegions > 0)) {
      throw this.outcome(new Refused(details, refusal));
    }
    const hopeless = neverSent || damaged || ASK_ELSEWHERE.includes(reason);
    await this.moveOn(new Unavailable(details, refusal), { hopeless });
  }

  /** Chooses the next node and waits. Throws the error of the whole call if no time is left. */
  async moveOn(failure: Unavailable, { hopeless = false } = {}): Promise<void> {
    const { overload, notCaughtUp, notLeader } = failure.refusal;
    const nodes = this.region.all;
    this.node = this.region.current = nodes[(nodes.indexOf(this.node) + 1) % nodes.length];
    this.failures += 1;
    this.hopelessInRow = hopeless ? this.hopelessInRow + 1 : 0;
    if (notCaughtUp) this.behind = failure;
    if (!hopeless || this.hopelessInRow >= nodes.length) this.unable = notLeader ? failure : undefined;
    // A node that is behind, or names a cause, explains more than one that is away.
    this.failure = hopeless ? (this.behind ?? this.unable ?? failure) : failure;
    const failing = !overload && performance.now() - this.entered >= this.regions.patienceMs;
    if (this.mayMove && (failing || this.hopelessInRow >= nodes.length)) this.leaveRegion();
    const backoff = Math.min(5 * 2 ** Math.min(this.failures, 7), this.policy.pauseMsMax ?? Infinity);
    await this.wait(Math.max(backoff, overload?.retryAfterMs ?? 0), this.failure);
  }

  /** Leaves a fallback region that does not hold the payloads. The own region's refusal is final. */
  private async excluded(refused: Withheld): Promise<void> {
    if (!(this.isAway() && this.isFree())) throw this.outcome(refused);
    this.failure = this.behind = new Unavailable(`in a fallback region: ${refused.message}`, refused.refusal);
    this.leaveRegion();
    await this.wait(EXCLUDED_PAUSE_MS, this.failure);
  }

  private async wait(atLeastMs: number, failure: Unavailable): Promise<void> {
    const pause = atLeastMs * (1 + Math.random() / 2);
    if (performance.now() + pause >= this.started + this.policy.timeoutMs) throw this.outcome(failure);
    await sleep(pause);
  }

  private isFree(): boolean {
    return this.mayMove && (this.policy.moveInDoubt || !this.inDoubt);
  }

  private leaveRegion(): void {
    const following = this.regions.after(this.region);
    if (!this.isFree()) {
      // This write has to stay. Later ones need not end in doubt too.
      if (this.regions.present === this.region) this.regions.present = following;
      return;
    }
    this.region = following;
    this.node = following.current;
    this.entered = performance.now();
    this.hopelessInRow = 0;
    if (this.untriedRegions > 0) {
      this.untriedRegions -= 1;
      this.failures = 0;
    }
  }

  private outcome(error: Error): Error {
    if (!this.inDoubt) return error;
    return new Unknown(`an attempt was not answered; the last failure: ${error.message}`, this.key);
  }
}
