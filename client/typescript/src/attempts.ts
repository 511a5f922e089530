// Decisions after a failed attempt: is there another one, at which node, and when?
//
// The most important rule: a refusal counts only if every earlier attempt was answered. An attempt without an
// answer may still be on its way. After such an attempt, a write either succeeds or is unknown. It also stays in its
// region, because another region may not know the first attempt yet, and would write again.
//
// A client leaves a region only if the region itself fails. A call that fails because of its stream stays: a region
// that reaches the stream's home would add events to the session that the own region cannot get.
import { setTimeout as sleep } from "node:timers/promises";
import { type Client as Node, Metadata, status as Code, type ServiceError } from "@grpc/grpc-js";
import { toAppended } from "./appended.js";
import {
  ConditionFailed, Conflict, Forgotten, GroupRefused, Invalid, NoDefinition, Refused, RegionsShort, TimerRefused,
  Unavailable, Unknown, Withheld, WriteLost,
} from "./errors.js";
import type { AppendResponse__Output } from "./generated/anabranch/v1/AppendResponse.js";
import { mayWaitForAnotherRegion } from "./health.js";
import type { Nodes } from "./nodes.js";
import { toOperate } from "./operations.js";
import type { Regions } from "./regions.js";
import { Cluster, type Method, type OnStart, refusalOf, unary } from "./rpc.js";
import type { RetryKey } from "./types.js";

/** Codes that mean a refusal even without details. A proxy can send the others after the node has written. */
const REFUSING = [
  Code.INVALID_ARGUMENT, Code.NOT_FOUND, Code.ALREADY_EXISTS, Code.PERMISSION_DENIED,
  Code.FAILED_PRECONDITION, Code.UNIMPLEMENTED, Code.UNAUTHENTICATED,
];
/** Only the text tells that gRPC had no connection. If gRPC changes it, the outcome is unknown, which is safe. */
const NEVER_SENT = /^(No connection established|Name resolution failed)/;
/** Reasons that a short wait at the same node does not mend. */
const ASK_ELSEWHERE = ["inactive", "notMember"];
/** Reasons that concern the home of one stream or group. The region that gives them works. */
const OF_THE_HOME = ["homeUnreachable", "notHome", "homeUnconfirmed"];
/** Reasons that a working region also gives while a home does not work. The empty one stands for no answer. */
const MAYBE_OF_THE_HOME = ["", "unknown", "notLeader"];
/** Longest wait for the status of a region that is about to be left. */
const STATUS_WITHIN_MS = 3000;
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
  failFast?: boolean;
  /** True: the call stays in a region that lacks events which it needs. */
  waitsIfBehind?: true;
  /** True if other sessions share the region in which calls begin. */
  isSideSession?: boolean;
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
  /** Region that later calls should leave if this one is answered elsewhere. A detour for one call has none. */
  private began?: Nodes;
  /** True if no node of the region has answered during the last attempt. */
  private isSilent = false;
  /** True if the last attempt has only asked for the node's region. */
  private isChecking = false;
  /** True if the client has been in a fallback region together with this call. */
  private hasMovedAlong = false;
  /** Time limit of the last attempt, unless it was a stream. */
  private limitMs?: number;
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

  /**
   * Returns to the own region if the client has done so. Returns true in that case.
   * An endless call that stayed away would add events to the session that the own region may never get.
   */
  followClient(): boolean {
    const { own, present } = this.regions;
    const isDue = this.hasMovedAlong && present === own;
    if (isDue) {
      this.hasMovedAlong = false;
      this.region = this.began = own;
      this.node = own.current;
      this.restart();
    }
    return isDue;
  }

  /** Lets later calls begin in the region that this call has moved to. */
  answered(): void {
    if (this.began) this.regions.leave(this.began, this.region);
    this.began = this.region;
    this.hasMovedAlong = this.isAway() && (this.hasMovedAlong || this.regions.present !== this.regions.own);
  }

  /** Makes one attempt of a call that has one answer. */
  send<R, A>(method: Method<R, A>, request: R, limitMs: number, metadata?: Metadata): Promise<A> {
    return this.attempt(limitMs, (onStart) => unary(this.node, method, request, limitMs, metadata?.clone(), onStart));
  }

  /** Makes one attempt of an append, or of its operations. */
  append(key: RetryKey, limitMs: number): Promise<AppendResponse__Output> {
    const { events, operations } = this.region.appenders.get(this.node)!;
    return this.attempt(limitMs, (onStart) => key.operations
      ? operations.send(toOperate(key), limitMs, new Metadata(), onStart)
      : events.send(key.request, limitMs, new Metadata(), onStart));
  }

  /** Returns the result of `work`. If the whole region is silent before, this moves the client and cancels `call`. */
  watching<T>(work: Promise<T>, call?: { cancel(): void }): Promise<T> {
    this.isSilent = false;
    if (!this.isWatched()) return work;
    return this.region.watchdog.watching(work, () => {
      this.isSilent = true;
      this.regions.leave(this.region, this.regions.after(this.region));
      call?.cancel();
    });
  }

  /** Waits until the next attempt is due, or throws the error of the whole call. */
  async failed(error: unknown): Promise<void> {
    const { code, details: told } = error as ServiceError;
    const details = this.isSilent && code === Code.CANCELLED ? `no node of region "${this.region.name}" answers` : told;
    // An error without a code is not from a node. For example, the client was closed.
    if (typeof code !== "number") throw this.outcome(error as Error);
    const refusal = refusalOf(error);
    const reason = refusal.reason ?? "";
    const neverSent = NEVER_SENT.test(details);
    if (refusal.forgotten) throw new Forgotten(details);
    const { appended, missing = [] } = refusal.regionsShort ?? {};
    if (appended && missing.length > 0) throw new RegionsShort(toAppended(appended, this.region.name), missing, details);
    if (refusal.invalid?.withheld) return this.excluded(new Withheld(details, refusal));
    if (refusal.unknown || refusal.regionsShort || (!reason && !REFUSING.includes(code))) {
      if (this.policy.writes && !neverSent && !this.isChecking && !this.inDoubt) {
        this.inDoubt = true;
        this.key &&= { ...this.key, endpoints: this.region.endpoints };
      }
    } else if (code !== Code.UNAVAILABLE && code !== Code.RESOURCE_EXHAUSTED) {
      if (refusal.invalid?.field.startsWith("timer.")) throw this.outcome(new TimerRefused(refusal.invalid.problem, refusal));
      const Kind = KINDS[reason] ?? (code === Code.NOT_FOUND ? NoDefinition : Refused);
      throw this.outcome(new Kind(details, refusal));
    }
    // Waiting does not repair damaged data, so each node is asked only once.
    const damaged = code === Code.DATA_LOSS;
    if (damaged && this.failures + 1 >= this.region.all.length && !(this.isFree() && this.untriedRegions > 0)) {
      throw this.outcome(new Refused(details, refusal));
    }
    const failure = new Unavailable(details, refusal);
    if (this.policy.failFast && (refusal.homeUnreachable || (refusal.overload && !this.inDoubt))) {
      throw this.outcome(failure);
    }
    await this.moveOn(failure, { hopeless: neverSent || damaged || this.isSilent || ASK_ELSEWHERE.includes(reason) });
  }

  /** Chooses the next node and waits. Throws the error of the whole call if no time is left. */
  async moveOn(failure: Unavailable, { hopeless = false } = {}): Promise<void> {
    const { overload, notCaughtUp, notLeader, reason = "" } = failure.refusal;
    const nodes = this.region.all;
    this.nextNode();
    this.failures += 1;
    this.hopelessInRow = hopeless ? this.hopelessInRow + 1 : 0;
    if (notCaughtUp) this.behind = failure;
    if (!hopeless || this.hopelessInRow >= nodes.length) this.unable = notLeader ? failure : undefined;
    // A node that is behind, or names a cause, explains more than one that is away.
    this.failure = hopeless ? (this.behind ?? this.unable ?? failure) : failure;
    if (OF_THE_HOME.includes(reason) || (notCaughtUp && this.policy.waitsIfBehind)) {
      this.entered = performance.now();
    } else if (this.mayMove && (await this.hasRegionFailed(reason))) {
      if (notCaughtUp && this.policy.isSideSession && !this.isAway()) this.began = undefined;
      this.leaveRegion();
    }
    const backoff = Math.min(5 * 2 ** Math.min(this.failures, 7), this.policy.pauseMsMax ?? Infinity);
    await this.wait(Math.max(backoff, overload?.retryAfterMs ?? 0), this.failure);
  }

  private nextNode(): void {
    const nodes = this.region.all;
    this.node = this.region.current = nodes[(nodes.indexOf(this.node) + 1) % nodes.length];
  }

  /** Asks a node for its region. That comes before its first write, because the node may be gone when a retry is due. */
  private async askRegion(limitMs: number): Promise<void> {
    let call: { cancel(): void } | undefined;
    const status = unary(this.node, Cluster.Status, {}, limitMs, undefined, (started) => (call = started));
    this.isChecking = true;
    this.region.named.set(this.node, (await this.watching(status, call)).region);
  }

  /** Keeps a write from a node of another region. */
  private checkRegion(): void {
    const [first] = this.region.named.values();
    const region = this.region.named.get(this.node);
    if (region === first) return;
    this.nextNode();
    const problem = `the endpoints lead to the regions ${first} and ${region}, so a retry could write twice; ` +
      "name nodes of one region, and put the others into `fallbackRegions`";
    throw new Invalid(problem, { reason: "invalid", invalid: { field: "endpoints", problem, limit: 0, actual: 0, withheld: null } });
  }

  private async attempt<A>(limitMs: number, start: (onStart: OnStart) => Promise<A>): Promise<A> {
    this.limitMs = limitMs;
    if (this.policy.writes && this.region.all.length > 1) {
      if (!this.region.named.has(this.node)) await this.askRegion(limitMs);
      this.isChecking = false;
      this.checkRegion();
    }
    let call: { cancel(): void } | undefined;
    const answer = start((started) => (call = started));
    // A write without an answer gains nothing from an early end, unless it may move or should fail fast.
    const { moveInDoubt, failFast, writes } = this.policy;
    return this.watching(answer, moveInDoubt || failFast || !writes ? call : undefined);
  }

  private async hasRegionFailed(reason: string): Promise<boolean> {
    if (this.isSilent || this.hopelessInRow >= this.region.all.length) return true;
    const failingMs = performance.now() - this.entered;
    if (reason === "overload" || failingMs < this.regions.patienceMs) return false;
    // Streams never wait for another region.
    if (this.limitMs === undefined || !MAYBE_OF_THE_HOME.includes(reason) || !this.isWatched()) return true;
    return !(await mayWaitForAnotherRegion(this.node, Math.min(this.limitMs, STATUS_WITHIN_MS), failingMs));
  }

  /** Leaves a fallback region that does not hold the payloads. The own region's refusal is final. */
  private async excluded(refused: Withheld): Promise<void> {
    if (!(this.isAway() && this.isFree())) throw this.outcome(refused);
    this.failure = this.behind = new Unavailable(`in a fallback region: ${refused.message}`, refused.refusal);
    this.began = undefined;
    this.leaveRegion();
    await this.wait(EXCLUDED_PAUSE_MS, this.failure);
  }

  private async wait(atLeastMs: number, failure: Unavailable): Promise<void> {
    const pause = atLeastMs * (1 + Math.random() / 2);
    if (performance.now() + pause >= this.started + this.policy.timeoutMs) throw this.outcome(failure);
    await sleep(pause);
  }

  private isWatched(): boolean {
    return this.mayMove && this.regions.all.length > 1;
  }

  private isFree(): boolean {
    return this.mayMove && (this.policy.moveInDoubt || !this.inDoubt);
  }

  private leaveRegion(): void {
    const following = this.regions.after(this.region);
    if (!this.isFree()) {
      // This write has to stay. Later ones need not end in doubt too.
      this.regions.leave(this.region, following);
      if (this.policy.failFast) throw this.outcome(this.failure!);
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

  /** Returns the error of a call that ends with this refusal. */
  outcome(error: Error): Error {
    if (!this.inDoubt) return error;
    return new Unknown(`an attempt was not answered; the last failure: ${error.message}`, this.key, error);
  }
}
