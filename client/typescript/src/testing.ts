// A real, empty store for the tests of an application.
import { execFile, spawn } from "node:child_process";
import { randomBytes, randomInt } from "node:crypto";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import * as check from "./checks.js";
import { Client } from "./client.js";
import type { ClientOptions, Login, Tls } from "./types.js";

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
  /** True: events can have a subject. */
  masterKey?: boolean;
  /** True: the store has TLS, access control, and the user `admin`. */
  login?: boolean;
}

/** Runs `anabranch dev`. `close` ends it and removes its events. */
export class DevStore {
  /** Addresses of the nodes of each region. */
  readonly endpoints: Record<string, string[]> = {};
  /** With `login`: the authority of the nodes' certificates. */
  tls?: Tls;
  /** With `login`: the user that may do everything. */
  admin?: { user: string; password: string };
  private data = "";
  private readonly cleanups: (() => unknown)[] = [];

  private constructor(private binary: string, private port: number) {}

  /** Returns a store whose nodes serve. */
  static async start(options: DevStoreOptions = {}): Promise<DevStore> {
    check.devStoreOptions("options", options);
    const ports = options.port == null ? [...PORTS] : [options.port];
    // Another program may take a port at any time, so each failure leads to other ports.
    const deadline = performance.now() + START_WITHIN_MS;
    for (;;) {
      const [port] = ports.splice(randomInt(ports.length), 1);
      const store = new DevStore(options.binary || process.env.ANABRANCH || "anabranch", port);
      const problem = await store.run(options);
      if (!problem && options.login) {
        store.tls = { ca: await readFile(join(store.data, "certs/ca.pem")) };
        store.admin = { user: "admin", password: (await readFile(join(store.data, "admin.password"), "utf8")).trim() };
      }
      if (!problem) return store;
      await store.close();
      if (ports.length === 0 || performance.now() >= deadline) throw new Error(`anabranch dev did not start: ${problem}`);
    }
  }

  async close(): Promise<void> {
    for (const cleanup of this.cleanups.splice(0).reverse()) await cleanup();
  }

  /**
   * Returns a client of a region, with the others as fallback regions. It is closed with the store.
   * It logs in as `admin`, unless the options have another `login`.
   */
  client(region = "eu", options: ClientOptions = {}): Client {
    const { [region]: own, ...fallbackRegions } = this.endpoints;
    if (!own) throw new TypeError(`this store has no region "${region}", only ${Object.keys(this.endpoints)}`);
    const client = new Client(own, { region, fallbackRegions, tls: this.tls, login: this.admin, ...options });
    this.cleanups.push(() => client.close());
    return client;
  }

  /** Creates a user, and returns its `login` for `client`. A permission has the form `"read,append order"`. */
  async addUser(name: string, ...permissions: string[]): Promise<Login> {
    if (!this.admin) throw new TypeError("this store has no access control; start it with { login: true }");
    check.text("name", name);
    check.texts("permissions", permissions);
    const role = `${name}-role`;
    const password = randomBytes(16).toString("hex");
    for (const permission of permissions) await this.access(["allow", role, ...permission.trim().split(/\s+/)]);
    await this.access(["assign", name, role]);
    await this.access(["password", name, `--regions=${Object.keys(this.endpoints).length}`], password);
    return { user: name, password };
  }

  /** Fires the timers that are due within this time, the earliest first. The clock does not move. */
  async fireTimers(withinMs: number, options: { stream?: string } = {}): Promise<void> {
    check.time("withinMs", withinMs);
    check.fireOptions("options", options);
    const only = options.stream == null ? [] : [`--stream=${options.stream}`];
    await this.command("fire-timers", `--within=${Math.ceil(withinMs)}ms`, ...only);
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

  /** Force-removes a region that is killed or cut off, for good. Events that only it holds are lost. */
  remove(region: string): Promise<void> {
    return this.command("remove", region);
  }

  private command(...words: string[]): Promise<void> {
    return this.execute(["dev", ...words, `--port=${this.port}`]);
  }

  private access(words: string[], input?: string): Promise<void> {
    const flags = [`--endpoint=${this.endpoints.eu.join()}`, `--ca=${this.data}/certs/ca.pem`, "--user=admin"];
    return this.execute(["access", ...words, ...flags], input, { ANABRANCH_PASSWORD: this.admin?.password });
  }

  private async execute(words: string[], input?: string, variables: NodeJS.ProcessEnv = {}): Promise<void> {
    // The caller's variables may belong to another installation.
    const others = Object.entries(process.env).filter(([name]) => !name.startsWith("ANABRANCH_"));
    const done = promisify(execFile)(this.binary, words, { env: { ...Object.fromEntries(others), ...variables } });
    // A command that fails may end before it reads its input.
    done.child.stdin?.on("error", () => {}).end(input);
    await done;
  }

  /** Waits until the nodes serve, or returns the reason why they do not. */
  private async run(options: DevStoreOptions): Promise<string | null> {
    const regions = options.regions ?? 1;
    this.data = await mkdtemp(join(tmpdir(), "anabranch-"));
    const flags = [...(options.masterKey ? ["--master-key"] : []), ...(options.login ? ["--login"] : [])];
    const child = spawn(this.binary, ["dev", `--regions=${regions}`, `--port=${this.port}`, `--data=${this.data}`, ...flags]);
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
      await rm(this.data, { recursive: true, force: true });
    });
    const ready = new Promise<null>((resolve) => {
      createInterface({ input: child.stdout }).on("line", (line) => {
        const found = /^ +(\w+) +(https?:.*)/.exec(line);
        if (found) this.endpoints[found[1]] = found[2].split(" ");
        if (Object.keys(this.endpoints).length === regions) resolve(null);
      });
    });
    const timer = setTimeout(kill, START_WITHIN_MS);
    const failed = ended.then(() => log.trim() || `it ended, or was not ready within ${START_WITHIN_MS} ms`);
    return Promise.race([ready, failed]).finally(() => clearTimeout(timer));
  }
}
