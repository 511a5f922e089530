// Finds out if the nodes of an installation can apply operations in one call.
import type { Client as Node } from "@grpc/grpc-js";
import { Cluster, unary } from "./rpc.js";

/** Format of release 0.5.0. Earlier nodes ignore fields of `Operate`, such as the expectations or the retry key. */
const OPERATE_FORMAT = 5;
/** Least time between two questions, which lets a client notice the end of an upgrade. */
const ASK_EVERY_MS = 60_000;
const ASK_WITHIN_MS = 1000;

/** A format is allowed only once all nodes read it, and it never goes back. */
export class Format {
  allowsOperate = false;
  private due = -Infinity;

  /** Asks a node in the background, if that is due. */
  refresh(node: Node): void {
    if (this.allowsOperate || performance.now() < this.due) return;
    this.due = performance.now() + ASK_EVERY_MS;
    unary(node, Cluster.Status, {}, ASK_WITHIN_MS).then(({ format }) => (this.allowsOperate = format >= OPERATE_FORMAT), () => {});
  }
}
