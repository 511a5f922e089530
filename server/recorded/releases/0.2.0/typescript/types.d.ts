import type { AppendRequest } from "./generated/anabranch/v1/AppendRequest.js";
export type { Transaction__Output as Transaction } from "./generated/anabranch/v1/Transaction.js";
export type Expected = number | "no_stream" | "exists";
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
}
export interface AppendOptions {
    expect?: Record<string, Expected>;
    done?: Delivery;
    regions?: number;
    regionsWithinMs?: number;
    firstSentMsAgo?: number;
    timeoutMs?: number;
}
export interface Selection {
    stream?: string;
    category?: string;
    types?: string[];
    order?: "regional" | "global";
    upcast?: boolean;
}
export interface ReadOptions extends Selection {
    fromRevision?: number;
    backwards?: boolean;
    limit?: number;
}
export interface FollowOptions extends Selection {
    cursor?: Uint8Array;
}
export interface NewEvent {
    stream: string;
    type: string;
    payload?: Uint8Array;
    metadata?: Record<string, string>;
    id?: string;
}
export declare function event(stream: string, type: string, data: unknown, more?: Pick<NewEvent, "id" | "metadata">): NewEvent;
export interface Event extends Required<NewEvent> {
    region: string;
    unixMs: number;
    revision: number;
    position: number;
    json(): unknown;
}
export interface Batch {
    events: Event[];
    cursor: Uint8Array;
    caughtUp: boolean;
    blockedBy: string[];
}
export interface GroupOptions {
    category?: string;
    regional?: boolean;
    timeoutMs?: number;
    attempts?: number;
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
}
export interface RetryKey {
    readonly request: AppendRequest;
    readonly firstSent: number;
    readonly endpoints: string;
}
export interface Aggregate {
    stream: string;
    version: number;
    value: Record<string, unknown>;
    events: number;
    badEvents: number;
    token: Uint8Array;
}
