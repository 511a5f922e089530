// Does what applications.py does, with the TypeScript client.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import {
  Behind, cancelTimer, cancelTimers, Client, DevStore, event, EventTypes, Projection, RetryAfter, schedule, sessionMiddleware,
  StateCache,
} from "anabranch";
import Sqlite from "better-sqlite3";
import express from "express";
import pg from "pg";
import { z } from "zod";

const [postgres, us, ...endpoints] = process.argv.slice(2);
const login = { user: "app", password: "correct horse" };
const tls = { ca: readFileSync("ca.pem"), cert: readFileSync("app.pem"), key: readFileSync("app-key.pem") };
const client = new Client(endpoints, { tls, login, timeoutMs: 60_000 });
const range = (from, end) => Array.from({ length: end - from }, (_, nth) => from + nth);
const sold = (stream, count = 1) => range(0, count).map(() => event(stream, "Sold", {}));
const read = async (stream, from = client) => (await from.readWithCursor({ stream })).events;

async function all(items) {
  const found = [];
  for await (const each of items) found.push(each);
  return found;
}

async function checkTypedEvents() {
  const types = new EventTypes({
    Sold: z.object({ price: z.string(), at: z.coerce.date(), buyer: z.uuid() }).parse,
    Raw: (json) => json,
  });
  const data = { price: "1.10", at: new Date(1e12), buyer: crypto.randomUUID() };
  const raw = Buffer.from('[12345678901234567890.10, 9007199254740993, 1e400, 1.50, 1e-7, 1200, -0.0, "\\"1.00000000000000000001"]');
  await client.append([
    types.event("typed-1", "Sold", data), { stream: "typed-1", type: "Raw", payload: raw }, event("typed-1", "toString", 1), ...sold("typed-1"),
  ]);
  const events = await read("typed-1");
  const exact = ["12345678901234567890.10", "9007199254740993", "1e400", 1.5, 1e-7, 1200, -0, '"1.00000000000000000001'];
  assert.deepEqual(events.slice(0, 3).map((each) => types.decode(each)), [{ type: "Sold", data }, { type: "Raw", data: exact }, undefined]);
  assert.throws(() => types.decode(events[3]), /Sold at revision 3 of typed-1/);
  assert.throws(() => types.event("typed-1", "Sold", { ...data, price: 1 }), /price/);
  assert.throws(() => types.event("typed-1", "Other", {}), /one of Sold, Raw/);
}

async function checkPlainEvents() {
  const [id, stream] = [crypto.randomUUID(), "plain-1"];
  const sent = [{ ["__proto__"]: "é", empty: "" }, { ["__proto__"]: "Ã©" }, {}];
  await client.append(sent.map((metadata, nth) => ({ stream, type: `Größe${nth}`, metadata, tags: ["b", "a"], id: nth ? undefined : id })));
  const events = await read(stream);
  const [{ unixMs, position, dot, json }] = events;
  const metadata = { ...sent[0], "$tag:a": "", "$tag:b": "" };
  const whole = { stream, type: "Größe0", payload: Buffer.alloc(0), metadata, id, unixMs, position, dot, json, tags: ["a", "b"] };
  assert.deepEqual({ ...events[0] }, { ...whole, region: "eu", revision: 0 });
  assert.equal(new Map(Object.entries(events[1].metadata)).get("__proto__"), "Ã©");
  assert.deepEqual(events.map((each) => [each.position - position, each.dot.seq - dot.seq]), [[0, 0], [1, 1], [2, 2]]);
  assert(/^[0-9a-f]{32}$/.test(dot.incarnation) && unixMs > 1e12);
}

async function checkBusyClient() {
  const admin = new Client([us], { timeoutMs: 60_000 });
  await admin.define({ category: "busy", version: 1, fields: { total: "pn-counter" } });
  await Promise.all(range(0, 64).map(async (nth) => {
    const stream = `crowd-${nth}`;
    for (const revision of range(0, 10)) {
      assert.deepEqual((await client.append(sold(stream))).revisions, { [stream]: revision });
      const stale = client.append(sold(stream), { expect: { [stream]: "no_stream" } });
      await assert.rejects(stale, { name: "Conflict", actual: { [stream]: revision } });
    }
    for (const _ of range(0, 3)) await admin.operate("busy-1", [{ field: "total", do: "increment", by: 1 }]);
  }));
  assert.deepEqual((await admin.aggregate("busy-1")).value, { total: 192 });
  await assert.rejects(admin.operate("busy-1", [{ field: "other", do: "increment", by: 1 }]), { name: "Invalid" });
  await assert.rejects(admin.operate("idle-1", [{ field: "total", do: "increment", by: 1 }]), { name: "NoDefinition" });
  const other = admin.withSession(await client.sessionToken());
  assert.equal((await all(other.read({ category: "crowd" }))).length, 640);

  await other.createGroup("crowd", { category: "crowd", timeoutMs: 600_000 });
  const stop = new AbortController();
  const handled = new Set();
  await other.consume("crowd", ({ event: { id }, attempt }) => {
    if (handled.size % 100 === 50 && attempt === 1) throw new RetryAfter(0);
    if (handled.add(id).size === 640) stop.abort();
  }, stop.signal, { atOnce: 64 });
  // The client stays open, and must not keep the process alive.
}

async function checkWokenWait(connect) {
  const projection = new Projection(client, "woken", { connect, reset() {}, apply() {}, category: "woken" });
  await client.append(sold("woken-1"));
  const { setTimeout: real } = globalThis;
  // The first pauses between two looks never end by themselves.
  globalThis.setTimeout = (run, ms, ...more) => real([2, 4, 8].includes(ms) ? () => {} : run, ms, ...more);
  const stop = new AbortController();
  const waiting = projection.wait(await client.sessionToken(), 60_000).finally(() => stop.abort());
  await Promise.all([waiting, projection.run(stop.signal)]);
  globalThis.setTimeout = real;
}

async function checkOwnCookies() {
  for (const headers of [{ "set-cookie": ["a=1", "b=2"], Location: "/" }, ["Set-Cookie", "a=1", "Location", "/", "Set-Cookie", "b=2"]]) {
    const app = express().use(sessionMiddleware(client)).use(async (_, response) => {
      await response.locals.anabranch.append(sold("cookie-1"));
      response.writeHead(302, headers).end();
    });
    const server = app.listen(0, "127.0.0.1");
    await once(server, "listening");
    const answer = await fetch(`http://127.0.0.1:${server.address().port}`, { redirect: "manual" });
    server.close().closeAllConnections();
    assert.match(answer.headers.getSetCookie().join(" "), /^a=1 b=2 anabranch-/);
    assert.equal(answer.headers.get("location"), "/");
  }
}

async function checkCachedStates() {
  let folded = 0;
  const evolve = (revisions, each) => {
    folded += 1;
    revisions.push(each.revision);
    return revisions;
  };
  let cache = new StateCache(() => [], evolve, { capacity: 1 });
  const check = (stream, revisions, reads) => {
    folded = 0;
    return client.update(stream, (state) => {
      assert.deepEqual([state, folded], [revisions, reads]);
      return sold(stream);
    }, { cache });
  };
  await client.append(sold("state-1", 100));
  await check("state-1", range(0, 100), 100);
  await assert.rejects(client.update("state-1", () => assert.fail("refused"), { cache }), /refused/);
  await client.append(sold("state-1"));
  await check("state-1", range(0, 102), 1);
  await client.truncate("state-1", 90);
  await check("state-1", range(90, 103), 13);
  await client.delete("state-1");
  await check("state-1", [104], 1);
  await check("state-2", [], 0);
  await check("state-2", [0], 1);
  await check("state-1", [104, 105], 2);
  const other = new Client([us], { timeoutMs: 60_000 });
  const sync = (stream) => other.append(sold(stream), { regions: 2, regionsWithinMs: 60_000 });
  await sync("state-4");
  await check("state-4", [0, 1, 2], 3);
  await other.truncate("state-4", 1);
  await sync("sync-1");
  await check("state-4", [0, 2, 3], 3);
  other.close();
  await assert.rejects(client.update({ items: [] }, () => [], { cache }), /not a query/);

  cache = new StateCache(() => [], evolve);
  const sell = async (state) => (state.length < 30 ? [event("state-3", "Sold", state.length)] : []);
  await Promise.all(range(0, 3).map(async () => {
    while (await client.update("state-3", sell, { cache }));
  }));
  assert.deepEqual((await read("state-3")).map((each) => each.json()), range(0, 30));
}

async function checkStartsAndDelays() {
  assert.throws(() => new RetryAfter(8 * 86_400_000), /7 days/);
  await client.append([event("late-1", "Old", {})]);
  const batches = client.follow({ category: "late", fromEnd: true });
  const { cursor } = (await batches.next()).value;
  await client.createGroup("late-end", { category: "late", types: ["New"], fromEnd: true });
  await client.append([event("late-1", "Other", {}), event("late-1", "New", {})]);
  await client.createGroup("late-cursor", { category: "late", cursor });
  for (const source of [batches, client.follow({ category: "late", fromEnd: true, cursor })]) {
    for await (const { events } of source) {
      if (events.length === 0) continue;
      assert.equal(events[0].type, "Other");
      break;
    }
  }
  for (const [group, wanted, delayMs] of [["late-end", "New", 1500], ["late-cursor", "Other", 0]]) {
    const stop = new AbortController();
    const seen = [];
    await client.consume(group, ({ event: { type }, attempt }) => {
      seen.push({ type, at: Date.now() });
      if (attempt === 1) throw new RetryAfter(delayMs);
      stop.abort();
    }, stop.signal);
    assert.deepEqual(seen.map((each) => each.type), [wanted, wanted]);
    assert.ok(seen[1].at - seen[0].at >= delayMs);
  }
}

async function checkProjection(name, connect, execute, rows) {
  const reset = (db) => execute(db, "DROP TABLE IF EXISTS seen; CREATE TABLE seen (revision INTEGER)");
  const insert = (db, each) => execute(db, `INSERT INTO seen VALUES (${each.revision})`);
  const projection = (apply = insert) => new Projection(client, name, { connect, reset, apply, category: name, types: ["Sold"] });
  const has = async (count) => {
    await projection().wait(await client.sessionToken(), 60_000);
    assert.deepEqual((await rows("SELECT * FROM seen ORDER BY 1")).map((row) => row.revision), range(0, count));
  };
  const withTwoCopies = async (work) => {
    const stop = new AbortController();
    await Promise.all([projection().run(stop.signal), projection().run(stop.signal), work().finally(() => stop.abort())]);
  };
  await withTwoCopies(async () => {
    for (const count of range(1, 20)) {
      await client.append([...sold(`${name}-1`), event(`${name}-2`, "Other", {})]);
      await has(count);
    }
    await projection().rebuild();
    await has(19);
  });
  await client.append(sold(`${name}-1`, 1000));
  await client.append(sold(`${name}-1`, 2));
  await assert.rejects(projection().wait(await client.sessionToken(), 200), Behind);
  await assert.rejects(projection((db, each) => (each.revision === 22 ? assert.fail("broken") : insert(db, each))).run(), /broken/);
  await withTwoCopies(() => has(1021));
  await client.append(sold(`${name}-1`));
  await assert.rejects(projection((db) => execute(db, "COMMIT")).run(), /rebuild/);
}

async function checkTimers() {
  const rang = event("alarm-1", "Rang", 7, { tags: ["loud"] });
  const timers = (...stream) => all(client.timers(...stream));
  const at = new Date("2100-01-01T00:00:00Z");
  await client.append([schedule(rang, "soon", { afterMs: 200 }), schedule(rang, "far", { at }), schedule(rang, "day", { afterMs: 864e5 })]);
  for await (const { events } of client.follow({ stream: "alarm-1" })) if (events.length) break;
  assert.deepEqual((await timers()).map(({ id, dueUnixMs }) => [id, dueUnixMs]).slice(1), [["far", at.getTime()]]);
  await client.append([cancelTimer("alarm-1", "far")]);
  for (const [timer, state] of [["soon", "fired"], ["far", "cancelled"], ["other", "unknown"]]) {
    await assert.rejects(client.append([...sold("alarm-1"), cancelTimer("alarm-1", timer)]), { name: "TimerRefused", state });
  }
  const fired = (await read("alarm-1")).map((each) => [each.type, each.json(), each.tags, each.metadata.$timer]);
  assert.deepEqual(fired, [["Rang", 7, ["loud"], "soon"]]);
  assert.deepEqual((await timers("alarm-1")).map(({ id }) => id), ["day"]);
  for (const due of [{}, { after: 5 }, { afterMs: -1 }, { at: "2100" }, { at: new Date(NaN) }, { at, afterMs: 1 }]) {
    assert.throws(() => schedule(rang, "slip", due), TypeError);
  }
}

async function checkCancellations() {
  const later = (timer, stream = "alarm-2") => schedule(event(stream, "Rang", {}), timer, { afterMs: 3_600_000 });
  const ids = async (stream) => (await all(client.timers(stream))).map(({ id }) => id);
  const cache = new StateCache(() => 0, (count) => count + 1);
  const check = async (decided, waiting) => {
    await client.update("alarm-2", (count) => [event("alarm-2", "Set", count), ...decided], { cache });
    assert.deepEqual(await ids("alarm-2"), waiting);
  };
  await check([later("a"), later("b"), later("c"), later("a", "alarm-22")], ["a", "b", "c"]);
  for (const timer of ["a", "a", "unknown"]) await check([cancelTimer("alarm-2", timer, { ifWaiting: true })], ["b", "c"]);
  await check([later("d"), cancelTimers("alarm-2")], ["d"]);
  // The second append has nothing to write.
  for (const _ of range(0, 2)) await client.update("alarm-2", () => [cancelTimers("alarm-2")], { cache });
  await check([], []);
  assert.deepEqual((await read("alarm-2")).map((each) => each.json()), range(0, 6));
  assert.deepEqual(await ids("alarm-22"), ["a"]);
  assert.throws(() => cancelTimer("alarm-2", "*", { ifWaiting: true }), /cancelTimers/);
}

async function checkDevStore(store) {
  const admin = store.client("eu", { timeoutMs: 60_000 });
  await admin.homes().declare("trial", "eu");
  const timers = [["trial-1", 14], ["trial-1", 7], ["trial-1", 30], ["trial-2", 1]];
  await admin.append(timers.map(([stream, days]) => schedule(event(stream, "Due", days), `in-${days}`, { afterMs: days * 864e5 })));
  await store.fireTimers(14 * 864e5, { stream: "trial-1" });
  assert.deepEqual((await all(admin.read({ category: "trial" }))).map((each) => each.json()), [7, 14]);
  await store.fireTimers(864e5);
  assert.deepEqual((await all(admin.timers())).map(({ id }) => id), ["in-30"]);

  const ada = store.client("eu", { login: await store.addUser("ada", "read,append user", "read trial"), timeoutMs: 60_000 });
  await ada.append([event("user-1", "Named", "Ada", { subject: "ada" })]);
  await assert.rejects(ada.append([event("trial-1", "Extended", {})]), { name: "Refused", message: /append/ });
  await admin.forget("ada");
  assert.deepEqual((await read("user-1", ada.withSession(await admin.sessionToken()))).map((each) => each.isForgotten), [true]);
}

await checkTimers();
await checkCancellations();
const store = await DevStore.start({ masterKey: true, login: true });
await checkDevStore(store).finally(() => store.close());
await checkTypedEvents();
await checkPlainEvents();
await checkBusyClient();
await checkOwnCookies();
await checkCachedStates();
await checkStartsAndDelays();
const open = () => new Sqlite("applications.db");
await checkProjection("sqlite", open, (db, sql) => db.exec(sql), (sql) => open().prepare(sql).all());
await checkWokenWait(open);
const lazy = new Projection(client, "lazy", { connect: open, async reset() {}, apply() {} });
await assert.rejects(lazy.rebuild(), /must not be async/);
const pool = new pg.Pool({ host: postgres, user: "postgres" });
await checkProjection("postgres", () => pool.connect(), (db, sql) => db.query(sql), async (sql) => (await pool.query(sql)).rows);
await assert.rejects(new Projection(client, "pool", { connect: () => pool, reset() {}, apply() {} }).rebuild(), /pool.connect/);
await pool.end();
client.close();
