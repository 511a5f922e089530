import type { Calls } from "./calls.js";
import type { Dot, Selection, Standing } from "./types.js";
export type Policy = "keep-all" | "last-writer-wins" | "first-writer-wins" | "region-priority" | "resolver";
export interface ConflictOptions extends Pick<Selection, "stream" | "category" | "order"> {
    openOnly?: boolean;
}
export interface EventRun {
    first: Dot;
    last: Dot;
    events: number;
}
export interface FoundConflict {
    stream: string;
    events: EventRun;
    against: EventRun[];
    policy: string;
    outcome?: Standing;
    standing?: Standing;
    winner?: Dot;
    cursor: Uint8Array;
    token: Uint8Array;
    breachingStream?: string;
}
export declare class Conflicts {
    constructor(calls: Calls);
    setPolicy(category: string, policy: Policy, regions?: string[]): Promise<void>;
    list(options?: ConflictOptions): AsyncGenerator<FoundConflict, void>;
    feed(options?: ConflictOptions & {
        cursor?: Uint8Array;
    }): AsyncGenerator<FoundConflict, void>;
    resolve(stream: string, winner: Dot, observed?: Uint8Array): Promise<void>;
}
