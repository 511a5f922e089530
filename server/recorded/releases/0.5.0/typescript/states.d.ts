import type { Event } from "./types.js";
export interface Folded<S> {
    state: S;
    firsts: Event[];
    last?: Event;
    hasSubject?: boolean;
}
export declare class StateCache<S> {
    constructor(initial: () => S, evolve: (state: S, event: Event) => S, options?: {
        capacity?: number;
    });
}
