import type { Refusal__Output as Refusal } from "./generated/anabranch/v1/Refusal.js";
import type { Appended, Dot, LostEvents, RetryKey } from "./types.js";
export type { Refusal };
export declare class AnabranchError extends Error {
    name: string;
}
export declare class Refused extends AnabranchError {
    readonly refusal: Refusal;
    constructor(message: string, refusal: Refusal);
}
export declare class Conflict extends Refused {
    get actual(): Record<string, number | null>;
}
export declare class ConditionFailed extends Conflict {
}
export declare class Invalid extends Refused {
}
export declare class TimerRefused extends Invalid {
    readonly state: string;
}
export declare class Withheld extends Refused {
    readonly regions: string[];
    readonly stream: string;
}
export declare class NoDefinition extends Refused {
}
export declare class GroupRefused extends Refused {
    get why(): import("./generated/anabranch/v1/Refusal.js")._anabranch_v1_Refusal_Group_Why__Output;
}
export declare class WriteLost extends Refused {
    get lost(): LostEvents;
}
export declare class Unavailable extends Refused {
    get missing(): Dot[];
}
export declare class Unknown extends AnabranchError {
    readonly retryKey?: RetryKey | undefined;
    readonly lastFailure?: Error | undefined;
    constructor(message: string, retryKey?: RetryKey | undefined, lastFailure?: Error | undefined);
}
export declare class Forgotten extends Unknown {
}
export declare class RegionsShort extends AnabranchError {
    readonly appended: Appended;
    constructor(appended: Appended);
}
export declare class Park extends Error {
    name: string;
}
export declare class RetryAfter extends Error {
    readonly delayMs: number;
    name: string;
    constructor(delayMs: number, reason?: string);
}
export declare class Behind extends AnabranchError {
}
