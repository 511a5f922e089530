// The state of a region, as its leader sees it.
import { type Client as Node, Metadata } from "@grpc/grpc-js";
import type { StatusResponse__Output as Status } from "./generated/anabranch/v1/StatusResponse.js";
import { Cluster, unary } from "./nodes.js";

async function statusOf(node: Node, timeoutMs: number): Promise<Status> {
  let status = await unary(node, Cluster.Status, {}, timeoutMs);
  if (![0, status.node].includes(status.leader)) {
    // Only the leader knows links and problems. A call that names the region is passed on to it.
    const toLeader = new Metadata();
    toLeader.set("anabranch-region", status.region);
    status = await unary(node, Cluster.Status, {}, timeoutMs, toLeader);
  }
  if (status.leader !== status.node) throw new Error(`region ${status.region} has no leader`);
  return status;
}

/** Returns true if the node's region accepts appends and follows the global order. Throws if no leader answers. */
export async function isHealthy(node: Node, timeoutMs: number): Promise<boolean> {
  const { region, regions } = await statusOf(node, timeoutMs);
  return regions.some((each) => each.region === region && each.part === "member" && !each.held);
}
