// Connections to the nodes of one region, and the decisions after a failed attempt.
//
// The most important rule: a refusal counts only if every earlier attempt was answered. An attempt without an
// answer may still be on its way. After such an attempt, a write either succeeds or is unknown.
import { setTimeout as sleep } from "node:timers/promises";
import { Client as Node, credentials, Metadata, status as Code, type ServiceError } from "@grpc/grpc-js";
import { fromJSON, type MessageTypeDefinition, type MethodDefinition } from "@grpc/proto-loader";
import {
  Conflict, Forgotten, GroupRefused, Invalid, NoDefinition, type Refusal, Refused, Unavailable, Unknown,
} from "./errors.js";
import type { AggregatesDefinition } from "./generated/anabranch/v1/Aggregates.js";
import type { EventsDefinition } from "./generated/anabranch/v1/Events.js";
import type { GroupsDefinition } from "./generated/anabranch/v1/Groups.js";
import type { TransactionsDefinition } from "./generated/anabranch/v1/Transactions.js";
import { schema } from "./generated/schema.js";
import type { Status__Output as Status } from "./generated/Status.js";
import type { ClientOptions, Login, RetryKey } from "./types.js";

// Numbers are exact up to 2^53. Only stamps are larger, and the client does not show them.
const proto = fromJSON(schema, {
  longs: Number,
  enums: String,
  defaults: true,
  oneofs: true,
});
export const Events = proto["anabranch.v1.Events"] as unknown as EventsDefinition;
export const Aggregates = proto["anabranch.v1.Aggregates"] as unknown as AggregatesDefinition;
export const Groups = proto["anabranch.v1.Groups"] as unknown as GroupsDefinition;
export const Transactions = proto["anabranch.v1.Transactions"] as unknown as TransactionsDefinition;
export type Method<Request, Answer> = MethodDefinition<Request, never, unknown, Answer>;

const OPTIONS = {
  "grpc.max_receive_message_length": 64 << 20,
  // Pings end a read whose node has become silent.
  "grpc.keepalive_time_ms": 5000,
  "grpc.keepalive_timeout_ms": 5000,
  "grpc.max_reconnect_backoff_ms": 1000,
};
/** Codes that mean a refusal even without details. A proxy can send the others after the node has written. */
const REFUSING = [
  Code.INVALID_ARGUMENT, Code.NOT_FOUND, Code.ALREADY_EXISTS, Code.PERMISSION_DENIED,
  Code.FAILED_PRECONDITION, Code.UNIMPLEMENTED, Code.UNAUTHENTICATED,
];
/** Only the text tells that gRPC had no connection. If gRPC changes it, the outcome is unknown, which is safe. */
const NEVER_SENT = /^(No connection established|Name resolution failed)/;

function connect(endpoint: string, { tls, login }: ClientOptions): Node {
  const [scheme, address] = endpoint.replace(/\/$/, "").split("://");
  if (scheme === "https") {
    const secure = credentials.createSsl(tls?.ca, tls?.key, tls?.cert);
    return new Node(address, login ? secure.compose(ofCalls(login)) : secure, OPTIONS);
  }
  if (scheme === "http" && !tls && !login) return new Node(address, credentials.createInsecure(), OPTIONS);
  throw new TypeError(`${endpoint} must begin with https://, or with http:// if there is no tls and no login`);
}

function ofCalls(login: Login) {
  return credentials.createFromMetadataGenerator((_, done) => {
    const metadata = new Metadata();
    if ("token" in login) metadata.set("authorization", `Bearer ${login.token().trim()}`);
    else metadata.set("authorization", `Basic ${Buffer.from(`${login.user}:${login.password}`).toString("base64")}`);
    done(null, metadata);
  });
}

/** Nodes of one region. Calls go to the same node until it fails. */
export class Nodes {
  readonly endpoints: string;
  readonly all: Node[];
  /** Open reads. Closing a connection does not end them. */
  readonly reads = new Set<{ cancel(): void }>();
  current: Node;

  constructor(endpoints: string[], options: ClientOptions) {
    if (endpoints.length === 0) throw new TypeError("endpoints must be a list of at least one address");
    this.endpoints = endpoints.join();
    this.all = endpoints.map((endpoint) => connect(endpoint, options));
    this.current = this.all[0];
  }
}

/** Makes one attempt of a call that has one answer. */
export function unary<R, A>(
  node: Node, method: Method<R, A>, request: R, timeoutMs: number, metadata = new Metadata(),
): Promise<A> {
  const options = { deadline: Date.now() + timeoutMs };
  return new Promise((resolve, reject) => {
    const done = (error: Error | null, answer?: A) => (error ? reject(error) : resolve(answer!));
    node.makeUnaryRequest(method.path, method.requestSerialize, method.responseDeserialize, request, metadata, options, done);
  });
}

/** Returns the details of a failed call. They are empty if the server sent none. */
export function refusalOf(error: unknown): Refusal {
  const decode = <T>(name: string, bytes: Buffer) => (proto[name] as MessageTypeDefinition<{}, T>).deserialize(bytes);
  const status = (error as ServiceError).metadata?.get("grpc-status-details-bin")[0];
  const details = status ? decode<Status>("Status", status as Buffer).details : [];
  const detail = details.find((each) => each.url.endsWith("/anabranch.v1.Refusal"));
  return detail ? decode<Refusal>("anabranch.v1.Refusal", detail.value) : {};
}

/** Attempts of one call. */
export class Attempts {
  /** Node to ask next. */
  node: Node;
  /** True once an attempt may have written. */
  inDoubt = false;
  private started = performance.now();
  private failures = 0;

  constructor(private nodes: Nodes, private timeoutMs: number, private call: { writes?: true; key?: RetryKey } = {}) {
    this.node = nodes.current;
  }

  /** Forgets the failures so far, and starts the time limit again. */
  restart(): void {
    this.started = performance.now();
    this.failures = 0;
  }

  /** Waits until the next attempt is due, or throws the error of the whole call. */
  async failed(error: unknown): Promise<void> {
    const { code, details } = error as ServiceError;
    // An error without a code is not from a node. For example, the client was closed.
    if (typeof code !== "number") throw this.outcome(error as Error);
    const refusal = refusalOf(error);
    if (refusal.forgotten) throw new Forgotten(details);
    if (refusal.unknown || (!refusal.reason && !REFUSING.includes(code))) {
      if (this.call.writes && !NEVER_SENT.test(details)) this.inDoubt = true;
    } else if (code !== Code.UNAVAILABLE && code !== Code.RESOURCE_EXHAUSTED) {
      const Other = code === Code.NOT_FOUND ? NoDefinition : Refused;
      const Kind = refusal.wrongRevisions ? Conflict : refusal.invalid ? Invalid : refusal.group ? GroupRefused : Other;
      throw this.outcome(new Kind(details, refusal));
    }
    // Waiting does not repair damaged data, so each node is asked only once.
    if (code === Code.DATA_LOSS && this.failures + 1 >= this.nodes.all.length) {
      throw this.outcome(new Refused(details, refusal));
    }
    await this.moveOn(details, refusal);
  }

  /** Chooses the next node and waits. Throws the error of the whole call if no time is left. */
  async moveOn(message: string, refusal: Refusal): Promise<void> {
    const nodes = this.nodes.all;
    this.node = this.nodes.current = nodes[(nodes.indexOf(this.node) + 1) % nodes.length];
    const backoff = 10 * 2 ** Math.min(this.failures, 6);
    const pause = Math.max(backoff, refusal.overload?.retryAfterMs ?? 0) * (1 + Math.random() / 2);
    this.failures += 1;
    if (performance.now() + pause >= this.started + this.timeoutMs) {
      throw this.outcome(new Unavailable(message, refusal));
    }
    await sleep(pause);
  }

  private outcome(error: Error): Error {
    if (!this.inDoubt) return error;
    return new Unknown(`an attempt was not answered; the last failure: ${error.message}`, this.call.key);
  }
}
