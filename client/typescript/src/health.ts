// The state of a region, as its leader sees it.
import { type Client as Node, Metadata } from "@grpc/grpc-js";
import type { StatusResponse__Output as Status } from "./generated/anabranch/v1/StatusResponse.js";
import { Cluster, unary } from "./rpc.js";
import type { Batch } from "./types.js";

/** Least time between two questions of a subscription, and the longest wait for an answer. */
const ASK_EVERY_MS = 1000;
/** Time after which a region has noticed that another one is silent. */
const LINK_DOWN_WITHIN_MS = 8000;

async function statusOf(node: Node, timeoutMs: number): Promise<Status> {
  let status = await unary(node, Cluster.Status, {}, timeoutMs);
  if (![0, status.node].includes(status.leader)) {
    // Only the leader knows links and problems. A call that names the region is passed on to it.
    const toLeader = new Metadata();
    toLeader.set("anabranch-region", status.region);
    status = await unary(node, Cluster.Status, {}, timeoutMs, toLeader);
  }
  if (status.leader !== status.node) throw new Error(`node ${status.node} reaches no leader of ${status.region}`);
  return status;
}

/** Returns true if the node's region accepts appends and follows the global order. Throws if no leader answers. */
export async function isHealthy(node: Node, timeoutMs: number): Promise<boolean> {
  return isWriting(await statusOf(node, timeoutMs));
}

/** Returns true if the node's region works, and another one may be the reason why a call has failed for so long. */
export async function mayWaitForAnotherRegion(node: Node, timeoutMs: number, failingMs: number): Promise<boolean> {
  const status = await statusOf(node, timeoutMs).catch(() => undefined);
  if (!status) return false;
  const others = status.regions.filter((each) => each.region !== status.region && each.part !== "sealed");
  // A disk that hangs shows in no status, so a region with all its links is not excused for ever.
  return isWriting(status) && (others.some((each) => each.link !== "direct") || failingMs < LINK_DOWN_WITHIN_MS);
}

function isWriting({ region, regions }: Status): boolean {
  return regions.some((each) => each.region === region && each.part === "member" && !each.held);
}

/** Links of the region that a subscription reads. If they are unknown, `problem` says why. */
export class Health {
  state: Pick<Batch, "cutOffFrom" | "problem"> = {};
  private due = -Infinity;

  lost(problem: string): void {
    this.state = { cutOffFrom: [], problem };
    this.due = -Infinity;
  }

  async refresh(node: Node): Promise<void> {
    if (performance.now() < this.due) return;
    try {
      const { regions } = await statusOf(node, ASK_EVERY_MS);
      this.state = { cutOffFrom: regions.filter((each) => each.link === "down").map((each) => each.region).sort() };
    } catch (error) {
      this.lost((error as Error).message);
    }
    this.due = performance.now() + ASK_EVERY_MS;
  }
}
