import type { Client } from "./client.js";
import type { Connection } from "./database.js";
import type { Event, ExactAggregate, LostEvents, Selection } from "./types.js";
export interface TableOptions<C, T> {
    connect: () => C | Promise<C>;
    reset: (db: C) => unknown;
    apply: (db: C, change: T) => unknown;
    replaces?: string;
    switch?: (db: C) => unknown;
}
export interface ProjectionOptions<C> extends TableOptions<C, Event>, Pick<Selection, "category" | "types" | "order" | "upcast"> {
    onError?: "stop" | "skip" | "park";
    undo?: (db: C, lost: LostEvents[]) => unknown;
    giveUpAfterMs?: number;
    forget?: (db: C, subject: string) => unknown;
}
export interface AggregateProjectionOptions<C> extends TableOptions<C, ExactAggregate> {
    category: string;
}
export interface ProjectionProblem {
    reason: string;
    event?: Event;
}
export interface ProjectionStatus {
    lagMs: number;
    problem?: ProjectionProblem;
    deadLetters: number;
}
declare abstract class AnyProjection<C extends Connection> {
    run(stop?: AbortSignal): Promise<void>;
    rebuild(): Promise<void>;
    status(): ProjectionStatus;
}
export declare class Projection<C extends Connection> extends AnyProjection<C> {
    constructor(client: Client, name: string, options: ProjectionOptions<C>);
    wait(token: Uint8Array, timeoutMs?: number): Promise<void>;
}
export declare class AggregateProjection<C extends Connection> extends AnyProjection<C> {
    constructor(client: Client, name: string, options: AggregateProjectionOptions<C>);
    wait(token: Uint8Array, timeoutMs?: number): Promise<void>;
}
export {};
