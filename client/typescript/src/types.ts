// Values that calls take and return.
import * as check from "./checks.js";
import type { AppendRequest } from "./generated/anabranch/v1/AppendRequest.js";

export type { ErasureResponse__Output as Erasure } from "./generated/anabranch/v1/ErasureResponse.js";
export type { HomedCategory__Output as HomedCategory } from "./generated/anabranch/v1/HomedCategory.js";
export type { ResidencyRule__Output as ResidencyRule } from "./generated/anabranch/v1/ResidencyRule.js";
export type { Transaction__Output as Transaction } from "./generated/anabranch/v1/Transaction.js";

/** Condition on a stream. A number is the revision of its last event. */
export type Expected = number | "no_stream" | "exists";
export type Scope = { stream: string } | { category: string };
/** Limits for each stream. A rule without limits keeps all events. */
export type RetentionRule = Scope & { maxEvents?: number; maxAgeMs?: number; maxIdleMs?: number };
export type Comparison = "EQUAL" | "NOT_EQUAL" | "LESS" | "LESS_OR_EQUAL" | "GREATER" | "GREATER_OR_EQUAL";

/** Contents of PEM files, for https addresses. */
export interface Tls {
  /** Authority of the nodes' certificates. Default: the public authorities. */
  ca?: Buffer;
  /** Certificate of the client, if the nodes ask for one. */
  cert?: Buffer;
  key?: Buffer;
}

/**
 * Password or token of a user. It is sent with each call, and only over https.
 * Each call asks `token`, which should return a new JWT before the old one expires.
 */
export type Login = { user: string; password: string } | { token: () => string };

export interface ClientOptions {
  tls?: Tls;
  login?: Login;
  /** Time after which a call begins no new attempt. Default: 10 s. */
  timeoutMs?: number;
  /** Time that a node has to answer, before the next one is asked. Default: 4 s. */
  attemptTimeoutMs?: number;
  /** Name of the own region. */
  region?: string;
  /** Names and nodes of the regions that calls move to, in this order, while the own region fails. */
  fallbackRegions?: Record<string, string[]>;
  /** Time that a region may fail before the next one is tried, if it accepts connections. Default: 3 s. */
  regionPatienceMs?: number;
}

/** Events that have one of `types` and all of `tags`. Without types, any type matches. */
export interface QueryItem {
  types?: string[];
  tags?: string[];
}

/** Events that match one of `items`, in a stream, a category, or else all streams. Without items, all match. */
export interface EventQuery {
  items: QueryItem[];
  stream?: string;
  category?: string;
}

/** Condition of an append: no event matches `query`, except those that the cursor `after` covers. */
export interface Condition {
  query: EventQuery;
  /** Cursor of a read with this query or a wider one, from any region. */
  after?: Uint8Array;
  /** True: the append is refused unless a home checks it for all regions. It may then move to a fallback region. */
  strict?: boolean;
}

export interface AppendOptions {
  /** Conditions on streams, which must all hold. */
  expect?: Record<string, Expected>;
  /** If an event after its cursor matches its query, the append throws `ConditionFailed`. */
  condition?: Condition;
  /** Event of a group to settle in the same write. If its attempt has ended, the append throws `GroupRefused`. */
  done?: Delivery;
  /** Number of regions that must hold the events. Default: 1. */
  regions?: number;
  /** Longest wait for the other regions. Default: 5 s. */
  regionsWithinMs?: number;
  /** Time since events with these ids may have been sent, for example before a restart. `Infinity`: unknown. */
  firstSentMsAgo?: number;
  timeoutMs?: number;
  /** True: a fallback region may check the conditions. Two regions may then accept the same revision. */
  expectElsewhere?: boolean;
  /** True: an append that may have been written can move to a fallback region. It may then be written twice. */
  retryElsewhere?: boolean;
  /** True: a bounded counter does not ask other regions for more rights. */
  ownRightsOnly?: boolean;
  /**
   * True: the append throws `Unavailable` at once if the node is overloaded, or knows that the home is away.
   * It throws `Unknown` as soon as the client leaves a region that may hold the events.
   */
  failFast?: boolean;
}

/** Function that takes the events that were read, or their state, and returns those to append. It may be called several times. */
export type Decide<S = Event[]> = (history: S) => NewEvent[] | Promise<NewEvent[]>;
export type UpdateOptions =
  Omit<AppendOptions, "expect" | "condition"> & Pick<Selection, "upcast"> & Pick<Condition, "strict">;

/** Events of a stream, a category, a query, or else of all streams. */
export interface Selection {
  stream?: string;
  category?: string;
  query?: EventQuery;
  /** An empty list selects all types. */
  types?: string[];
  order?: "regional" | "global";
  /** True: old events come in the newest form of their schema. `types` matches old and new types. */
  upcast?: boolean;
  /** True: each event that has concurrent events has an `outcome`. */
  withConflicts?: boolean;
  /**
   * If the region does not hold a payload, the read throws `Withheld` at that event.
   * False gives a placeholder instead.
   */
  payloadsRequired?: boolean;
}

export interface ReadOptions extends Selection {
  fromRevision?: number;
  backwards?: boolean;
  /** Most events to read. 0 means all. */
  limit?: number;
}

export interface CursorReadOptions extends ReadOptions {
  /** Cursor of an earlier read. Only newer events are returned. */
  cursor?: Uint8Array;
}

export interface FollowOptions extends Selection {
  /** Cursor of a batch. It is refused if its selection left out events that this one wants. */
  cursor?: Uint8Array;
  /** True: an event that can lose under a conflict policy waits until all regions hold it, and losers are left out. */
  withoutLosers?: boolean;
  /** True: each deletion that leaves no marker comes as an event of the type `$truncated`. */
  withTruncations?: boolean;
  /** True: batches tell if the region is cut off. Empty ones then also come while no node answers. */
  withHealth?: boolean;
  /** True: without a cursor, it leaves out the events that exist when its first batch is requested. */
  fromEnd?: boolean;
}

/** Event to append. `event` makes one with a JSON payload. */
export interface NewEvent {
  stream: string;
  type: string;
  payload?: Uint8Array;
  metadata?: Record<string, string>;
  /** UUID. A second append with this id returns the first result. */
  id?: string;
  /** Names by which queries find the event. They are not encrypted. */
  tags?: string[];
}

/** Returns an event with `data` as its JSON payload. A `bigint` becomes a number. `Client.forget(subject)` erases the payload. */
export function event(
  stream: string, type: string, data: unknown,
  more?: Pick<NewEvent, "id" | "metadata" | "tags"> & { subject?: string },
): NewEvent {
  if (more != null) check.eventOptions("more", more);
  const metadata: Record<string, string> = { "content-type": "application/json", ...more?.metadata };
  if (more && "subject" in more) {
    // A subject that is missing by mistake would store a payload that cannot be erased.
    check.text("more.subject", more.subject);
    metadata.$subject = more.subject!;
  }
  const payload = Buffer.from(check.json("data", data));
  return { stream, type, payload, metadata, id: more?.id, ...(more?.tags && { tags: more.tags }) };
}

/** Identity of an event: number `seq` among the events that one shard of a region wrote. */
export interface Dot {
  region: string;
  incarnation: string;
  shard: number;
  seq: number;
}

/** Events `first` to `last`, both included, of one shard of a region. */
export interface LostEvents extends Omit<Dot, "seq"> {
  first: number;
  last: number;
  /** Returns true if the event with this dot is one of them. */
  includes(dot: Dot): boolean;
}

export interface GiveUpOptions {
  cursor?: Uint8Array;
  /** True: also removes the events that the asked region lacks. If they arrive, a reader gets them again. */
  missing?: boolean;
}

/** Result of `Client.giveUp`. */
export interface GivenUp {
  /** The given cursor without the lost events. */
  cursor?: Uint8Array;
  /** Events that the session or the cursor had covered. */
  lost: LostEvents[];
}

/** Outcome for an event that has concurrent events. */
export type Standing = "kept" | "won" | "lost" | "open";

/** Facts about an event whose payload the region that was read does not hold. */
export interface Placeholder {
  /** Original type of the event. */
  type: string;
  /** The holders of the payload, sorted. */
  regions: string[];
}

/** Event that was read. */
export interface Event extends Required<Omit<NewEvent, "tags">> {
  /** Sorted, and set in every event from the store. Each is also a key `$tag:NAME` of the metadata. */
  tags?: string[];
  /** Region that wrote the event. */
  region: string;
  unixMs: number;
  /** Place in the stream, from 0, in the region that was read. */
  revision: number;
  /** Place in the order that was read. */
  position: number;
  /** Set in every event from the store. */
  dot?: Dot;
  /** With `withConflicts`, if the event has concurrent events. */
  outcome?: Standing;
  /** True if the payload is empty because its subject is forgotten. */
  isForgotten?: boolean;
  /** Set if the event is a placeholder. */
  withheld?: Placeholder;
  /**
   * Parses the payload as JSON. Throws `InexactNumber` if JavaScript would round a number, and `Withheld` if the event
   * is a placeholder. With `exact`, each number is a string that has every digit.
   */
  json(options?: { exact?: boolean }): unknown;
}

/** Next events of a subscription. About once a second, an idle subscription gets a batch without events. */
export interface Batch {
  events: Event[];
  /** Place after the last of these events, valid in every region. */
  cursor: Uint8Array;
  /** Sign that all existing events were delivered. */
  caughtUp: boolean;
  /** Regions that the global order waits for, or what an event waits for under `withoutLosers`. */
  blockedBy: string[];
  /** The client's name for the region that sent the batch, if it has one. */
  region?: string;
  /** With `withHealth`: regions whose events do not arrive. */
  cutOffFrom?: string[];
  /** With `withHealth`: reason why no node or no leader answers. */
  problem?: string;
  /** A stream in which retention has deleted events before this subscription got them. */
  gap?: string;
}

export interface GroupOptions {
  /** Default: all streams. */
  category?: string;
  /** True: each region hands out the events that were written there. */
  regional?: boolean;
  /** True: accepts that the group gets the events that lose under a conflict policy. Otherwise such a group is refused. */
  countLosers?: boolean;
  /** Time that a member has for an event. Default: 30 s. */
  timeoutMs?: number;
  /** Number of failures after which an event is parked. Default: no limit. */
  attempts?: number;
  /** Region that hands out the events. Default: the home of the category, or else the region that is asked. */
  home?: string;
  /** An empty list selects all types. */
  types?: string[];
  /** Cursor after which the group begins. */
  cursor?: Uint8Array;
  /** True: without a cursor, the group leaves out the events that exist. */
  fromEnd?: boolean;
}

export interface ConsumeOptions {
  upcast?: boolean;
  /** Number of events, of different streams, that are handled at the same time. From 1 to 500. Default: 1. */
  atOnce?: number;
}

/** Event that a member of a consumer group has to handle. */
export interface Delivery {
  event: Event;
  /** Number of the attempt, from 1. */
  attempt: number;
  group: string;
  /** Right to settle the event. */
  receipt: Uint8Array;
}

/** Append that was acknowledged. */
export interface Appended {
  /** Last revision of each stream that was written. */
  revisions: Record<string, number>;
  /** Regional position of the first event. */
  position: number;
  /** Number of regions that are known to hold the events. */
  regions: number;
  /** True if an earlier attempt wrote the events. */
  repeated: boolean;
  /** The client's name for the region that answered, if it has one. */
  region?: string;
  /** Ids of the list elements that its operations have inserted, if there are any. */
  inserted?: string[];
}

/** Append with its producer and sequence, for `Client.retry`. It is valid in this process only. */
export interface RetryKey {
  readonly request: AppendRequest;
  readonly firstSent: number;
  readonly endpoints: string;
  readonly expectElsewhere?: boolean;
  /** @internal Operations of which the node makes the event. The request then has no events. */
  readonly operations?: { stream: string; operations: string[] };
}

/** State of a stream, computed from its events. */
export interface Aggregate {
  stream: string;
  /** Version of the definition. */
  version: number;
  /** Fields. Reading a number that JavaScript would round throws `InexactNumber`. */
  value: Record<string, unknown>;
  events: number;
  /** Events that the definition does not fit: those of merged fields or of ordered fields, whichever are more. */
  badEvents: number;
  /** False if the stream has no events, or only deleted ones. */
  exists?: boolean;
  /** Events that the value includes, for `observed` of `Client.prepare`. */
  token: Uint8Array;
}

/** Parts of an aggregate to return. */
export interface AggregateParts {
  /** Fields, keys of maps, or ranges of lists, such as `["title", "points[ada]", "items[0..10]"]`. The default is all fields. */
  select?: string[];
  /** Makes each whole map of counters, max, min or lww-register an array of this many best `{ key, value }`. */
  top?: number;
}

/** Aggregate as the store returns it. */
export interface ExactAggregate extends Aggregate {
  /** The value, with each number as a string that has every digit. */
  readonly exact: Record<string, unknown>;
}

/** Options of `Client.changes`. */
export interface ChangesOptions {
  /** Cursor of the last page that the copy has. Without it, the pages begin with all aggregates. */
  cursor?: Uint8Array;
  /** Number of aggregates that each shard adds to a page, at most 1000. The default is 100. */
  limit?: number;
  /** Longest wait for a change, at most 30,000. The default is 0. */
  waitMs?: number;
}

/** Aggregates that may have changed since a cursor. Apply them to your copy, and save the cursor in the same step. */
export interface ChangePage {
  /** Remove those that do not exist, and store the others. */
  aggregates: ExactAggregate[];
  /** Place after them, in every region. */
  cursor: Uint8Array;
  /** True if the copy must be emptied first. */
  reset: boolean;
  /** False if more changes wait. */
  caughtUp: boolean;
}
