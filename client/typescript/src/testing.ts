// A real, empty store for the tests of an application.
import { execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import * as check from "./checks.js";
import { Client } from "./client.js";
import type { ClientOptions } from "./types.js";

/** First ports to choose from. Three regions take 300 ports. Systems use higher ones for outgoing connections. */
const PORTS = Array.from({ length: 20 }, (_, nth) => 10_000 + 300 * nth);
const START_WITHIN_MS = 90_000;

export interface DevStoreOptions {
  /** 1 for region eu, or 3 for eu, us and asia. Default: 1. */
  regions?: 1 | 3;
  /** Default: $ANABRANCH, or else `anabranch` on the PATH. */
  binary?: string;
  /** First port. Default: a free one. */
  port?: number;
}

/** Runs `anabranch dev`. `close` ends it and removes its events. */
export class DevStore {
  /** Addresses of the nodes of each region. */
  readonly endpoints: Record<string, string[]> = {};
  private readonly cleanups: (() => unknown)[] = [];

  private constructor(private binary: string, private port: number) {}

  /** Returns a store whose nodes serve. */
  static async start(options: DevStoreOptions = {}): Promise<DevStore> {
    check.devStoreOptions("options", options);
    const ports = options.port == null ? [...PORTS] : [options.port];
    for (;;) {
      const [port] = ports.splice(randomInt(ports.length), 1);
      const store = new DevStore(options.binary || process.env.ANABRANCH || "anabranch", port);
      const problem = await store.run(options.regions ?? 1);
      if (!problem) return store;
      await store.close();
      if (ports.length === 0 || !problem.includes("in use")) throw new Error(`anabranch dev did not start: ${problem}`);
    }
  }

  async close(): Promise<void> {
    for (const cleanup of this.cleanups.splice(0).reverse()) await cleanup();
  }

  /** Returns a client of a region, with the others as fallback regions. It is closed with the store. */
  client(region = "eu", options: ClientOptions = {}): Client {
    const { [region]: own, ...fallbackRegions } = this.endpoints;
    if (!own) throw new TypeError(`this store has no region "${region}", only ${Object.keys(this.endpoints)}`);
    const client = new Client(own, { region, fallbackRegions, ...options });
    this.cleanups.push(() => client.close());
    return client;
  }

  /** Cuts a region off from the others. Clients still reach it. */
  cut(region: string): Promise<void> {
    return this.command("cut", region);
  }

  /** Restores all links. */
  heal(): Promise<void> {
    return this.command("heal");
  }

  /** Stops all nodes of a region at once. Their data stays. */
  kill(region: string): Promise<void> {
    return this.command("kill", region);
  }

  /** Starts a killed region again. Its nodes serve a moment later. */
  restart(region: string): Promise<void> {
    return this.command("start", region);
  }

  /** Gives up a region that is killed or cut off, for good. Events that only it holds are lost. */
  seal(region: string): Promise<void> {
    return this.command("seal", region);
  }

  private async command(...words: string[]): Promise<void> {
    await promisify(execFile)(this.binary, ["dev", ...words, `--port=${this.port}`]);
  }

  /** Waits until the nodes serve, or returns the reason why they do not. */
  private async run(regions: number): Promise<string | null> {
    const data = await mkdtemp(join(tmpdir(), "anabranch-"));
    const child = spawn(this.binary, ["dev", `--regions=${regions}`, `--port=${this.port}`, `--data=${data}`]);
    const kill = () => child.kill("SIGKILL");
    let log = "";
    child.stderr.on("data", (text) => (log = `${log}${text}`.slice(-4096)));
    child.on("error", () => (log = `cannot run ${this.binary}; put anabranch on the PATH, or its path into $ANABRANCH`));
    const ended = new Promise((resolve) => child.on("close", resolve));
    process.on("exit", kill);
    this.cleanups.push(async () => {
      process.off("exit", kill);
      kill();
      await ended;
      await rm(data, { recursive: true, force: true });
    });
    const ready = new Promise<null>((resolve) => {
      createInterface({ input: child.stdout }).on("line", (line) => {
        const found = /^ +(\w+) +(http:.*)/.exec(line);
        if (found) this.endpoints[found[1]] = found[2].split(" ");
        if (Object.keys(this.endpoints).length === regions) resolve(null);
      });
    });
    const timer = setTimeout(kill, START_WITHIN_MS);
    const failed = ended.then(() => log.trim() || `it ended, or was not ready within ${START_WITHIN_MS} ms`);
    return Promise.race([ready, failed]).finally(() => clearTimeout(timer));
  }
}
