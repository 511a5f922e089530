import { event, type Event, type NewEvent } from "./types.js";
export type Parsers = Record<string, (json: any) => unknown>;
export type Decoded<P extends Parsers> = {
    [T in keyof P & string]: {
        type: T;
        data: ReturnType<P[T]>;
    };
}[keyof P & string];
export declare class EventTypes<P extends Parsers> {
    constructor(parsers: P, options?: {
        formerly?: {
            [T in keyof P]?: readonly string[];
        };
    });
    event<T extends keyof P & string>(stream: string, type: T, data: ReturnType<P[T]>, more?: Parameters<typeof event>[3]): NewEvent;
    decode(read: Event): Decoded<P> | undefined;
}
