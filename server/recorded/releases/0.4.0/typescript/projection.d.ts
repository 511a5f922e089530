import type { Client } from "./client.js";
import { type Connection } from "./database.js";
import type { Event, Selection } from "./types.js";
export interface ProjectionOptions<C> extends Pick<Selection, "category" | "types" | "order" | "upcast"> {
    connect: () => C | Promise<C>;
    reset: (db: C) => unknown;
    apply: (db: C, event: Event) => unknown;
}
export declare class Projection<C extends Connection> {
    constructor(client: Client, name: string, options: ProjectionOptions<C>);
    run(stop?: AbortSignal): Promise<void>;
    rebuild(): Promise<void>;
    wait(token: Uint8Array, timeoutMs?: number): Promise<void>;
}
