import type { Aggregate, Appended, AppendOptions, Batch, ClientOptions, Comparison, Delivery, Event, FollowOptions, GroupOptions, NewEvent, ReadOptions, RetryKey, Transaction } from "./types.js";
export declare class Client {
    constructor(endpoints: string[], options?: ClientOptions);
    close(): void;
    sessionToken(): Promise<Uint8Array>;
    withSession(token?: Uint8Array): Client;
    append(events: NewEvent[], options?: AppendOptions): Promise<Appended>;
    retry(key: RetryKey): Promise<Appended>;
    prepareTransaction(name: string, events: NewEvent[]): Promise<Uint8Array>;
    commit(ticket: Uint8Array): Promise<void>;
    abort(ticket: Uint8Array): Promise<void>;
    inDoubt(prefix?: string): AsyncGenerator<Transaction, void>;
    read(options?: ReadOptions): AsyncGenerator<Event, void>;
    follow(options?: FollowOptions): AsyncGenerator<Batch, void>;
    save(name: string, cursor: Uint8Array): Promise<void>;
    savepoint(name: string): Promise<Uint8Array>;
    createGroup(group: string, settings?: GroupOptions): Promise<void>;
    consume(group: string, handler: (delivery: Delivery) => unknown, stop: AbortSignal, { upcast }?: {
        upcast?: boolean | undefined;
    }): Promise<void>;
    define(definition: object): Promise<void>;
    prepare(stream: string, operations: object[], observed?: Uint8Array): Promise<NewEvent>;
    aggregate(stream: string, { final }?: {
        final?: boolean | undefined;
    }): Promise<Aggregate>;
    watch(stream: string): AsyncGenerator<Aggregate, void>;
    query(category: string, where?: [string, Comparison, unknown][]): AsyncGenerator<Aggregate, void>;
}
