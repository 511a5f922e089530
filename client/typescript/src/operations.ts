// Operations that a node prepares and appends in one call.
import type { OperateRequest } from "./generated/anabranch/v1/OperateRequest.js";
import type { RetryKey } from "./types.js";

/** Actions whose event depends on a list, or on the set of regions. */
const PLACED = ["insert", "move", "update", "spread"];

/** Returns true if a node could make another event of the operation later. A retry must then send the first event. */
export function dependsOnState(operation: object): boolean {
  const { do: action, at } = Object(operation);
  return PLACED.includes(action) || at !== undefined;
}

export function toOperate({ request, operations }: RetryKey): OperateRequest {
  const { sessionToken, producer, expectations, done, regions, regionsDeadlineMs, ownRightsOnly, firstSentMsAgo } = request;
  const prepare = { stream: operations!.stream, operations: operations!.operations, sessionToken };
  return { operations: prepare, producer, expectations, done, regions, regionsDeadlineMs, ownRightsOnly, firstSentMsAgo };
}
