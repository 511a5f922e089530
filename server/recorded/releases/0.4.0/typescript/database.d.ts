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
type Step = () => unknown;
export declare class Database<C extends Connection> {
    readonly connection: C;
    private constructor();
    static use<C extends Connection, T>(connect: () => C | Promise<C>, work: (db: Database<C>) => Promise<T>): Promise<T>;
    execute(sql: string): Promise<void>;
    cursor(sql: string): Promise<string | undefined>;
    claimed(claim: string, steps: Step[]): Promise<boolean>;
}
export {};
