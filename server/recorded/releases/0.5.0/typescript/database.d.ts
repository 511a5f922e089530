export interface SqliteConnection {
    prepare(sql: string): {
        all(): unknown[];
    };
    exec(sql: string): unknown;
    close(): unknown;
}
export interface PostgresConnection {
    query(sql: string): Promise<{
        rows: unknown[];
    }>;
    on(event: "error", listener: () => void): unknown;
    off(event: "error", listener: () => void): unknown;
    release?(isBroken: boolean): void;
    end?(): Promise<void>;
}
export type Connection = SqliteConnection | PostgresConnection;
export type Steps<T = void> = Generator<unknown, T, any>;
type Value = string | number;
export declare class Interrupted extends Error {
    constructor(cause: unknown);
}
export declare class Limits {
    readonly lockMs: number;
    idleMs: number;
    constructor(lockMs: number);
}
export declare class Database<C extends Connection = Connection> {
    readonly connection: C;
    private constructor();
    static use<C extends Connection, T>(connect: () => C | Promise<C>, limits: Limits, work: (db: Database<C>) => Promise<T>): Promise<T>;
    create(table: string): Promise<void>;
    transaction<T>(work: Steps<T>): Promise<T>;
    reading<T>(work: Steps<T>): Promise<T>;
    change(sql: string, ...values: Value[]): Steps<number>;
    text(sql: string, ...values: Value[]): Steps<string | undefined>;
    hasTable(name: string): Steps<boolean>;
    call(step: (connection: C) => unknown, failed?: (error: unknown) => unknown): Steps;
    attempt<E>(work: Steps, tolerated: new (...values: never[]) => E): Steps<E | undefined>;
}
export {};
