// Notices that no node of a region answers, before each waiting call has used up its time limit.
import { type Client as Node, status as Code } from "@grpc/grpc-js";

/** Least wait before a probe. It is longer than the interval of heartbeats, so that subscriptions cause none. */
const QUIET_MS_MIN = 1200;
/** Least time that a probe has. */
const PROBE_MS_MIN = 1000;
/** Longest time of a timer. */
export const TIMER_MS_MAX = 2 ** 31 - 1;
/** It needs no log-in and no disk, so a busy node answers it too. */
const HEALTH_CHECK = "/grpc.health.v1.Health/Check";

/** Probes one region while attempts wait for it. A silent region is noticed after about `patienceMs`. */
export class Watchdog {
  private readonly quietMs: number;
  private readonly probeMs: number;
  private readonly waitingSince = new Map<() => void, number>();
  private answered = -Infinity;
  private isRunning = false;

  constructor(private nodes: Node[], patienceMs: number) {
    this.quietMs = Math.min(Math.max(0.4 * patienceMs, QUIET_MS_MIN), TIMER_MS_MAX);
    this.probeMs = Math.min(Math.max(0.5 * patienceMs, PROBE_MS_MIN), TIMER_MS_MAX);
  }

  /** Returns the result of `work`. Calls `onSilence` if the region is found silent before. */
  async watching<T>(work: Promise<T>, onSilence: () => void): Promise<T> {
    this.waitingSince.set(onSilence, performance.now());
    if (!this.isRunning) this.lookIn(this.quietMs);
    try {
      return await work;
    } finally {
      this.waitingSince.delete(onSilence);
    }
  }

  private lookIn(ms: number): void {
    this.isRunning = true;
    setTimeout(() => void this.look(), ms).unref();
  }

  private async look(): Promise<void> {
    const [oldest] = this.waitingSince.values();
    if (oldest === undefined) {
      this.isRunning = false;
      return;
    }
    const dueInMs = Math.max(oldest, this.answered) + this.quietMs - performance.now();
    if (dueInMs > 0) return this.lookIn(dueInMs);
    if (await Promise.any(this.nodes.map((node) => ping(node, this.probeMs))).catch(() => false)) {
      this.answered = performance.now();
    } else {
      for (const onSilence of this.waitingSince.keys()) onSilence();
      this.waitingSince.clear();
    }
    this.lookIn(0);
  }
}

/** Resolves at any answer of the node. */
function ping(node: Node, timeoutMs: number): Promise<true> {
  const same = (bytes: Buffer) => bytes;
  return new Promise((resolve, reject) => {
    node.makeUnaryRequest(HEALTH_CHECK, same, same, Buffer.alloc(0), { deadline: Date.now() + timeoutMs }, (error) => {
      if (error?.code === Code.UNAVAILABLE || error?.code === Code.DEADLINE_EXCEEDED) reject(error);
      else resolve(true);
    });
  });
}
