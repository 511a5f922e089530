import type { Refusal__Output as Refusal } from "./generated/anabranch/v1/Refusal.js";
import type { Appended, RetryKey } from "./types.js";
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
export declare class Withheld extends Refused {
    readonly regions: string[];
}
export declare class NoDefinition extends Refused {
}
export declare class GroupRefused extends Refused {
    get why(): import("./generated/anabranch/v1/Refusal.js")._anabranch_v1_Refusal_Group_Why__Output;
}
export declare class WriteLost extends Refused {
}
export declare class Unavailable extends Refused {
}
export declare class Unknown extends AnabranchError {
    readonly retryKey?: RetryKey | undefined;
    constructor(message: string, retryKey?: RetryKey | undefined);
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
