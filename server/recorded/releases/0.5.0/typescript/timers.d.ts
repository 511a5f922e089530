import type { NewEvent } from "./types.js";
export type { Timer__Output as Timer } from "./generated/anabranch/v1/Timer.js";
export type Due = {
    afterMs: number;
} | {
    at: Date;
};
export declare function schedule(event: NewEvent, timer: string, due: Due): NewEvent;
export declare function cancelTimer(stream: string, timer: string, options?: {
    ifWaiting?: boolean;
}): NewEvent;
export declare function cancelTimers(stream: string): NewEvent;
