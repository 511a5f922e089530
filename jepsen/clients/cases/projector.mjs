// Does what projector.py does, with the TypeScript client.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { AggregateProjection, Client, Projection } from "anabranch";
import Sqlite from "better-sqlite3";
import pg from "pg";

const [user, own, ...others] = process.argv.slice(2);
const secure = { tls: { ca: readFileSync("ca.pem") }, login: { user, password: "correct horse" } };
const client = new Client([own], { fallbackRegions: others.length ? { us: others } : {}, ...(own.includes("https") && secure) });

class ZeroDivisionError extends Error {}

function connector({ database, read_only: readonly = false }) {
  if (database.startsWith("file:")) return () => new Sqlite(database.slice("file:".length), { readonly, timeout: 600_000 });
  const pool = new pg.Pool({ connectionString: database, max: 2 }).on("error", () => {});
  return () => pool.connect();
}

/** Runs a statement, and then `next`. The result is a promise only with PostgreSQL. */
function execute(db, sql, next = () => {}) {
  if (db.query) return db.query(sql).then(next);
  db.exec(sql);
  return next();
}

function model({ name, category, types, replaces, ...options }) {
  let hasMetLock = false;
  const trouble = (db, { type }, note) => {
    if (type === "Bad") throw new ZeroDivisionError(`${note} isn't 100%? \0`);
    if (type === "BadSql") return execute(db, "SELECT * FROM nowhere");
    if (type === "RollsBack") return execute(db, "INSERT OR ROLLBACK INTO anabranch_cursors SELECT * FROM anabranch_cursors");
    if (type === "Hangs") return sleep(600_000);
    if (type === "Slow") return sleep(3500);
    if (type === "Freezing" && options.freezes) process.kill(process.pid, "SIGSTOP");
    if (type !== "AlwaysLocked" && (type !== "Locked" || hasMetLock)) return;
    hasMetLock = true;
    return db.query ? db.query("DO $$ BEGIN RAISE deadlock_detected; END $$") : new Sqlite(db.name, { timeout: 0 }).exec("BEGIN IMMEDIATE");
  };
  const roles = {
    undo: (db, lost) =>
      execute(db, lost.map((each) => `DELETE FROM ${name} WHERE region = '${each.region}' AND seq BETWEEN ${each.first} AND ${each.last}`).join(";")),
    forget: (db, subject) => execute(db, `DELETE FROM ${name} WHERE subject = '${subject}'`),
    switch: (db) =>
      execute(db, `CREATE TABLE IF NOT EXISTS switches (note TEXT); INSERT INTO switches SELECT '${name} with ' || count(*) FROM ${name}`),
  };
  const common = {
    category, replaces, connect: connector(options), ...Object.fromEntries((options.with ?? []).map((role) => [role, roles[role]])),
    reset: (db) =>
      execute(db, `CREATE TABLE IF NOT EXISTS ${name} (note TEXT, subject TEXT, region TEXT, seq BIGINT); DELETE FROM ${name}`, () =>
        options.reset_takes && sleep(options.reset_takes * 1000)),
  };
  const apply = (db, each) => {
    if (each.type === "$truncated") {
      return execute(db, each.json().streams.map(({ before }) => `INSERT INTO ${name} (note) SELECT 'before ${before}' EXCEPT SELECT note FROM ${name}`).join(";"));
    }
    const note = each.isForgotten ? "(forgotten)" : each.json();
    const values = `'${note}', '${each.metadata.$subject}', '${each.region}', ${each.dot.seq}`;
    return execute(db, `INSERT INTO ${name} VALUES (${values})`, () => trouble(db, each, note));
  };
  const applyAggregate = (db, { stream }) => {
    if (stream.endsWith("-bad")) throw new ZeroDivisionError();
    return execute(db, `INSERT INTO ${name} (note) VALUES ('${stream}')`);
  };
  const giveUpAfterMs = options.give_up_after && options.give_up_after * 1000;
  const projection = options.aggregates
    ? new AggregateProjection(client, name, { ...common, apply: applyAggregate })
    : new Projection(client, name, { ...common, apply, types, onError: options.on_error, giveUpAfterMs, countLosers: options.count_losers,
      withTruncations: options.with_truncations });
  let stop, running;
  return {
    new() {},
    start() {
      stop = new AbortController();
      running = projection.run(stop.signal);
      running.catch(() => {});
    },
    stop() {
      stop.abort();
      return running;
    },
    join: () => running,
    rebuild: () => projection.rebuild(),
    wait: (token, seconds) => projection.wait(Buffer.from(token, "hex"), seconds * 1000),
    status() {
      const { lagMs, problem, deadLetters } = projection.status();
      return { lag: lagMs / 1000, reason: problem?.reason ?? "", stream: problem?.event?.stream ?? null, dead: deadLetters };
    },
  };
}

const models = new Map();
for await (const line of createInterface({ input: process.stdin })) {
  const [key, call, ...args] = JSON.parse(line);
  try {
    if (call === "new") models.set(key, model(args[0]));
    console.log(JSON.stringify({ value: (await models.get(key)[call](...args)) ?? null }));
  } catch (error) {
    console.log(JSON.stringify({ error: error.constructor.name, text: error.message, stream: error.event?.stream ?? null }));
  }
}
