// The result of an append, as callers get it.
import type { AppendResponse__Output } from "./generated/anabranch/v1/AppendResponse.js";
import type { Appended } from "./types.js";

/** Converts the answer of the region with this name. */
export function toAppended(answer: AppendResponse__Output, region: string): Appended {
  const revisions = Object.fromEntries(answer.revisions.map((each) => [each.stream, each.lastRevision]));
  const { position, regions, repeated } = answer;
  const appended: Appended = { revisions, position, regions, repeated };
  if (region) appended.region = region;
  if (answer.inserted.length > 0) appended.inserted = answer.inserted;
  return appended;
}
