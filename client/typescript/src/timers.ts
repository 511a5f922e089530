// Scheduled events (docs/develop/timers.md).
import { types } from "node:util";
import * as check from "./checks.js";
import type { NewEvent } from "./types.js";

export type { Timer__Output as Timer } from "./generated/anabranch/v1/Timer.js";

/** Time at which a timer fires: a delay from its append, or a date. */
export type Due = { afterMs: number } | { at: Date };

/**
 * Returns the request to append an event later. Pass it to `append`.
 * The stream needs a home. `timer` is the id for `cancelTimer`, and a stream can use each id only once.
 */
export function schedule(event: NewEvent, timer: string, due: Due): NewEvent {
  check.events("event", [event]);
  check.text("timer", timer);
  check.object("due", due);
  return { ...event, type: "", metadata: { ...event.metadata, $timer: timer, $type: event.type, ...metadataOf(due) } };
}

/**
 * Returns the cancellation of a timer. If the timer does not wait, its append throws `TimerRefused`.
 * With `ifWaiting`, the append also succeeds if the timer has ended or is unknown.
 */
export function cancelTimer(stream: string, timer: string, options: { ifWaiting?: boolean } = {}): NewEvent {
  check.text("timer", timer);
  check.cancelOptions("options", options);
  if (!options.ifWaiting) return { stream, type: "", metadata: { $timer: timer, $cancel: "" } };
  if (timer === "*") throw new TypeError('"*" is not the id of a timer; use cancelTimers to cancel all timers of a stream');
  return { stream, type: "", metadata: { $timer: "*", $cancel: timer } };
}

/** Returns the cancellation of all timers of a stream that wait. Those that the same append schedules stay. */
export function cancelTimers(stream: string): NewEvent {
  return { stream, type: "", metadata: { $timer: "*", $cancel: "*" } };
}

function metadataOf(due: Due): Record<string, string> {
  if (Object.keys(due).length === 1 && "afterMs" in due) {
    check.time("due.afterMs", due.afterMs);
    return { $after: String(Math.ceil(due.afterMs)) };
  }
  if (Object.keys(due).length === 1 && "at" in due && types.isDate(due.at) && !Number.isNaN(due.at.getTime())) {
    return { $at: String(Math.max(0, due.at.getTime())) };
  }
  throw new TypeError("due must have either afterMs, or a valid Date as at");
}
