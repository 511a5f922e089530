// Identities of events.
import * as check from "./checks.js";
import type { Origin__Output } from "./generated/anabranch/v1/Origin.js";
import type { _anabranch_v1_Refusal_WriteLost__Output as WriteLost } from "./generated/anabranch/v1/Refusal.js";
import type { Dot, LostEvents } from "./types.js";

export function toDot({ region, incarnation, shard }: Origin__Output, seq: number): Dot {
  return { region, incarnation: incarnation.toString("hex"), shard, seq };
}

export function toLost({ first: wire, last }: WriteLost): LostEvents {
  const { region, incarnation, shard, seq: first } = toDot(wire!.origin!, wire!.seq);
  const includes = (dot: Dot) => {
    check.dot("dot", dot);
    const isSameOrigin = dot.region === region && dot.incarnation === incarnation && dot.shard === shard;
    return isSameOrigin && first <= dot.seq && dot.seq <= last;
  };
  return { region, incarnation, shard, first, last, includes };
}
