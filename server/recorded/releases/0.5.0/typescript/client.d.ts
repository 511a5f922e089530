import { Classes } from "./classes.js";
import { Conflicts } from "./conflicts.js";
import type { StateCache } from "./states.js";
import type { Timer } from "./timers.js";
import type { AggregateParts, Appended, AppendOptions, Batch, ChangePage, ChangesOptions, ClientOptions, Comparison, ConsumeOptions, CursorReadOptions, Decide, Delivery, Erasure, Event, EventQuery, ExactAggregate, FollowOptions, GivenUp, GiveUpOptions, GroupOptions, NewEvent, ReadOptions, ResidencyRule, RetentionRule, RetryKey, Transaction, UpdateOptions } from "./types.js";
export declare class Client {
    constructor(endpoints: string[], options?: ClientOptions);
    close(): void;
    sessionToken(): Promise<Uint8Array>;
    withSession(token?: Uint8Array): Client;
    giveUp(options?: GiveUpOptions): Promise<GivenUp>;
    inRegion(name: string): Client;
    append(events: NewEvent[], options?: AppendOptions): Promise<Appended>;
    retry(key: RetryKey, options?: {
        retryElsewhere?: boolean;
    }): Promise<Appended>;
    update<S>(stream: string, decide: Decide<NoInfer<S>>, options: UpdateOptions & {
        cache: StateCache<S>;
    }): Promise<Appended | null>;
    update(stream: string | EventQuery, decide: Decide, options?: UpdateOptions): Promise<Appended | null>;
    prepareTransaction(name: string, events: NewEvent[], options?: {
        regions?: number;
    }): Promise<Uint8Array>;
    commit(ticket: Uint8Array): Promise<void>;
    abort(ticket: Uint8Array): Promise<void>;
    inDoubt(prefix?: string): AsyncGenerator<Transaction, void>;
    timers(stream?: string): AsyncGenerator<Timer, void>;
    read(options?: ReadOptions): AsyncGenerator<Event, void>;
    readWithCursor(options: CursorReadOptions): Promise<Pick<Batch, "events" | "cursor">>;
    follow(options?: FollowOptions): AsyncGenerator<Batch, void>;
    save(name: string, cursor: Uint8Array): Promise<void>;
    savepoint(name: string): Promise<Uint8Array>;
    createGroup(group: string, settings?: GroupOptions): Promise<void>;
    consume(group: string, handler: (delivery: Delivery) => unknown, stop: AbortSignal, options?: ConsumeOptions): Promise<void>;
    define(definition: object, options?: {
        force?: boolean;
    }): Promise<void>;
    prepare(stream: string, operations: object[], observed?: Uint8Array): Promise<NewEvent>;
    operate(stream: string, operations: object[], options?: AppendOptions & {
        observed?: Uint8Array;
    }): Promise<Appended>;
    aggregate(stream: string, options?: AggregateParts & {
        final?: boolean;
    }): Promise<ExactAggregate>;
    watch(stream: string, options?: AggregateParts): AsyncGenerator<ExactAggregate, void>;
    query(category: string, where?: [string, Comparison, unknown][], options?: AggregateParts): AsyncGenerator<ExactAggregate, void>;
    changes(category: string, options?: ChangesOptions): Promise<ChangePage>;
    changesIncludeSession(category: string, cursor: Uint8Array): Promise<boolean>;
    delete(stream: string, options?: AppendOptions): Promise<Appended>;
    tombstone(stream: string, options?: AppendOptions): Promise<Appended>;
    truncate(stream: string, before: number): Promise<void>;
    setRetention(rule: RetentionRule): Promise<void>;
    retention(): Promise<RetentionRule[]>;
    forget(subject: string, options?: AppendOptions): Promise<Appended>;
    erasure(subject: string): Promise<Erasure>;
    setResidency(category: string, regions: string[], options?: {
        keepExisting?: boolean;
    }): Promise<void>;
    removeResidency(category: string): Promise<void>;
    residency(): Promise<ResidencyRule[]>;
    conflicts(): Conflicts;
    homes(): Classes;
    classes(): Classes;
}
