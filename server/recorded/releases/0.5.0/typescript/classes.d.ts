import type { Calls } from "./calls.js";
import type { HomedCategory, Scope } from "./types.js";
export declare class Classes {
    constructor(calls: Calls);
    declare(category: string, home: string): Promise<void>;
    move(change: Scope & {
        to: string;
        epoch?: number;
    }): Promise<void>;
    handOver(change: Scope & {
        to: string;
        epoch?: number;
    }): Promise<void>;
    end(category: string): Promise<void>;
    get(category: string): Promise<HomedCategory | null>;
    awaitAll(category: string, withinMs: number): Promise<string[]>;
    list(): AsyncGenerator<HomedCategory, void>;
}
