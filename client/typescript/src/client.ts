// The client and its calls.
import { randomBytes } from "node:crypto";
import { Metadata } from "@grpc/grpc-js";
import type { Attempts, Policy } from "./attempts.js";
import { Calls } from "./calls.js";
import * as check from "./checks.js";
import { Classes } from "./classes.js";
import { Conflicts } from "./conflicts.js";
import { toAppended } from "./appended.js";
import { toDot } from "./dots.js";
import { Refused, RegionsShort } from "./errors.js";
import type { Aggregate__Output } from "./generated/anabranch/v1/Aggregate.js";
import type { AppendResponse__Output } from "./generated/anabranch/v1/AppendResponse.js";
import type { Expectation } from "./generated/anabranch/v1/Expectation.js";
import type { ReadRequest } from "./generated/anabranch/v1/ReadRequest.js";
import { Health } from "./health.js";
import { Member } from "./member.js";
import { parseExact, parseValue } from "./numbers.js";
import { dependsOnState } from "./operations.js";
import { TAG_PREFIX, toEvent } from "./recorded.js";
import { connect } from "./regions.js";
import { Aggregates, Events, Groups, refusalOf, Residency, Retention, Timers, Transactions } from "./rpc.js";
import { Session } from "./session.js";
import type { StateCache } from "./states.js";
import type { Timer } from "./timers.js";
import type {
  AggregateParts, Appended, AppendOptions, Batch, ChangePage, ChangesOptions, ClientOptions, Comparison, ConsumeOptions,
  CursorReadOptions, Decide, Delivery, Erasure, Event, EventQuery, ExactAggregate, Expected, FollowOptions, GivenUp,
  GiveUpOptions, GroupOptions, NewEvent, ReadOptions, ResidencyRule, RetentionRule, RetryKey, Selection, Transaction,
  UpdateOptions,
} from "./types.js";
import { update } from "./update.js";

/** Subscriptions that cursors came from. A savepoint records that, so that no other group begins there. */
const selections = new WeakMap<Uint8Array, Buffer>();
/** Largest selection that is sent. Proxies refuse large headers. */
const SELECTION_BYTES = 4096;
/** Longest time that a node waits for other regions to confirm an erasure. */
const ERASURE_WITHIN_MS = 6000;

/** Client of a region and its fallback regions. Calls may run at the same time. */
export class Client {
  private readonly calls: Calls;
  // Each producer has one append in progress at most, so its sequences arrive in order.
  private readonly idleProducers: { id: Buffer; epoch: number; sequence: number }[] = [];

  /** Takes nodes of one region, such as `http://127.0.0.1:7101`. If a node fails, a call tries the next one. */
  constructor(endpoints: string[], options: ClientOptions = {}) {
    check.clientOptions("options", options);
    const regions = connect(endpoints, options);
    this.calls = new Calls(regions, new Session(), options.timeoutMs ?? 10_000, options.attemptTimeoutMs ?? 4000);
  }

  /** Closes the connections, which the clients from `withSession` and `inRegion` share. Open reads throw an error. */
  close(): void {
    for (const region of this.calls.regions.all) region.close();
  }

  /** Returns a token for everything that this client has written and seen. It is valid in every region. */
  async sessionToken(): Promise<Uint8Array> {
    await this.calls.checkCookies();
    return Buffer.concat(await this.calls.tokens());
  }

  /** Returns a client with the same connections and its own session, which begins at `token`. */
  withSession(token?: Uint8Array): Client {
    return this.using(this.calls.withSession(token));
  }

  /** Removes lost events from the session, and from a copy of `cursor`. Without a cursor, only the session changes. */
  async giveUp(options: GiveUpOptions = {}): Promise<GivenUp> {
    check.giveUpOptions("options", options);
    const givenUp = await this.calls.giveUp(options);
    const selection = options.cursor && selections.get(options.cursor);
    if (selection && givenUp.cursor) selections.set(givenUp.cursor, selection);
    return givenUp;
  }

  /** Returns a client with the same connections and session, whose own region is `name`. */
  inRegion(name: string): Client {
    return this.using(this.calls.with({ regions: this.calls.regions.basedIn(name) }));
  }

  /** Writes all events or none. Throws `Refused`, `Unknown` or `RegionsShort`. */
  async append(events: NewEvent[], options: AppendOptions = {}): Promise<Appended> {
    check.events("events", events);
    return this.write(events, options);
  }

  /**
   * Repeats an append whose outcome is unknown, in the region that may hold it. It never throws `Refused`.
   * It never writes twice, unless `retryElsewhere` lets it move to another region. An append with a condition
   * moves only if it had `expectElsewhere`.
   */
  async retry(key: RetryKey, options: { retryElsewhere?: boolean } = {}): Promise<Appended> {
    if (!key) throw new TypeError("key is missing: only an append has a retry key; repeat any other call itself");
    check.retryOptions("options", options);
    const { regions, timeoutMs } = this.calls;
    const only = regions.all.find((each) => each.endpoints === key.endpoints);
    if (!only) throw new TypeError("the retry key belongs to other endpoints; another region could write twice");
    const attempts = this.attempts(key, { only, timeoutMs, moveInDoubt: true });
    attempts.inDoubt = true;
    const stays = isCheckedHere(key.request) && !key.expectElsewhere;
    attempts.mayMove = Boolean(options.retryElsewhere) && !stays;
    // The first token needs fewer events than the session now has, but it may need some that were given up.
    // An expected revision keeps that token, because other events can take the revisions of lost ones.
    const hasRevision = key.request.expectations?.some((each) => each.revision !== undefined);
    if (this.calls.session.gaveUpAt > key.firstSent && !hasRevision) {
      try {
        key.request.sessionToken = Buffer.concat(await this.calls.tokens());
      } catch (error) {
        throw error instanceof Refused ? attempts.outcome(error) : error;
      }
    }
    return this.send(key, [Buffer.from(key.request.sessionToken ?? "")], timeoutMs, attempts);
  }

  /**
   * Reads a stream, and appends the events that `decide` returns for it. Returns null if there are none.
   * If the stream has changed in between, this begins again, so keep side effects out of `decide`.
   * After the time-out it throws `Conflict`. It never decides again after `Unknown`.
   * It throws `Withheld` if the region lacks a payload.
   * A query in place of the stream is read, and becomes the `condition` of the append, with `strict`.
   * With a `cache`, `decide` gets the stream's state, and must not change it. Only new events are then read.
   */
  update<S>(stream: string, decide: Decide<NoInfer<S>>, options: UpdateOptions & { cache: StateCache<S> }): Promise<Appended | null>;
  update(stream: string | EventQuery, decide: Decide, options?: UpdateOptions): Promise<Appended | null>;
  update(stream: string | EventQuery, decide: Decide<any>, options: UpdateOptions = {}): Promise<Appended | null> {
    return update(this, this.calls, stream, decide, options);
  }

  /**
   * Stores events durably, without appending them yet. Returns the ticket for `commit` and `abort`.
   * Throws `Invalid` while the name has a transaction in doubt, and `Unknown` unless `regions` have stored it in time.
   */
  async prepareTransaction(name: string, events: NewEvent[], options: { regions?: number } = {}): Promise<Uint8Array> {
    check.events("events", events);
    check.prepareOptions("options", options);
    const regions = options.regions ?? 1;
    const request = { name, events: events.map(toWire), id: randomBytes(16), regions };
    const answer = await this.calls.writeHere(Transactions.Prepare, request);
    return answer.ticket;
  }

  /** Appends the prepared events, once. It may be repeated in any region. Throws `Invalid` after an abort. */
  async commit(ticket: Uint8Array): Promise<void> {
    await this.decide(ticket, true);
  }

  /** Gives the prepared events up. It may be repeated in any region. Throws `Invalid` after a commit. */
  async abort(ticket: Uint8Array): Promise<void> {
    await this.decide(ticket, false);
  }

  /**
   * Yields the transactions that are neither committed nor aborted, and whose names begin with `prefix`.
   * A name with `/` at its end matches only that name.
   */
  async *inDoubt(prefix = ""): AsyncGenerator<Transaction, void> {
    // A prefix that is missing by mistake would list the transactions of other programs.
    if (arguments.length > 0) check.text("prefix", arguments[0]);
    const request = { prefix, after: "" };
    do {
      const { answer } = await this.calls.ask(Transactions.InDoubt, request);
      yield* answer.transactions;
      request.after = answer.next;
    } while (request.after);
  }

  /** Yields the timers that have not fired yet: those of a stream by id, or else all, the earliest first. */
  async *timers(stream = ""): AsyncGenerator<Timer, void> {
    if (arguments.length > 0) check.text("stream", arguments[0]);
    const request = { stream, after: "", limit: 1000 };
    do {
      const { answer } = await this.calls.ask(Timers.List, request);
      yield* answer.timers;
      request.after = answer.next;
    } while (request.after);
  }

  /** Yields the existing events. */
  async *read(options: ReadOptions = {}): AsyncGenerator<Event, void> {
    check.readOptions("options", options);
    for await (const { events } of this.batches(options)) {
      for (const each of events) yield toEvent(each);
    }
  }

  /**
   * Returns the existing events, and the cursor after them, even if there are none.
   * The cursor is for a `condition`, for `follow`, or for the next call.
   * A read with `backwards` begins at the end, and its cursor covers all events that existed then.
   */
  async readWithCursor(options: CursorReadOptions): Promise<Pick<Batch, "events" | "cursor">> {
    check.cursorReadOptions("options", options);
    if (options.cursor && options.fromRevision != null) throw new TypeError("name a cursor or a revision, not both");
    return this.collect(options, false);
  }

  /** @internal Returns the events for an update, each with its outcome if it can lose a conflict. */
  history(options: ReadOptions): Promise<Pick<Batch, "events" | "cursor">> {
    check.readOptions("options", options);
    return this.collect({ ...options, payloadsRequired: true }, true);
  }

  private async collect(options: CursorReadOptions, withOutcomes: boolean): Promise<Pick<Batch, "events" | "cursor">> {
    const events: Event[] = [];
    let cursor = options.cursor ?? new Uint8Array();
    for await (const batch of this.batches(options, options.backwards, withOutcomes)) {
      for (const each of batch.events) events.push(toEvent(each));
      if (batch.cursor.length > 0) cursor = batch.cursor;
    }
    return { events, cursor };
  }

  /** Yields existing and new events, from the start or after a cursor. Reconnects without a time limit. */
  async *follow(options: FollowOptions = {}): AsyncGenerator<Batch, void> {
    check.followOptions("options", options);
    const selection = toRequest(options);
    const { stream, category, types } = options;
    const described = toJson({ stream: stream ?? "", category: category ?? "", types: types ?? [] });
    let cursor = options.cursor ?? new Uint8Array();
    const attempts = this.calls.attempts({ timeoutMs: Infinity });
    const request = () => ({
      ...selection, payloadsRequired: options.payloadsRequired ?? true, follow: true, withoutLosers: options.withoutLosers,
      withTruncations: options.withTruncations, ...startOf({ ...options, cursor }),
    });
    const health = new Health();
    const gap = options.withHealth ? null : undefined;
    for await (const frame of this.calls.stream(Events.Read, request, attempts, { endless: true, gap })) {
      if (!frame) health.lost(attempts.failure?.message || "no node answers");
      else if (options.withHealth) await health.refresh(attempts.node);
      if (frame?.cursor.length) cursor = frame.cursor;
      // A selection cannot describe a query.
      if (!options.query) selections.set(cursor, described);
      const events = frame?.batch?.events.map(toEvent) ?? [];
      const blockedBy = frame?.heartbeat?.blockedBy ?? [];
      const caughtUp = frame?.frame === "caughtUp";
      yield { events, cursor, caughtUp, blockedBy, ...regionOf(attempts), ...health.state, ...loggedGap(frame?.gap) };
    }
  }

  /** Saves a cursor under a name, for all regions. It replaces an earlier one of that name. */
  async save(name: string, cursor: Uint8Array): Promise<void> {
    check.bytes("cursor", cursor);
    if (cursor.length === 0) throw new TypeError("the cursor is empty");
    const metadata = new Metadata();
    const selection = selections.get(cursor);
    if (selection && selection.length <= SELECTION_BYTES) metadata.set("anabranch-selection-bin", selection);
    await this.calls.write(Groups.Savepoint, { name, cursor }, metadata);
  }

  /** Returns the cursor that was saved under a name. Throws `Invalid` if there is none. */
  async savepoint(name: string): Promise<Uint8Array> {
    return (await this.calls.call(Groups.Savepoint, { name })).cursor;
  }

  /** Creates a consumer group. Repeating it has no effect. */
  async createGroup(group: string, settings: GroupOptions = {}): Promise<void> {
    check.groupOptions("settings", settings);
    const { types, home, countLosers } = settings;
    const request = { group, settings: { ...settings, filter: { types } }, start: startOf(settings), home, countLosers };
    await this.calls.write(Groups.Create, request);
  }

  /**
   * Calls `handler` for the events of a group. Reconnects without a time limit until `stop` is aborted.
   * If the handler returns, the event is done. `Park` parks it, `RetryAfter` delays it, and any other error retries it.
   * After `stop`, this settles the present events and leaves the group. If no node answers then, it throws `Unavailable`.
   *
   * An error of the handler is not printed, but kept as the reason. The group's time-out retries an event, but does not
   * end its handler. If a handler blocks the event loop for 10 s, its consumer counts as gone. A generator function makes
   * this throw a `TypeError`, and its event stays in the group.
   */
  async consume(
    group: string,
    handler: (delivery: Delivery) => unknown,
    stop: AbortSignal,
    options: ConsumeOptions = {},
  ): Promise<void> {
    check.callable("handler", handler);
    check.signal("stop", stop);
    check.consumeOptions("options", options);
    const member = new Member(group, this.calls, stop, options);
    await member.run(({ event, attempt, receipt }) => handler({ event: toEvent(event!), attempt, group, receipt }));
  }

  /**
   * Declares the aggregates of a category, for all regions. Repeating it has no effect.
   * A version under which stored operations or events would stop counting throws `Invalid`, unless `force` is set.
   */
  async define(definition: object, options: { force?: boolean } = {}): Promise<void> {
    check.defineOptions("options", options);
    await this.calls.writeHere(Aggregates.Define, { definition: toJson(definition), force: options.force });
  }

  /**
   * Checks operations on an aggregate, and returns their event. Append the event to apply them.
   * With the token of an aggregate as `observed`, they remove or replace only what that aggregate includes,
   * and indexes refer to its lists.
   */
  async prepare(stream: string, operations: object[], observed?: Uint8Array): Promise<NewEvent> {
    if (observed != null) check.bytes("observed", observed);
    const { answer } = await this.calls.ask(Aggregates.Prepare, { stream, operations: toTexts(operations), observed });
    const { type, payload, metadata } = answer.event!;
    return { stream, type, payload, metadata };
  }

  /** Prepares operations and appends their event. */
  async operate(
    stream: string, operations: object[], options: AppendOptions & { observed?: Uint8Array } = {},
  ): Promise<Appended> {
    check.object("options", options);
    const { observed, ...rest } = options;
    const { regions } = this.calls;
    // With fallback regions, `prepare` finds a region that works, so that the write does not end in doubt in a failed one.
    // A subclass that replaces one of the two steps must see it.
    const fitsOneCall = regions.all.length === 1 && observed == null && !operations.some(dependsOnState) &&
      this.prepare === Client.prototype.prepare && this.append === Client.prototype.append;
    if (fitsOneCall) return this.write([], rest, { stream, operations: toTexts(operations) });
    const prepared = await this.prepare(stream, operations, observed);
    return this.append([prepared], rest);
  }

  /** Returns the aggregate of a stream. With `final`, it includes only the final part of the global order. */
  async aggregate(stream: string, options: AggregateParts & { final?: boolean } = {}): Promise<ExactAggregate> {
    check.aggregateOptions("options", options);
    const { final = false, select, top } = options;
    const { answer, tokens } = await this.calls.ask(Aggregates.Get, { stream, final, select, top });
    // The token of a final aggregate does not cover the session.
    this.calls.session.add(answer.sessionToken, final ? [] : tokens);
    return toAggregate(answer, answer.sessionToken);
  }

  /** Yields the aggregate now, and again after changes. Reconnects without a time limit. */
  async *watch(stream: string, options: AggregateParts = {}): AsyncGenerator<ExactAggregate, void> {
    check.aggregateParts("options", options);
    const request = { stream, ...options };
    let last;
    const attempts = this.calls.attempts({ timeoutMs: Infinity });
    for await (const answer of this.calls.stream(Aggregates.Watch, () => request, attempts, { endless: true })) {
      // A new connection begins with the present aggregate, which may have been delivered already.
      const state = `${answer.version} ${answer.events} ${answer.value}`;
      if (state !== last) yield toAggregate(answer, answer.sessionToken);
      last = state;
    }
  }

  /** Yields the aggregates of a category that meet all conditions, ordered by stream name. */
  async *query(
    category: string, where: [string, Comparison, unknown][] = [], options: AggregateParts = {},
  ): AsyncGenerator<ExactAggregate, void> {
    check.aggregateParts("options", options);
    for (const [, comparison] of where) check.comparison("comparison", comparison);
    const conditions = where.map(([field, comparison, value]) => ({ field, comparison, value: toJson(value) }));
    const request = { category, conditions, after: "", ...options };
    do {
      const answer = await this.calls.call(Aggregates.Query, request);
      yield* answer.aggregates.map((each) => toAggregate(each, answer.sessionToken));
      request.after = answer.next;
    } while (request.after);
  }

  /**
   * Returns the aggregates of a category that have changed since a cursor. It neither waits for the session, nor adds to it.
   * If no region holds the cursor's events, it throws `Unavailable` with `missing` events: wait, or begin again.
   */
  async changes(category: string, options: ChangesOptions = {}): Promise<ChangePage> {
    check.text("category", category);
    check.changesOptions("options", options);
    const { timeoutMs, attemptTimeoutMs } = this.calls;
    const waitMs = options.waitMs ?? 0;
    const calls = this.calls.with({
      session: new Session(), timeoutMs: timeoutMs + waitMs, attemptTimeoutMs: attemptTimeoutMs + waitMs,
    });
    const { aggregates, cursor, reset, caughtUp } = (await calls.ask(Aggregates.Changes, { category, ...options })).answer;
    return { aggregates: aggregates.map((each) => toAggregate(each, Buffer.alloc(0))), cursor, reset, caughtUp };
  }

  /** Returns true if a copy at a cursor of `changes` has all events of this client's session. */
  async changesIncludeSession(category: string, cursor: Uint8Array): Promise<boolean> {
    check.text("category", category);
    check.bytes("cursor", cursor);
    return (await this.calls.ask(Aggregates.Changes, { category, cursor, limit: 1 })).answer.includesSession;
  }

  /** Deletes the events of a stream that the region holds, by appending a marker. */
  delete(stream: string, options?: AppendOptions): Promise<Appended> {
    return this.append([{ stream, type: "$stream-deleted" }], options);
  }

  /** Does as `delete`. Later appends throw `Refused` with the reason `tombstoned`. */
  tombstone(stream: string, options?: AppendOptions): Promise<Appended> {
    return this.append([{ stream, type: "$stream-tombstoned" }], options);
  }

  /** Deletes the events of a stream before a revision of the client's own region. */
  async truncate(stream: string, before: number): Promise<void> {
    check.count("before", before);
    await this.calls.writeHere(Retention.Truncate, { stream, before });
  }

  /** Replaces the rule of a stream or a category. */
  async setRetention(rule: RetentionRule): Promise<void> {
    check.retentionRule("rule", rule);
    await this.calls.write(Retention.SetRule, { rule });
  }

  /** Returns the rules of retention that apply. */
  async retention(): Promise<RetentionRule[]> {
    const { answer } = await this.calls.ask(Retention.ListRules, {});
    return answer.rules.map(({ stream, category, maxEvents, maxAgeMs, maxIdleMs }) => ({
      ...(stream ? { stream } : { category: category! }), maxEvents, maxAgeMs,
      ...(maxIdleMs === undefined ? {} : { maxIdleMs }),
    }));
  }

  /** Makes every node destroy the keys of a subject, for good. It may be repeated. */
  async forget(subject: string, options?: AppendOptions): Promise<Appended> {
    check.text("subject", subject);
    return this.append([{ stream: `$forgotten-${subject}`, type: "SubjectForgotten" }], options);
  }

  /** Returns the streams of a subject, and the nodes that have and have not destroyed its keys. */
  async erasure(subject: string): Promise<Erasure> {
    const calls = this.calls.with({
      timeoutMs: this.calls.timeoutMs + ERASURE_WITHIN_MS,
      attemptTimeoutMs: this.calls.attemptTimeoutMs + ERASURE_WITHIN_MS,
    });
    return (await calls.ask(Retention.Erasure, { subject })).answer;
  }

  /**
   * Keeps the payloads of new events of a category in these regions.
   * If other regions hold earlier events, this throws `Invalid`. With `keepExisting`, those events stay there.
   */
  async setResidency(category: string, regions: string[], options: { keepExisting?: boolean } = {}): Promise<void> {
    check.text("category", category);
    check.texts("regions", regions);
    check.residencyOptions("options", options);
    await this.calls.writeHere(Residency.Set, { category, regions, ...options });
  }

  /** Removes the rule of a category. Earlier events keep their holders. */
  async removeResidency(category: string): Promise<void> {
    check.text("category", category);
    await this.calls.writeHere(Residency.Remove, { category });
  }

  /** Returns the residency rules. All regions follow a rule once its `waitsFor` is empty. */
  async residency(): Promise<ResidencyRule[]> {
    return (await this.calls.ask(Residency.List, {})).answer.rules;
  }

  /** Returns the calls that list and resolve conflicts. */
  conflicts(): Conflicts {
    return new Conflicts(this.calls);
  }

  /** Returns the calls that manage the homes of categories. */
  homes(): Classes {
    return new Classes(this.calls);
  }

  private async *batches(
    options: CursorReadOptions, withCursor = false, withOutcomes = false,
  ): AsyncGenerator<{ events: Buffer[]; cursor: Buffer }> {
    const selection = toRequest(options);
    if (options.backwards) selection.direction = "DIRECTION_BACKWARDS";
    let place: ReadRequest = options.cursor?.length ? { cursor: options.cursor } : { revision: options.fromRevision };
    let maxEvents = options.limit ?? 0;
    // Revisions and regional positions differ between regions. Cursors and global positions do not.
    const attempts = this.calls.attempts({ only: options.fromRevision == null ? undefined : this.calls.regions.own });
    const request = () => ({ ...selection, payloadsRequired: options.payloadsRequired ?? true, ...place, maxEvents, withCursor, withOutcomes });
    for await (const frame of this.calls.stream(Events.Read, request, attempts)) {
      const events = frame.batch?.events ?? [];
      loggedGap(frame.gap);
      yield { events, cursor: frame.cursor };
      if (options.limit) {
        maxEvents -= events.length;
        if (maxEvents === 0) return;
      }
      const last = events.at(-1);
      if (frame.cursor.length > 0 && !options.backwards) {
        place = { cursor: frame.cursor };
        attempts.mayMove = true;
      } else if (last) {
        // A backward read continues by position.
        withCursor = false;
        const { position } = toEvent(last);
        if (position === 0) return;
        place = { position: position - 1 };
        attempts.mayMove = options.order === "global";
      }
    }
  }

  private async decide(ticket: Uint8Array, commit: boolean): Promise<void> {
    // Prepared events that the region lacks concern one transaction, so the call stays.
    const attempts = this.calls.attempts({ writes: true, waitsIfBehind: true });
    await this.calls.call(Transactions.Decide, { ticket, commit }, attempts);
  }

  private using(calls: Calls): Client {
    return Object.assign(Object.create(Client.prototype), this, { calls });
  }

  private attempts(key: RetryKey, policy: Pick<Policy, "only" | "moveInDoubt" | "failFast" | "timeoutMs">): Attempts {
    const timeoutMs = policy.timeoutMs + (key.request.regionsDeadlineMs ?? 0);
    const { only, moveInDoubt, failFast } = policy;
    return this.calls.attempts({ only, moveInDoubt, failFast, timeoutMs, writes: true, key });
  }

  /** Appends events, or else the event that a node makes of `operations`. */
  private async write(events: NewEvent[], options: AppendOptions, operations?: RetryKey["operations"]): Promise<Appended> {
    check.appendOptions("options", options);
    const { expect = {}, done, regions = 1, regionsWithinMs = 5000, firstSentMsAgo = 0 } = options;
    const tokens = await this.calls.tokens();
    const producer = this.idleProducers.pop() ?? { id: randomBytes(16), epoch: 1, sequence: 0 };
    producer.sequence += 1;
    const request = {
      events: events.map(toWire),
      expectations: Object.entries(expect).map(toExpectation),
      done: done && { group: done.group, receipts: [done.receipt] },
      producer: { ...producer },
      regions,
      regionsDeadlineMs: regions > 1 ? Math.max(1, regionsWithinMs) : 0,
      sessionToken: Buffer.concat(tokens),
      firstSentMsAgo,
      ownRightsOnly: options.ownRightsOnly,
    };
    // The copy keeps retries equal if the caller changes its query.
    if (options.condition) request.expectations.push({ condition: structuredClone(options.condition) });
    const { own } = this.calls.regions;
    const { expectElsewhere, retryElsewhere, failFast } = options;
    const stays = (isCheckedHere(request) && !expectElsewhere) || (firstSentMsAgo > 0 && !retryElsewhere);
    const firstSent = performance.now() - firstSentMsAgo;
    const key = { request, firstSent, endpoints: own.endpoints, expectElsewhere, operations };
    const timeoutMs = options.timeoutMs ?? this.calls.timeoutMs;
    const only = stays ? own : undefined;
    const attempts = this.attempts(key, { only, timeoutMs, moveInDoubt: retryElsewhere, failFast });
    try {
      return await this.send(key, tokens, timeoutMs, attempts);
    } finally {
      this.idleProducers.push(producer);
    }
  }

  private async send(key: RetryKey, tokens: Buffer[], timeoutMs: number, attempts: Attempts): Promise<Appended> {
    const { request } = key;
    const attemptMs = Math.min(timeoutMs, this.calls.attemptTimeoutMs) + (request.regionsDeadlineMs ?? 0);
    for (;;) {
      if (attempts.inDoubt || request.firstSentMsAgo) {
        request.firstSentMsAgo = Math.min(Math.ceil(performance.now() - key.firstSent) + 1, 2 ** 53);
      }
      try {
        return this.appended(await attempts.append(key, attemptMs), tokens, attempts);
      } catch (error) {
        const short = refusalOf(error).regionsShort;
        if (short?.appended) {
          throw new RegionsShort(this.appended(short.appended, tokens, attempts), short.missing, (error as { details: string }).details);
        }
        tokens = await this.calls.failed(error, attempts, tokens);
        request.sessionToken = Buffer.concat(tokens);
      }
    }
  }

  private appended(answer: AppendResponse__Output, tokens: Buffer[], attempts: Attempts): Appended {
    attempts.answered();
    // The token of a retry covers more than its origin, and so does that of a rule, which each shard writes.
    if (answer.repeated || !answer.first?.origin || answer.revisions.some((each) => each.stream.startsWith("$"))) {
      this.calls.session.add(answer.sessionToken, tokens);
    } else {
      const { region, incarnation, shard, seq } = toDot(answer.first.origin, answer.first.seq);
      this.calls.session.addAppend(answer.sessionToken, tokens, `${region} ${incarnation} ${shard}`, seq);
    }
    return toAppended(answer, attempts.region.name);
  }
}

function loggedGap(gap?: string): { gap?: string } {
  if (gap) console.warn(`anabranch: retention has deleted events of ${JSON.stringify(gap)} before they were read`);
  return gap ? { gap } : {};
}

function regionOf({ region }: Attempts): { region?: string } {
  return region.name ? { region: region.name } : {};
}

function startOf({ cursor, fromEnd }: { cursor?: Uint8Array; fromEnd?: boolean }): Pick<ReadRequest, "cursor" | "end"> {
  return cursor?.length ? { cursor } : fromEnd ? { end: {} } : {};
}

function isCheckedHere({ expectations = [] }: RetryKey["request"]): boolean {
  return expectations.some((each) => !each.condition?.strict);
}

function toJson(value: unknown): Buffer {
  return Buffer.from(check.json("the value", value));
}

function toTexts(operations: object[]): string[] {
  return operations.map((each) => check.json("an operation", each));
}

function toWire(event: NewEvent) {
  const metadata = { ...event.metadata };
  for (const tag of event.tags ?? []) metadata[TAG_PREFIX + tag] = "";
  return { ...event, metadata, id: event.id === undefined ? undefined : uuidBytes(event.id) };
}

function uuidBytes(id: string): Buffer {
  const hex = id.replaceAll("-", "");
  if (!/^[0-9a-f]{32}$/i.test(hex)) throw new TypeError(`event id ${id} is not a UUID`);
  return Buffer.from(hex, "hex");
}

function toExpectation([stream, expected]: [string, Expected]): Expectation {
  if (expected === "no_stream") return { stream, noStream: {} };
  if (expected === "exists") return { stream, exists: {} };
  if (Number.isSafeInteger(expected) && expected >= 0) return { stream, revision: expected };
  throw new TypeError(`expectation ${expected} of ${stream} is not a revision, "no_stream" or "exists"`);
}

function toRequest({ stream, category, query, types, order, upcast, withConflicts }: Selection): ReadRequest {
  if (stream !== undefined && category !== undefined) throw new TypeError("name a stream or a category, not both");
  if (query && (stream ?? category) != null) throw new TypeError("name the stream or the category in the query");
  const all = stream === undefined && category === undefined && !query ? {} : undefined;
  const filter = { types };
  const named = order === "global" ? "ORDER_GLOBAL" : "ORDER_REGIONAL";
  return { stream, category, query: structuredClone(query), all, filter, upcast, withConflicts, order: named };
}

function toAggregate(wire: Aggregate__Output, token: Buffer): ExactAggregate {
  const { stream, version, value, events, absent } = wire;
  // One event can be in both counts, so their sum could exceed the number of events.
  const badEvents = Math.max(wire.badEvents, wire.ordered?.tentativeBadEvents ?? 0);
  const text = value.toString();
  const aggregate = { stream, version, value: parseValue(text, stream), events, badEvents, exists: !absent, token };
  // It is not enumerable, so that printing and comparing an aggregate show its value once.
  return Object.defineProperty(aggregate, "exact", { get: () => parseExact(text) }) as typeof aggregate & ExactAggregate;
}
