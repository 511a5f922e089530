// Measures the TypeScript client: `node bench.mjs ENDPOINT REDIS_PORT [WORD]`. WORD selects the rows whose names have it.
//
// Each row prints one line of JSON. Its two sides take turns in short rounds, and each reports its median.
import { randomBytes } from "node:crypto";
// @ts-expect-error: run.py installs this package beside its copy of the file.
import { Client, event, StateCache } from "anabranch";
// @ts-expect-error: run.py installs this one too.
import Redis from "ioredis";

const ROUNDS = 9;
const ROUND_MS = 150;
/** Time before a rate is measured, because the client was idle during the round of the other side. */
const LEAD_IN_MS = 30;
const AT_ONCE = 64;
const REPLAYED = 20_000;
const CONSUMED = 2000;
/** Its JSON has 256 bytes. */
const DATA = { item: "tea", count: 3, note: "x".repeat(222) };
const INCREMENT = [{ field: "total", do: "increment", by: 1 }];

const [endpoint, redisPort, word = ""] = process.argv.slice(2);
const client = new Client([endpoint]);
const redis = new Redis(Number(redisPort), "127.0.0.1");
const run = randomBytes(4).toString("hex");
const [plain, counted] = [`plain${run}`, `counted${run}`];

const range = (length) => Array.from({ length }, (_, nth) => nth);
const median = (values) => values.sort((one, other) => one - other)[values.length >> 1];
const added = (stream) => event(stream, "Added", DATA);
const append = (nth = 0) => client.append([added(`${plain}-${nth}`)]);
const operate = (nth = 0) => client.operate(`${counted}-${nth}`, INCREMENT);
const xadd = (key, to = redis) => to.xadd(key, "*", "type", "Added", "data", JSON.stringify(DATA));

/** Returns a round that gives the median time of a call, in milliseconds. */
const time = (call) => async () => {
  const times = [];
  for (const end = performance.now() + ROUND_MS; performance.now() < end; ) {
    const start = performance.now();
    await call();
    times.push(performance.now() - start);
  }
  return median(times);
};

/** Returns a round that gives the units per second. A call does `units` of them. */
const rate = (call, { callers = 1, units = 1 } = {}) => async () => {
  const repeat = async (ms) => {
    const start = performance.now();
    let calls = 0;
    await Promise.all(range(callers).map(async (nth) => {
      for (; performance.now() < start + ms; calls += 1) await call(nth);
    }));
    return (1000 * calls * units) / (performance.now() - start);
  };
  await repeat(LEAD_IN_MS);
  return repeat(ROUND_MS);
};

/** Writes the same events to a stream of each store. */
async function fill(stream, count) {
  for (let left = count; left > 0; left -= 1000) {
    const batch = range(Math.min(left, 1000));
    await client.append(batch.map(() => added(stream)));
    await batch.reduce((pipeline) => xadd(stream, pipeline), redis.pipeline()).exec();
  }
}

async function read(stream, use) {
  for await (const each of client.read({ stream })) use(each);
}

async function replayRedis(stream) {
  for (let from = "-"; ; ) {
    const entries = await redis.xrange(stream, from, "+", "COUNT", 1000);
    for (const [, fields] of entries) JSON.parse(fields[3]);
    if (entries.length < 1000) return;
    from = `(${entries.at(-1)[0]}`;
  }
}

/** Gives the events per second that a new group hands to its handlers, until all are settled. */
async function consume() {
  const category = `job${randomBytes(4).toString("hex")}`;
  await client.createGroup(category, { category });
  for (const _ of range(CONSUMED / 1000)) await client.append(range(1000).map((nth) => added(`${category}-${nth}`)));
  const stop = new AbortController();
  const start = performance.now();
  let handled = 0;
  await client.consume(category, () => ++handled === CONSUMED && stop.abort(), stop.signal, { atOnce: AT_ONCE });
  return (1000 * CONSUMED) / (performance.now() - start);
}

/** Each row prepares its data, and returns its unit, our round, and the round of the baseline. */
const rows = {
  operation: () => ["ms", time(operate), time(append)],
  async "operation-and-read"() {
    await client.operate(`${counted}-resting`, INCREMENT);
    const ours = () => operate().then(() => client.aggregate(`${counted}-0`));
    const baseline = async () => {
      await append();
      // A session without the append lets the node answer at once.
      await resting.aggregate(`${counted}-resting`);
    };
    const resting = client.withSession(await client.sessionToken());
    return ["ms", time(ours), time(baseline)];
  },
  "cached-update"() {
    const cache = new StateCache(() => 0, (count) => count + 1);
    const stream = `${plain}-cached`;
    return ["ms", time(() => client.update(stream, () => [added(stream)], { cache })), time(append)];
  },
  "concurrent-appends": () => [
    "per s", rate(append, { callers: AT_ONCE }), rate((nth) => xadd(`${plain}-${nth}`), { callers: AT_ONCE }),
  ],
  "concurrent-operations": () => ["per s", rate(operate, { callers: AT_ONCE }), rate(append, { callers: AT_ONCE })],
  "single-appends": () => ["per s", rate(append), rate(() => xadd(`${plain}-0`))],
  async "read-40"() {
    const stream = `${plain}-short`;
    await fill(stream, 40);
    return ["per s", rate(() => read(stream, () => {})), rate(() => redis.xrange(stream, "-", "+"))];
  },
  async replay() {
    const stream = `${plain}-long`;
    await fill(stream, REPLAYED);
    const units = { units: REPLAYED };
    return ["per s", rate(() => read(stream, (each) => each.json()), units), rate(() => replayRedis(stream), units)];
  },
  group: () => ["per s", consume, rate(append)],
};

await client.define({ category: counted, version: 1, fields: { total: "pn-counter" } });
for (const [row, prepare] of Object.entries(rows).filter(([name]) => name.includes(word))) {
  const [unit, ...sides] = /** @type {[string, ...(() => Promise<number>)[]]} */ (await prepare());
  /** @type {number[][]} */
  const results = [[], []];
  for (const _ of range(ROUNDS + 2)) {
    for (const [nth, round] of sides.entries()) results[nth].push(await round());
  }
  // The first two rounds warm the compiler up.
  const [ours, baseline] = results.map((values) => Number(median(values.slice(2)).toPrecision(4)));
  console.log(JSON.stringify({ row, ours, baseline, unit }));
}
client.close();
redis.disconnect();
