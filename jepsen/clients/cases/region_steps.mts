// Makes the calls of regions.json with the TypeScript client. Reads a step from each line, and prints its result.
import { createInterface } from "node:readline";
import { Client, type Decide, DevStore, type Event, event, type RetryKey } from "anabranch";
import { Shop } from "./shop.mjs";

const PATIENT = { timeoutMs: 60_000, attemptTimeoutMs: 30_000, regionPatienceMs: 60_000 };
/** Options that are seconds in the cases. */
const TIMES: Record<string, string> = {
  timeout: "timeoutMs", attempt_timeout: "attemptTimeoutMs", region_patience: "regionPatienceMs",
  first_sent_ago: "firstSentMsAgo", max_age: "maxAgeMs",
};

let client!: Client;
let shop: Shop;
let store: DevStore | undefined;
let key: RetryKey;
let ticket: Uint8Array;
let events: Event[];
let cursor: Uint8Array | undefined;
let batches: ReturnType<Client["follow"]>;
let types: string[];
let seen: Record<string, string[]>;
let member: Promise<void>;
let finishUpdate: () => Promise<unknown>;

const camel = (name: string) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
const snake = (name: string) => name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);

/** Returns a function that holds callers until `count` have come, and then stays open. */
function barrier(count: number): () => Promise<void> {
  let open: () => void;
  const opened = new Promise<void>((resolve) => (open = resolve));
  return () => {
    if (--count === 0) open();
    return opened;
  };
}

const steps: Record<string, (args: any[], options: any) => unknown> = {
  connect([endpoints], { region = "eu", ...options }) {
    const others = ["eu", "us"].filter((name) => name !== region).map((name) => [name, endpoints[name]]);
    const last = client;
    client = new Client(endpoints[region], { region, fallbackRegions: Object.fromEntries(others), ...PATIENT, ...options });
    shop = new Shop(client);
    last?.close();
  },
  async dev(_, { regionPatienceMs = PATIENT.regionPatienceMs, timeoutMs = PATIENT.timeoutMs, ...options }) {
    await store?.close();
    store = await DevStore.start(options);
    client.close();
    client = store.client("eu", { ...PATIENT, regionPatienceMs, timeoutMs });
  },
  in_region: ([name]) => void (client = client.inRegion(name)),
  with_session: () => void (client = client.withSession()),
  append([stream, ...names], { subject, ...options }) {
    const events = names.map((type) => event(stream, type, {}, subject === undefined ? {} : { subject }));
    return client.append(events, { regionsWithinMs: 60_000, ...options });
  },
  async data(_, options) {
    return (await client.readWithCursor(options)).events.map((each) => each.json());
  },
  retry: (_, options) => client.retry(key, options),
  async prepare([stream], options) {
    ticket = await client.prepareTransaction(stream, [event(stream, "Prepared", {})], options);
  },
  commit: () => client.commit(ticket),
  async remember([stream]) {
    ({ events, cursor } = await client.readWithCursor({ stream }));
  },
  async give_up(_, options) {
    const givenUp = await client.giveUp({ cursor, ...options });
    cursor = givenUp.cursor;
    return events.filter((each) => givenUp.lost.some((lost) => lost.includes(each.dot!))).map((each) => each.type);
  },
  resume: async ([stream]) => (await client.readWithCursor({ stream, cursor })).events.map((each) => each.type),
  follow(_, options) {
    batches = client.follow(options);
    types = [];
  },
  async next() {
    const batch = (await batches.next()).value!;
    types.push(...batch.events.map((each) => each.type));
    return { ...batch, hasProblem: Boolean(batch.problem), types };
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
  consume([group, atOnce, count]) {
    seen = {};
    const allRun = barrier(atOnce);
    const stop = new AbortController();
    member = client.consume(group, ({ event }) => {
      (seen[event.stream] ??= []).push(event.type);
      if (Object.values(seen).flat().length === count) stop.abort();
      return allRun();
    }, stop.signal, { atOnce });
  },
  handled: () => seen,
  consumed: () => member.then(() => seen),
  async resolve([stream, region]) {
    for await (const found of client.conflicts().feed({ stream })) {
      const winner = [found.events, ...found.against].find((run) => run.last.region === region)!.last;
      await client.conflicts().resolve(stream, winner, found.token);
      return found;
    }
  },
};

async function perform(step: { do: string; args: unknown[]; options: object }): Promise<unknown> {
  const entries = Object.entries(step.options).map(([name, value]) =>
    TIMES[name] ? [TIMES[name], value * 1000] : [camel(name), value]);
  const options = Object.fromEntries(entries);
  if (steps[step.do]) return steps[step.do](step.args, options);
  const [name, owner = "client"] = step.do.split(".").reverse();
  const owners: Record<string, any> = { client, shop, store, classes: client.classes(), conflicts: client.conflicts() };
  const result = owners[owner][camel(name)](...step.args, entries.length > 0 ? options : undefined);
  if (!result[Symbol.asyncIterator]) return result;
  const list = [];
  for await (const each of result) list.push(each);
  return list;
}

function plain(value: unknown): unknown {
  if (Buffer.isBuffer(value)) return value.toString();
  if (Array.isArray(value)) return value.map(plain);
  if (typeof value !== "object" || !value) return value ?? null;
  return Object.fromEntries(Object.entries(value).map(([name, each]) => [snake(name), plain(each)]));
}

for await (const line of createInterface({ input: process.stdin })) {
  const result = await perform(JSON.parse(line)).then((value) => ({ value }), (failure) => {
    const { name, message, refusal, retryKey, regions } = failure;
    key = retryKey ?? key;
    const error = message.includes("PATH") ? "NoStore" : name === "TypeError" ? "Slip" : name;
    return { error, reason: snake(refusal?.reason ?? ""), message, regions };
  });
  console.log(JSON.stringify(plain(result)));
}
client?.close();
await store?.close();
