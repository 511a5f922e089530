// The methods of the gRPC API, and one attempt of a call.
import { type Client as Node, Metadata, type ServiceError } from "@grpc/grpc-js";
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
import type { NumberedAppend as Numbered } from "./generated/NumberedAppend.js";
import { schema } from "./generated/schema.js";
import type { Status__Output as Status } from "./generated/Status.js";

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
export const NumberedAppend = proto.NumberedAppend as MessageTypeDefinition<Numbered, unknown>;
export type Method<Request, Answer> =
  Pick<MethodDefinition<Request, never, unknown, Answer>, "path" | "requestSerialize" | "responseDeserialize">;
/** Function that gets an attempt, so that it can cancel it. */
export type OnStart = (call: { cancel(): void }) => void;

/** Trailer with the details of a failure. */
export const STATUS_DETAILS = "grpc-status-details-bin";

/** Makes one attempt of a call that has one answer. */
export function unary<R, A>(
  node: Node, method: Method<R, A>, request: R, timeoutMs: number, metadata = new Metadata(), onStart?: OnStart,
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
  const status = (error as ServiceError).metadata?.get(STATUS_DETAILS)[0];
  const details = status ? decode<Status>("Status", status as Buffer).details : [];
  const detail = details.find((each) => each.url.endsWith("/anabranch.v1.Refusal"));
  return detail ? decode<Refusal>("anabranch.v1.Refusal", detail.value) : {};
}
