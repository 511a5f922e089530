// The client and its calls.
import { randomBytes } from "node:crypto";
import { Metadata } from "@grpc/grpc-js";
import * as check from "./checks.js";
import { RegionsShort } from "./errors.js";
import type { Aggregate__Output } from "./generated/anabranch/v1/Aggregate.js";
import type { AppendResponse__Output } from "./generated/anabranch/v1/AppendResponse.js";
import type { Expectation } from "./generated/anabranch/v1/Expectation.js";
import type { ReadRequest } from "./generated/anabranch/v1/ReadRequest.js";
import type { RecordedEvent__Output } from "./generated/anabranch/v1/RecordedEvent.js";
import { Member } from "./member.js";
import { Aggregates, Attempts, Events, Groups, type Method, Nodes, refusalOf, Transactions, unary } from "./nodes.js";
import { Session } from "./session.js";
import type {
  Appended, AppendOptions, Batch, ClientOptions, Comparison, Delivery, Event, ExactAggregate, Expected, FollowOptions,
  GroupOptions, NewEvent, ReadOptions, RetryKey, Selection, Transaction,
} from "./types.js";

/** Subscriptions that cursors came from. A savepoint records that, so that no other group begins there. */
const selections = new WeakMap<Uint8Array, Buffer>();
/** Largest selection that is sent. Proxies refuse large headers. */
const SELECTION_BYTES = 4096;

type CallOptions = { writes?: true; metadata?: Metadata };

/** Client of one region. Calls may run at the same time. */
export class Client {
  private readonly nodes: Nodes;
  private readonly timeoutMs: number;
  private readonly attemptTimeoutMs: number;
  private readonly session = new Session();
  // Each producer has one append in progress at most, so its sequences arrive in order.
  private readonly idleProducers: { id: Buffer; epoch: number; sequence: number }[] = [];

  /** Takes nodes of one region, such as `http://127.0.0.1:7101`. If a node fails, a call tries the next one. */
  constructor(endpoints: string[], options: ClientOptions = {}) {
    check.clientOptions("options", options);
    this.nodes = new Nodes(endpoints, options);
    this.timeoutMs = options.timeoutMs ?? 10_000;
    this.attemptTimeoutMs = options.attemptTimeoutMs ?? 4000;
  }

  /** Closes the connections, which the clients from `withSession` share. Open reads throw an error. */
  close(): void {
    for (const node of this.nodes.all) node.close();
    for (const read of this.nodes.reads) read.cancel();
  }

  /** Returns a token for everything that this client has written and seen. It is valid in every region. */
  async sessionToken(): Promise<Uint8Array> {
    return Buffer.concat(await this.tokens());
  }

  /** Returns a client with the same connections and its own session, which begins at `token`. */
  withSession(token?: Uint8Array): Client {
    const session = new Session();
    if (token) session.add(Buffer.from(token), []);
    return Object.assign(Object.create(Client.prototype), this, { session });
  }

  /** Writes all events or none. Throws `Refused`, `Unknown` or `RegionsShort`. */
  async append(events: NewEvent[], options: AppendOptions = {}): Promise<Appended> {
    check.events("events", events);
    check.appendOptions("options", options);
    const { expect = {}, done, regions = 1, regionsWithinMs = 5000, firstSentMsAgo = 0 } = options;
    const tokens = await this.tokens();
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
    };
    const key = { request, firstSent: performance.now() - firstSentMsAgo, endpoints: this.nodes.endpoints };
    try {
      return await this.send(key, tokens, options.timeoutMs ?? this.timeoutMs, { inDoubt: false });
    } finally {
      this.idleProducers.push(producer);
    }
  }

  /** Repeats an append whose outcome is unknown. It never writes twice, and never throws `Refused`. */
  async retry(key: RetryKey): Promise<Appended> {
    if (key.endpoints !== this.nodes.endpoints) {
      throw new TypeError("the retry key belongs to other endpoints; another region could write twice");
    }
    return this.send(key, [], this.timeoutMs, { inDoubt: true });
  }

  /**
   * Stores events durably, without appending them yet. Returns the ticket for `commit` and `abort`.
   * Throws `Invalid` while the name has a transaction in doubt.
   */
  async prepareTransaction(name: string, events: NewEvent[]): Promise<Uint8Array> {
    check.events("events", events);
    const request = { name, events: events.map(toWire), id: randomBytes(16) };
    return (await this.call(Transactions.Prepare, request, { writes: true })).ticket;
  }

  /** Appends the prepared events, once. It may be repeated in any region. Throws `Invalid` after an abort. */
  async commit(ticket: Uint8Array): Promise<void> {
    await this.call(Transactions.Decide, { ticket, commit: true }, { writes: true });
  }

  /** Gives the prepared events up. It may be repeated in any region. Throws `Invalid` after a commit. */
  async abort(ticket: Uint8Array): Promise<void> {
    await this.call(Transactions.Decide, { ticket, commit: false }, { writes: true });
  }

  /** Yields the transactions that are neither committed nor aborted, and whose names begin with `prefix`. */
  async *inDoubt(prefix = ""): AsyncGenerator<Transaction, void> {
    // A prefix that is missing by mistake would list the transactions of other programs.
    if (arguments.length > 0) check.text("prefix", arguments[0]);
    const request = { prefix, after: "" };
    do {
      const { answer } = await this.ask(Transactions.InDoubt, request);
      yield* answer.transactions;
      request.after = answer.next;
    } while (request.after);
  }

  /** Yields the existing events. */
  async *read(options: ReadOptions = {}): AsyncGenerator<Event, void> {
    check.readOptions("options", options);
    const selection = toRequest(options);
    if (options.backwards) selection.direction = "DIRECTION_BACKWARDS";
    let place: ReadRequest = { revision: options.fromRevision };
    let maxEvents = options.limit ?? 0;
    for await (const frame of this.stream(Events.Read, () => ({ ...selection, ...place, maxEvents }))) {
      const events = frame.batch?.events.map(toEvent) ?? [];
      yield* events;
      if (options.limit) {
        maxEvents -= events.length;
        if (maxEvents === 0) return;
      }
      const last = events.at(-1);
      if (frame.cursor.length > 0) {
        place = { cursor: frame.cursor };
      } else if (last) {
        // A backward read has no cursor.
        if (last.position === 0) return;
        place = { position: last.position - 1 };
      }
    }
  }

  /** Yields existing and new events, from the start or after a cursor. Reconnects without a time limit. */
  async *follow(options: FollowOptions = {}): AsyncGenerator<Batch, void> {
    check.followOptions("options", options);
    const selection = toRequest(options);
    const { stream, category, types } = options;
    const described = toJson({ stream: stream ?? "", category: category ?? "", types: types ?? [] });
    let cursor = options.cursor ?? new Uint8Array();
    const request = () => ({ ...selection, follow: true, cursor: cursor.length > 0 ? cursor : undefined });
    for await (const frame of this.stream(Events.Read, request, { endless: true })) {
      if (frame.cursor.length > 0) cursor = frame.cursor;
      selections.set(cursor, described);
      const events = frame.batch?.events.map(toEvent) ?? [];
      yield { events, cursor, caughtUp: frame.frame === "caughtUp", blockedBy: frame.heartbeat?.blockedBy ?? [] };
    }
  }

  /** Saves a cursor under a name, for all regions. It replaces an earlier one of that name. */
  async save(name: string, cursor: Uint8Array): Promise<void> {
    check.bytes("cursor", cursor);
    if (cursor.length === 0) throw new TypeError("the cursor is empty");
    const metadata = new Metadata();
    const selection = selections.get(cursor);
    if (selection && selection.length <= SELECTION_BYTES) metadata.set("anabranch-selection-bin", selection);
    await this.call(Groups.Savepoint, { name, cursor }, { writes: true, metadata });
  }

  /** Returns the cursor that was saved under a name. Throws `Invalid` if there is none. */
  async savepoint(name: string): Promise<Uint8Array> {
    return (await this.call(Groups.Savepoint, { name })).cursor;
  }

  /** Creates a consumer group. Repeating it has no effect. */
  async createGroup(group: string, settings: GroupOptions = {}): Promise<void> {
    check.groupOptions("settings", settings);
    await this.call(Groups.Create, { group, settings }, { writes: true });
  }

  /**
   * Calls `handler` for one event of a group at a time. Reconnects without a time limit until `stop` is aborted.
   * If the handler returns, the event is done. `Park` parks it, and any other error retries it. After `stop`,
   * this settles the present event and leaves the group. If no node answers then, it throws `Unavailable`.
   */
  async consume(
    group: string,
    handler: (delivery: Delivery) => unknown,
    stop: AbortSignal,
    options: { upcast?: boolean } = {},
  ): Promise<void> {
    check.callable("handler", handler);
    check.signal("stop", stop);
    check.consumeOptions("options", options);
    // The member repeats calls itself, because each fetch needs a new number. A fetch may wait for a second.
    const limits = { timeoutMs: 0, attemptTimeoutMs: Math.max(this.attemptTimeoutMs, 2000) };
    const once: Client = Object.assign(Object.create(Client.prototype), this, limits);
    const member = new Member(group, once.call.bind(once), stop, this.timeoutMs, options.upcast ?? false);
    await member.run(({ event, attempt, receipt }) => handler({ event: toEvent(event!), attempt, group, receipt }));
  }

  /** Declares the aggregates of a category, for all regions. Repeating it has no effect. */
  async define(definition: object): Promise<void> {
    await this.call(Aggregates.Define, { definition: toJson(definition) }, { writes: true });
  }

  /**
   * Checks operations on an aggregate, and returns their event. Append the event to apply them.
   * With the token of an aggregate as `observed`, they remove or replace only what that aggregate includes.
   */
  async prepare(stream: string, operations: object[], observed?: Uint8Array): Promise<NewEvent> {
    if (observed != null) check.bytes("observed", observed);
    const texts = operations.map((each) => check.json("an operation", each));
    const { answer } = await this.ask(Aggregates.Prepare, { stream, operations: texts, observed });
    const { type, payload, metadata } = answer.event!;
    return { stream, type, payload, metadata };
  }

  /** Returns the aggregate of a stream. With `final`, it includes only the final part of the global order. */
  async aggregate(stream: string, options: { final?: boolean } = {}): Promise<ExactAggregate> {
    check.aggregateOptions("options", options);
    const { final = false } = options;
    const { answer, tokens } = await this.ask(Aggregates.Get, { stream, final });
    // The token of a final aggregate does not cover the session.
    this.session.add(answer.sessionToken, final ? [] : tokens);
    return toAggregate(answer, answer.sessionToken);
  }

  /** Yields the aggregate now, and again after changes. Reconnects without a time limit. */
  async *watch(stream: string): AsyncGenerator<ExactAggregate, void> {
    let last;
    for await (const answer of this.stream(Aggregates.Watch, () => ({ stream }), { endless: true })) {
      // A new connection begins with the present aggregate, which may have been delivered already.
      const state = `${answer.version} ${answer.events} ${answer.value}`;
      if (state !== last) yield toAggregate(answer, answer.sessionToken);
      last = state;
    }
  }

  /** Yields the aggregates of a category that meet all conditions, ordered by stream name. */
  async *query(category: string, where: [string, Comparison, unknown][] = []): AsyncGenerator<ExactAggregate, void> {
    for (const [, comparison] of where) check.comparison("comparison", comparison);
    const conditions = where.map(([field, comparison, value]) => ({ field, comparison, value: toJson(value) }));
    const request = { category, conditions, after: "" };
    do {
      const answer = await this.call(Aggregates.Query, request);
      yield* answer.aggregates.map((each) => toAggregate(each, answer.sessionToken));
      request.after = answer.next;
    } while (request.after);
  }

  private tokens(): Promise<Buffer[]> {
    return this.session.tokens((tokens) => this.combine(tokens));
  }

  /** Returns one token that covers several. A subscription at the end answers with one at once. */
  private async combine(tokens: Buffer): Promise<Buffer> {
    const request = () => ({ all: {}, end: {}, follow: true });
    const frames = this.withSession(tokens).stream(Events.Read, request);
    for await (const frame of frames) return frame.sessionToken;
    throw new Error("a subscription ended without an answer");
  }

  private async send(key: RetryKey, tokens: Buffer[], timeoutMs: number, { inDoubt = false }): Promise<Appended> {
    const { request } = key;
    const withinMs = request.regionsDeadlineMs ?? 0;
    const attemptMs = Math.min(timeoutMs, this.attemptTimeoutMs) + withinMs;
    const attempts = new Attempts(this.nodes, timeoutMs + withinMs, { writes: true, key });
    attempts.inDoubt = inDoubt;
    for (;;) {
      if (attempts.inDoubt || request.firstSentMsAgo) {
        request.firstSentMsAgo = Math.min(Math.ceil(performance.now() - key.firstSent) + 1, 2 ** 53);
      }
      try {
        return this.appended(await unary(attempts.node, Events.Append, request, attemptMs), tokens);
      } catch (error) {
        const short = refusalOf(error).regionsShort;
        if (short?.appended) throw new RegionsShort(this.appended(short.appended, tokens));
        await attempts.failed(error);
      }
    }
  }

  private appended(answer: AppendResponse__Output, tokens: Buffer[]): Appended {
    this.session.add(answer.sessionToken, tokens);
    const revisions = Object.fromEntries(answer.revisions.map((each) => [each.stream, each.lastRevision]));
    return { revisions, position: answer.position, regions: answer.regions, repeated: answer.repeated };
  }

  /** Returns the answer to a request, and adds its token to the session. */
  private async call<R, A extends { sessionToken: Buffer }>(
    method: Method<R, A>,
    request: NoInfer<R>,
    options: CallOptions = {},
  ): Promise<A> {
    const { answer, tokens } = await this.ask(method, request, options);
    this.session.add(answer.sessionToken, tokens);
    return answer;
  }

  /** Returns the answer to a request, and the session tokens that were sent with it. */
  private async ask<R, A>(method: Method<R, A>, request: NoInfer<R>, call: CallOptions = {}) {
    const tokens = await this.tokens();
    const message = { ...request, sessionToken: Buffer.concat(tokens) };
    const attempts = new Attempts(this.nodes, this.timeoutMs, call);
    for (;;) {
      try {
        return { answer: await unary(attempts.node, method, message, this.attemptTimeoutMs, call.metadata), tokens };
      } catch (error) {
        await attempts.failed(error);
      }
    }
  }

  /** Yields answers. After a failure it calls `request` again, which must name the place to continue. */
  private async *stream<R, A extends { sessionToken: Buffer }>(
    { path, requestSerialize, responseDeserialize }: Method<R, A>,
    request: () => NoInfer<R>,
    { endless = false } = {},
  ): AsyncGenerator<A, void> {
    let tokens = await this.tokens();
    const attempts = new Attempts(this.nodes, endless ? Infinity : this.timeoutMs);
    for (;;) {
      const message = { ...request(), sessionToken: Buffer.concat(tokens) };
      const call = attempts.node.makeServerStreamRequest(path, requestSerialize, responseDeserialize, message);
      this.nodes.reads.add(call);
      // gRPC has no time limit for connecting, and its pings begin only afterwards.
      const connecting = setTimeout(() => call.cancel(), this.attemptTimeoutMs);
      call.on("metadata", () => clearTimeout(connecting));
      let answered = false;
      try {
        for await (const answer of call as AsyncIterable<A>) {
          answered = true;
          if (!answer.sessionToken.equals(Buffer.concat(tokens))) {
            this.session.add(answer.sessionToken, tokens);
            tokens = [answer.sessionToken];
          }
          yield answer;
        }
        if (!endless) return;
        await attempts.moveOn("the node ended the call", {});
      } catch (error) {
        if (answered) attempts.restart();
        await attempts.failed(error);
      } finally {
        clearTimeout(connecting);
        this.nodes.reads.delete(call);
        call.cancel();
      }
    }
  }
}

function toJson(value: unknown): Buffer {
  return Buffer.from(check.json("the value", value));
}

function toWire(event: NewEvent) {
  return { ...event, id: event.id === undefined ? undefined : uuidBytes(event.id) };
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

function toRequest({ stream, category, types, order, upcast }: Selection): ReadRequest {
  if (stream !== undefined && category !== undefined) throw new TypeError("name a stream or a category, not both");
  const all = stream === undefined && category === undefined ? {} : undefined;
  const filter = { types };
  return { stream, category, all, filter, upcast, order: order === "global" ? "ORDER_GLOBAL" : "ORDER_REGIONAL" };
}

function toEvent(wire: RecordedEvent__Output): Event {
  const { stream, type, payload, metadata, unixMs, revision } = wire;
  const id = wire.id.toString("hex").replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  const position = wire.globalPosition ?? wire.position;
  const json = () => JSON.parse(payload.toString());
  return { stream, type, payload, metadata, id, region: wire.dot!.origin!.region, unixMs, revision, position, json };
}

function toAggregate({ stream, version, value, events, badEvents }: Aggregate__Output, token: Buffer): ExactAggregate {
  const text = value.toString();
  const quoted = (part: string) => (part.startsWith('"') ? part : `"${part}"`);
  const get = () => JSON.parse(text.replace(/"(?:[^"\\]|\\.)*"|-?\d[\d.eE+-]*/g, quoted));
  const rounded = { stream, version, value: JSON.parse(text), events, badEvents, token };
  // It is not enumerable, so that printing and comparing an aggregate show its value once.
  return Object.defineProperty(rounded, "exact", { get }) as typeof rounded & ExactAggregate;
}
