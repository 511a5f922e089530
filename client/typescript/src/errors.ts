// Errors of the client. No error is both `Refused` and `Unknown`.
import * as check from "./checks.js";
import { toDot, toLost } from "./dots.js";
import type { Refusal__Output as Refusal } from "./generated/anabranch/v1/Refusal.js";
import type { Appended, Dot, LostEvents, RetryKey } from "./types.js";

export type { Refusal };

/** Base of all errors of calls. */
export class AnabranchError extends Error {
  override name = this.constructor.name;
}

/** Nothing was written. `refusal` has the server's details, and `refusal.reason` names the field that is set. */
export class Refused extends AnabranchError {
  constructor(message: string, readonly refusal: Refusal) {
    super(message);
  }
}

/** An expectation does not hold. Read the streams again, and decide again. */
export class Conflict extends Refused {
  /** Last revision of each stream that is not as expected, or null if the stream has no events. */
  get actual(): Record<string, number | null> {
    const found = this.refusal.wrongRevisions?.found ?? [];
    return Object.fromEntries(found.map((each) => [each.expectation!.stream, each.actual ?? null]));
  }
}

/** An event after the cursor matches the condition's query. `refusal.conditionFailed` names it. */
export class ConditionFailed extends Conflict {}

/** The request breaks a rule or a limit. */
export class Invalid extends Refused {}

/** A timer cannot be scheduled or cancelled in its present state. */
export class TimerRefused extends Invalid {
  /** `unknown`, `waiting`, `fired`, `cancelled` or `dropped`. */
  readonly state: string = this.refusal.invalid?.field.replace(/^timer\./, "") ?? "";
}

/** A residency rule keeps the payloads out of this region. */
export class Withheld extends Refused {
  /** The holders of the payloads, sorted. */
  readonly regions: string[] = this.refusal.invalid?.withheld?.holders ?? [];
  /** The stream or the category of the payloads. */
  readonly stream: string = this.refusal.invalid?.withheld?.stream ?? "";
}

/** The category has no definition of aggregates. */
export class NoDefinition extends Refused {}

/** The state of a consumer group does not allow the call. */
export class GroupRefused extends Refused {
  /** Name from `Refusal.Group.Why` in events.proto, such as `UNKNOWN`, `EXISTS`, `SETTLED` or `NOT_OWNER`. */
  get why() {
    return this.refusal.group!.why;
  }
}

/** The session or the cursor covers events that a region has lost for good. `Client.giveUp` drops them. */
export class WriteLost extends Refused {
  /** The lost events. If there are several ranges, this is one of them. */
  get lost(): LostEvents {
    return toLost(this.refusal.writeLost!);
  }
}

/** No node accepted the call in time. The same call may succeed later. */
export class Unavailable extends Refused {
  /** Events of the session or the cursor that the region lacks, if that is the reason: the newest of each origin. */
  get missing(): Dot[] {
    return (this.refusal.notCaughtUp?.missing?.dots ?? []).map(({ origin, seq }) => toDot(origin!, seq));
  }
}

/**
 * The events may have been written. `Client.retry(retryKey)` cannot write them twice.
 * Only appends have a key, and not in `Forgotten`. After `prepareTransaction`, look at `inDoubt`. The other calls
 * are safe to make again.
 *
 * `lastFailure` is the error of the last attempt. It says nothing about the earlier attempt that got no answer.
 * If it is a `Conflict`, further retries end the same way: read the streams.
 */
export class Unknown extends AnabranchError {
  constructor(message: string, readonly retryKey?: RetryKey, readonly lastFailure?: Error) {
    super(message);
  }
}

/** The events were written long ago or never. The region no longer knows: read the streams. */
export class Forgotten extends Unknown {}

/**
 * The events were written, but fewer regions than requested hold them so far.
 *
 * A deletion, a retention policy and a residency rule need further regions unasked. `missing` then names those that have not
 * confirmed the change. It is still on its way to them.
 */
export class RegionsShort extends AnabranchError {
  constructor(readonly appended: Appended, readonly missing: readonly string[] = [], message = "") {
    super(missing.length > 0 ? message : `written, but so far only in ${appended.regions} of the requested regions`);
  }
}

/** Sign from a handler of `Client.consume` to put its event aside. The message is the reason. */
export class Park extends Error {
  override name = "Park";
}

/**
 * Sign from a handler of `Client.consume` to get its event again only after a delay. Its stream waits.
 * It uses up an attempt, as any retry does. The longest delay is 7 days.
 */
export class RetryAfter extends Error {
  override name = "RetryAfter";

  constructor(readonly delayMs: number, reason = `${delayMs} ms`) {
    super(reason);
    check.delay("delayMs", delayMs);
  }
}

/** JavaScript would round a stored number. `json({ exact: true })` and an aggregate's `exact` have every digit. */
export class InexactNumber extends RangeError {
  override name = "InexactNumber";
}

/** A projection has not caught up with a session in time. */
export class Behind extends AnabranchError {}
