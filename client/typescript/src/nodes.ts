// Connections to the nodes of one region.
import { Client as Node, credentials, Metadata, type ServiceError } from "@grpc/grpc-js";
import { fromJSON, type MessageTypeDefinition, type MethodDefinition } from "@grpc/proto-loader";
import type { Refusal } from "./errors.js";
import type { AggregatesDefinition } from "./generated/anabranch/v1/Aggregates.js";
import type { ClassesDefinition } from "./generated/anabranch/v1/Classes.js";
import type { ClusterDefinition } from "./generated/anabranch/v1/Cluster.js";
import type { ConflictsDefinition } from "./generated/anabranch/v1/Conflicts.js";
import type { EventsDefinition } from "./generated/anabranch/v1/Events.js";
import type { GroupsDefinition } from "./generated/anabranch/v1/Groups.js";
import type { ResidencyDefinition } from "./generated/anabranch/v1/Residency.js";
import type { RetentionDefinition } from "./generated/anabranch/v1/Retention.js";
import type { TimersDefinition } from "./generated/anabranch/v1/Timers.js";
import type { TransactionsDefinition } from "./generated/anabranch/v1/Transactions.js";
import type { WorkersDefinition } from "./generated/anabranch/v1/Workers.js";
import { schema } from "./generated/schema.js";
import type { Status__Output as Status } from "./generated/Status.js";
import type { ClientOptions, Login } from "./types.js";
import { Watchdog } from "./watchdog.js";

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
export const Timers = proto["anabranch.v1.Timers"] as unknown as TimersDefinition;
export const Cluster = proto["anabranch.v1.Cluster"] as unknown as ClusterDefinition;
export const Classes = proto["anabranch.v1.Classes"] as unknown as ClassesDefinition;
export const Conflicts = proto["anabranch.v1.Conflicts"] as unknown as ConflictsDefinition;
export const Residency = proto["anabranch.v1.Residency"] as unknown as ResidencyDefinition;
export const Retention = proto["anabranch.v1.Retention"] as unknown as RetentionDefinition;
export const Workers = proto["anabranch.v1.Workers"] as unknown as WorkersDefinition;
export type Method<Request, Answer> = MethodDefinition<Request, never, unknown, Answer>;

/** Nodes of release 0.3.0 have no `Invalid.withheld`, and put its facts into this text. */
const WITHHELD_IN_0_3 = /^this region does not hold the payloads of (.*); ask one of their holders: (\S+)$/s;

const OPTIONS = {
  "grpc.max_receive_message_length": 64 << 20,
  // Pings end a read whose node has become silent.
  "grpc.keepalive_time_ms": 5000,
  "grpc.keepalive_timeout_ms": 5000,
  "grpc.max_reconnect_backoff_ms": 1000,
};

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
  readonly watchdog: Watchdog;
  current: Node;

  constructor(readonly name: string, endpoints: string[], options: ClientOptions, patienceMs: number) {
    if (endpoints.length === 0) throw new TypeError("endpoints must be a list of at least one address");
    this.endpoints = endpoints.join();
    this.all = endpoints.map((endpoint) => connect(endpoint, options));
    this.current = this.all[0];
    this.watchdog = new Watchdog(this.all, patienceMs);
  }
}

/** Makes one attempt of a call that has one answer. `onStart` gets the attempt, so that it can cancel it. */
export function unary<R, A>(
  node: Node, method: Method<R, A>, request: R, timeoutMs: number, metadata = new Metadata(),
  onStart?: (call: { cancel(): void }) => void,
): Promise<A> {
  const options = { deadline: Date.now() + timeoutMs };
  return new Promise((resolve, reject) => {
    const done = (error: Error | null, answer?: A) => (error ? reject(error) : resolve(answer!));
    const { path, requestSerialize, responseDeserialize } = method;
    const call = node.makeUnaryRequest(path, requestSerialize, responseDeserialize, request, metadata, options, done);
    onStart?.(call);
  });
}

/** Returns the details of a failed call. They are empty if the server sent none. */
export function refusalOf(error: unknown): Refusal {
  const decode = <T>(name: string, bytes: Buffer) => (proto[name] as MessageTypeDefinition<{}, T>).deserialize(bytes);
  const status = (error as ServiceError).metadata?.get("grpc-status-details-bin")[0];
  const details = status ? decode<Status>("Status", status as Buffer).details : [];
  const detail = details.find((each) => each.url.endsWith("/anabranch.v1.Refusal"));
  const refusal = detail ? decode<Refusal>("anabranch.v1.Refusal", detail.value) : {};
  const wrong = refusal.invalid;
  if (wrong?.field === "residency" && !wrong.withheld) {
    const facts = WITHHELD_IN_0_3.exec(wrong.problem);
    wrong.withheld = facts && { stream: facts[1], holders: facts[2].split(",") };
  }
  return refusal;
}
