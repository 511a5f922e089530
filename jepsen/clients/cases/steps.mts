// Makes the calls of cases.json with the TypeScript client. Reads a step from each line, and prints its result.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { AnabranchError, type Appended, Client, Conflict, event, Refused, type RetryKey, Unknown } from "anabranch";

let client!: Client;
let key: RetryKey;
let cursor: Uint8Array;
let ticket: Uint8Array;
let batches: ReturnType<Client["follow"]>;
let aggregates: ReturnType<Client["watch"]>;

const appended = ({ revisions, repeated }: Appended) => ({ revision: Object.values(revisions)[0], repeated });

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const list = [];
  for await (const item of items) list.push(item);
  return list;
}

const steps: Record<string, (step: any) => Promise<object | void>> = {
  async connect({ to, endpoints, ca = "ca.pem", anonymous, session, timeout = 60, attempt_timeout = 30, user, password, jwt }) {
    const login = user ? { user, password } : jwt && { token: () => readFileSync(jwt, "utf8") };
    const identity = anonymous ? {} : { cert: readFileSync("app.pem"), key: readFileSync("app-key.pem") };
    const tls = to === "us" ? undefined : { ca: readFileSync(ca), ...identity };
    const token = session ? await client.sessionToken() : undefined;
    client?.close();
    const options = { tls, login, timeoutMs: timeout * 1000, attemptTimeoutMs: attempt_timeout * 1000 };
    client = new Client(endpoints, options).withSession(token);
  },
  async append({ stream, types, data, size = 0, id, expect, regions, within = 0, timeout }) {
    const events = types.map((type: string) => event(stream, type, data ?? "x".repeat(size), { id }));
    expect = expect === undefined ? {} : { [stream]: expect };
    const timeoutMs = timeout && timeout * 1000;
    return appended(await client.append(events, { expect, regions, regionsWithinMs: within * 1000, timeoutMs }));
  },
  retry: async () => appended(await client.retry(key)),
  async flood({ stream, count }) {
    await Promise.all(Array.from({ length: count }, () => steps.append({ stream, types: ["A"] })));
    return { count: (await all(client.read({ stream }))).length };
  },
  async read({ from_revision, ...step }) {
    const events = await all(client.read({ ...step, fromRevision: from_revision }));
    return { types: events.map((each) => each.type) };
  },
  async first(step) {
    const [first] = await all(client.read(step));
    return { ...first, data: first.json() };
  },
  async follow({ category, order, upcast, resume }) {
    batches = client.follow({ category, order, upcast, cursor: resume ? cursor : undefined });
  },
  async take({ count }) {
    const types = [];
    while (types.length < count) {
      const batch = (await batches.next()).value!;
      types.push(...batch.events.map((each) => each.type));
      cursor = batch.cursor;
    }
    return { types };
  },
  save: ({ name }) => client.save(name, cursor),
  async savepoint({ name }) {
    cursor = await client.savepoint(name);
  },
  async prepare({ name, stream, types }) {
    ticket = await client.prepareTransaction(name, types.map((type: string) => event(stream, type, "")));
  },
  commit: () => client.commit(ticket),
  abort: () => client.abort(ticket),
  async in_doubt({ prefix }) {
    const found = await all(client.inDoubt(prefix));
    ticket = found.at(-1)?.ticket ?? ticket;
    return { names: found.map((each) => each.name) };
  },
  async consume({ category, count, fail_once, upcast }) {
    const types: string[] = [];
    const stop = new AbortController();
    await client.createGroup(category, { category });
    await client.consume(category, ({ event, attempt }) => {
      types.push(event.type);
      if (types.length === count) stop.abort();
      if (event.type === fail_once && attempt === 1) throw new Error("no luck");
    }, stop.signal, { upcast });
    return { types };
  },
  define: ({ definition, force }) => client.define(definition, { force }),
  operate: async ({ stream, operation }) => client.append([await client.prepare(stream, [operation])]),
  aggregate: ({ stream, ...parts }) => client.aggregate(stream, parts),
  async query({ category, field, above, ...parts }) {
    const found = await all(client.query(category, [[field, "GREATER", above]], parts));
    return { streams: found.map((each) => each.stream), values: found.map((each) => each.value) };
  },
  async watch({ stream, ...parts }) {
    aggregates = client.watch(stream, parts);
  },
  next: async () => (await aggregates.next()).value,
};

for await (const line of createInterface({ input: process.stdin })) {
  const { do: call, ...step } = JSON.parse(line);
  const result = await steps[call](step).catch((error) => {
    if (!(error instanceof AnabranchError)) throw error;
    if (error instanceof Unknown) key = error.retryKey!;
    const actual = error instanceof Conflict ? error.actual[step.stream] : undefined;
    const ends_in_conflict = error instanceof Unknown && error.lastFailure instanceof Conflict;
    return { error: error.name, refused: error instanceof Refused, message: error.message, actual, ends_in_conflict };
  });
  console.log(JSON.stringify(result ?? {}));
}
client.close();
