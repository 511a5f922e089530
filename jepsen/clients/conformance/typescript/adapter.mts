// Adapter of the TypeScript client for the conformance suite (docs/reference/conformance-suite.md).
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import {
  type Appended, cancelTimer, Client, Conflict, type Decide, DevStore, type Event, event, Refused, type RetryKey,
  schedule, Unknown,
} from "anabranch";
import { Shop } from "./shop.mjs";

const REGION_PATIENCE_MS = 60_000;
/** Options that are seconds in the protocol. */
const TIMES: Record<string, string> = {
  timeout: "timeoutMs", attempt_timeout: "attemptTimeoutMs", region_patience: "regionPatienceMs",
  first_sent_ago: "firstSentMsAgo", max_age: "maxAgeMs", regions_within: "regionsWithinMs",
};

let client!: Client;
let shop: Shop;
let store: DevStore | undefined;
let unknown: { stream: string; key: RetryKey };
let ticket: Uint8Array;
let events: Event[];
let cursor: Uint8Array | undefined;
let batches: ReturnType<Client["follow"]>;
let types: string[];
let aggregates: ReturnType<Client["watch"]>;
let seen: Record<string, string[]>;
let member: Promise<void>;
let finishUpdate: () => Promise<unknown>;

const camel = (name: string) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
const snake = (name: string) => name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
const typesOf = (list: Event[]) => list.map((each) => each.type);
const appended = (stream: string, result: Appended) => ({ ...result, revision: result.revisions[stream] });

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const list = [];
  for await (const item of items) list.push(item);
  return list;
}

/** Returns a function that holds callers until `count` have come, and then stays open. */
function barrier(count: number): () => Promise<void> {
  let open: () => void;
  const opened = new Promise<void>((resolve) => (open = resolve));
  return () => {
    if (--count === 0) open();
    return opened;
  };
}

function use(next: Client): void {
  client?.close();
  client = next;
  shop = new Shop(client);
}

/** A step that is not here is the call of the same name. */
const steps: Record<string, (args: any[], options: any) => unknown> = {
  async connect([region, endpoints], { fallbackRegions = [], session, tls, user, password, tokenFile, ...options }) {
    delete options.routes;
    const next = new Client(endpoints, {
      region,
      fallbackRegions: Object.fromEntries(fallbackRegions.map((each: any) => [each.region, each.endpoints])),
      regionPatienceMs: REGION_PATIENCE_MS,
      tls: tls && Object.fromEntries(Object.entries<string>(tls).map(([name, file]) => [name, readFileSync(file)])),
      login: user ? { user, password } : tokenFile && { token: () => readFileSync(tokenFile, "utf8") },
      ...options,
    });
    use(session ? next.withSession(await client.sessionToken()) : next);
  },
  async dev(_, { regions, binary, ...options }) {
    await store?.close();
    store = await DevStore.start({ regions, binary });
    use(store.client("eu", { regionPatienceMs: REGION_PATIENCE_MS, ...options }));
  },
  in_region: ([name]) => void (client = client.inRegion(name)),
  with_session: () => void (client = client.withSession()),

  async append([stream, ...names], { data = {}, size, id, tags, subject, timer, cancelTimer: cancelled, ...options }) {
    const more = { id, tags, ...(subject !== undefined && { subject }) };
    let list = names.map((type) => event(stream, type, size ? "x".repeat(size) : data, more));
    if (timer) list = list.map((each) => schedule(each, timer.id, { afterMs: timer.after * 1000 }));
    if (cancelled) list.push(cancelTimer(stream, cancelled));
    if (options.condition) options.condition.after &&= cursor;
    return appended(stream, await client.append(list, { regionsWithinMs: 60_000, ...options }));
  },
  retry: async (_, options) => appended(unknown.stream, await client.retry(unknown.key, options)),
  async flood([stream, count]) {
    await Promise.all(Array.from({ length: count }, () => steps.append([stream, "A"], {})));
    return (await all(client.read({ stream }))).length;
  },
  async sell([stream, buyers, seats]) {
    const allHaveRead = barrier(buyers);
    const decide: Decide = async ({ length }) => {
      await allHaveRead();
      return length < seats ? [event(stream, `Sold${length}`, {})] : [];
    };
    return (await Promise.all(Array.from({ length: buyers }, () => client.update(stream, decide)))).filter(Boolean).length;
  },
  deciding([stream]) {
    const [hasRead, mayDecide] = [barrier(2), barrier(2)];
    const decide: Decide = async (history) => {
      await hasRead();
      await mayDecide();
      return [event(stream, `After${history.at(-1)!.type}`, {})];
    };
    const updating = client.update(stream, decide, { expectElsewhere: true });
    finishUpdate = () => mayDecide().then(() => updating);
    return hasRead();
  },
  decided: () => finishUpdate(),

  data: async (_, options) => (await all(client.read(options))).map((each) => each.json()),
  async remember(_, options) {
    ({ events, cursor } = await client.readWithCursor(options));
    return typesOf(events);
  },
  resume: async ([stream]) => typesOf((await client.readWithCursor({ stream, cursor })).events),
  async give_up(_, options) {
    const givenUp = await client.giveUp({ cursor, ...options });
    cursor = givenUp.cursor;
    return typesOf(events.filter((each) => givenUp.lost.some((lost) => lost.includes(each.dot!))));
  },

  follow(_, { resume, ...options }) {
    batches = client.follow(resume ? { cursor, ...options } : options);
    types = [];
  },
  async take([count]) {
    const before = types.length;
    while (types.length < before + count) {
      const batch = (await batches.next()).value!;
      types.push(...typesOf(batch.events));
      cursor = batch.cursor;
    }
    return types.slice(before);
  },
  async next() {
    const batch = (await batches.next()).value!;
    types.push(...typesOf(batch.events));
    return { ...batch, hasProblem: Boolean(batch.problem), types };
  },

  consume([group, atOnce, count], { failOnce, ...options }) {
    seen = {};
    const allRun = barrier(atOnce);
    const stop = new AbortController();
    member = client.consume(group, async ({ event, attempt }) => {
      (seen[event.stream] ??= []).push(event.type);
      if (Object.values(seen).flat().length === count) stop.abort();
      await allRun();
      if (event.type === failOnce && attempt === 1) throw new Error("no luck");
    }, stop.signal, { atOnce, ...options });
  },
  handled: () => seen,
  consumed: () => member.then(() => seen),

  watch: ([stream], options) => void (aggregates = client.watch(stream, options)),
  watched: async () => (await aggregates.next()).value,

  async resolve([stream, region]) {
    for await (const found of client.conflicts().feed({ stream })) {
      const winner = [found.events, ...found.against].find((run) => run.last.region === region)!.last;
      await client.conflicts().resolve(stream, winner, found.token);
      return found;
    }
  },
  save: ([name]) => client.save(name, cursor!),
  async savepoint([name]) {
    cursor = await client.savepoint(name);
  },
  async prepare([name, stream, ...names], options) {
    ticket = await client.prepareTransaction(name, names.map((type) => event(stream, type, {})), options);
  },
  async in_doubt([prefix]) {
    const found = await all(client.inDoubt(prefix));
    ticket = found.at(-1)?.ticket ?? ticket;
    return found.map((each) => each.name);
  },
  commit: () => client.commit(ticket),
  abort: () => client.abort(ticket),
};

/** Steps, and owners of steps, that the client calls otherwise. */
const RENAMED: Record<string, string> = { classes: "homes", hand_over: "move", seal: "remove" };

async function perform(step: { do: string; args: unknown[]; options: object }): Promise<unknown> {
  const entries = Object.entries(step.options).map(([name, value]) =>
    TIMES[name] ? [TIMES[name], value * 1000] : [camel(name), value]);
  const options = Object.fromEntries(entries);
  if (steps[step.do]) return steps[step.do](step.args, options);
  const [name, owner = "client"] = step.do.split(".").map((word) => RENAMED[word] ?? word).reverse();
  const owners: Record<string, any> = { client, shop, store, homes: client.homes(), conflicts: client.conflicts() };
  const result = owners[owner][camel(name)](...step.args, entries.length > 0 ? options : undefined);
  return result[Symbol.asyncIterator] ? all(result) : result;
}

function failure(error: any): object {
  const { name, message, refusal, regions, state } = error;
  return {
    error: message.includes("PATH") ? "NoStore" : name === "TypeError" ? "Slip" : name,
    message, regions, state,
    refused: error instanceof Refused,
    reason: snake(refusal?.reason ?? ""),
    actual: error instanceof Conflict ? Object.values(error.actual)[0] : undefined,
    endsInConflict: error instanceof Unknown && error.lastFailure instanceof Conflict,
  };
}

function plain(value: unknown): unknown {
  if (Buffer.isBuffer(value)) return value.toString();
  if (Array.isArray(value)) return value.map(plain);
  if (typeof value !== "object" || !value) return value ?? null;
  const fields = Object.entries(value).map(([name, each]) => [name === "outcome" ? "standing" : snake(name), plain(each)]);
  return Object.fromEntries(fields);
}

for await (const line of createInterface({ input: process.stdin })) {
  const step = JSON.parse(line);
  const result = await perform(step).then((value) => ({ value }), (error) => {
    if (error instanceof Unknown && step.do === "append") unknown = { stream: step.args[0], key: error.retryKey! };
    return failure(error);
  });
  console.log(JSON.stringify(plain(result)));
}
client?.close();
await store?.close();
