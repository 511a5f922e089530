import type { AppendRequest } from "./generated/anabranch/v1/AppendRequest.js";
export type { ErasureResponse__Output as Erasure } from "./generated/anabranch/v1/ErasureResponse.js";
export type { HomedCategory__Output as HomedCategory } from "./generated/anabranch/v1/HomedCategory.js";
export type { ResidencyRule__Output as ResidencyRule } from "./generated/anabranch/v1/ResidencyRule.js";
export type { Transaction__Output as Transaction } from "./generated/anabranch/v1/Transaction.js";
export type Expected = number | "no_stream" | "exists";
export type Scope = {
    stream: string;
} | {
    category: string;
};
export type RetentionRule = Scope & {
    maxEvents?: number;
    maxAgeMs?: number;
    maxIdleMs?: number;
};
export type Comparison = "EQUAL" | "NOT_EQUAL" | "LESS" | "LESS_OR_EQUAL" | "GREATER" | "GREATER_OR_EQUAL";
export interface Tls {
    ca?: Buffer;
    cert?: Buffer;
    key?: Buffer;
}
export type Login = {
    user: string;
    password: string;
} | {
    token: () => string;
};
export interface ClientOptions {
    tls?: Tls;
    login?: Login;
    timeoutMs?: number;
    attemptTimeoutMs?: number;
    region?: string;
    fallbackRegions?: Record<string, string[]>;
    regionPatienceMs?: number;
}
export interface QueryItem {
    types?: string[];
    tags?: string[];
}
export interface EventQuery {
    items: QueryItem[];
    stream?: string;
    category?: string;
}
export interface Condition {
    query: EventQuery;
    after?: Uint8Array;
    strict?: boolean;
}
export interface AppendOptions {
    expect?: Record<string, Expected>;
    condition?: Condition;
    done?: Delivery;
    regions?: number;
    regionsWithinMs?: number;
    firstSentMsAgo?: number;
    timeoutMs?: number;
    expectElsewhere?: boolean;
    retryElsewhere?: boolean;
    ownRightsOnly?: boolean;
    failFast?: boolean;
}
export type Decide<S = Event[]> = (history: S) => NewEvent[] | Promise<NewEvent[]>;
export type UpdateOptions = Omit<AppendOptions, "expect" | "condition"> & Pick<Selection, "upcast"> & Pick<Condition, "strict">;
export interface Selection {
    stream?: string;
    category?: string;
    query?: EventQuery;
    types?: string[];
    order?: "regional" | "global";
    upcast?: boolean;
    withConflicts?: boolean;
    payloadsRequired?: boolean;
}
export interface ReadOptions extends Selection {
    fromRevision?: number;
    backwards?: boolean;
    limit?: number;
}
export interface CursorReadOptions extends ReadOptions {
    cursor?: Uint8Array;
}
export interface FollowOptions extends Selection {
    cursor?: Uint8Array;
    withHealth?: boolean;
    fromEnd?: boolean;
}
export interface NewEvent {
    stream: string;
    type: string;
    payload?: Uint8Array;
    metadata?: Record<string, string>;
    id?: string;
    tags?: string[];
}
export declare function event(stream: string, type: string, data: unknown, more?: Pick<NewEvent, "id" | "metadata" | "tags"> & {
    subject?: string;
}): NewEvent;
export interface Dot {
    region: string;
    incarnation: string;
    shard: number;
    seq: number;
}
export interface LostEvents extends Omit<Dot, "seq"> {
    first: number;
    last: number;
    includes(dot: Dot): boolean;
}
export interface GiveUpOptions {
    cursor?: Uint8Array;
    missing?: boolean;
}
export interface GivenUp {
    cursor?: Uint8Array;
    lost: LostEvents[];
}
export type Standing = "kept" | "won" | "lost" | "open";
export interface Placeholder {
    type: string;
    regions: string[];
}
export interface Event extends Required<Omit<NewEvent, "tags">> {
    tags?: string[];
    region: string;
    unixMs: number;
    revision: number;
    position: number;
    dot?: Dot;
    outcome?: Standing;
    standing?: Standing;
    isForgotten?: boolean;
    withheld?: Placeholder;
    json(): unknown;
}
export interface Batch {
    events: Event[];
    cursor: Uint8Array;
    caughtUp: boolean;
    blockedBy: string[];
    region?: string;
    cutOffFrom?: string[];
    problem?: string;
}
export interface GroupOptions {
    category?: string;
    regional?: boolean;
    timeoutMs?: number;
    attempts?: number;
    home?: string;
    types?: string[];
    cursor?: Uint8Array;
    fromEnd?: boolean;
}
export interface ConsumeOptions {
    upcast?: boolean;
    atOnce?: number;
}
export interface Delivery {
    event: Event;
    attempt: number;
    group: string;
    receipt: Uint8Array;
}
export interface Appended {
    revisions: Record<string, number>;
    position: number;
    regions: number;
    repeated: boolean;
    region?: string;
    inserted?: string[];
}
export interface RetryKey {
    readonly request: AppendRequest;
    readonly firstSent: number;
    readonly endpoints: string;
    readonly expectElsewhere?: boolean;
}
export interface Aggregate {
    stream: string;
    version: number;
    value: Record<string, unknown>;
    events: number;
    badEvents: number;
    exists?: boolean;
    token: Uint8Array;
}
export interface AggregateParts {
    select?: string[];
    top?: number;
}
export interface ExactAggregate extends Aggregate {
    readonly exact: Record<string, unknown>;
}
export interface ChangesOptions {
    cursor?: Uint8Array;
    limit?: number;
    waitMs?: number;
}
export interface ChangePage {
    aggregates: ExactAggregate[];
    cursor: Uint8Array;
    reset: boolean;
    caughtUp: boolean;
}
