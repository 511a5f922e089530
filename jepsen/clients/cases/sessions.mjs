// Does what sessions.py does, with the TypeScript client.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { DevStore, event, Projection, sessionMiddleware } from "../../../client/typescript/dist/index.js";
import { Session } from "../../../client/typescript/dist/session.js";

const Sqlite = createRequire(`${process.cwd()}/`)("better-sqlite3");
const added = [event("cart-1", "Added", {})];

async function checkLargeTokens() {
  const session = new Session();
  for (let nth = 0; nth < 12; nth++) session.add(Buffer.alloc(3000, nth), []);
  const combined = [];
  const tokens = await session.tokens(async (tokens) => Buffer.alloc(3000, 100 + combined.push(tokens)));
  assert([...combined, Buffer.concat(tokens)].every((request) => request.length <= 16 * 1024));
  for (let nth = 0; nth < 12; nth++) assert(Buffer.concat([...combined, ...tokens]).includes(nth));
}

async function checkTokensOfAppends() {
  const session = new Session();
  const held = async () => (await session.tokens()).join(" ");
  const add = (sent, origin, seq) => session.addAppend(Buffer.from(origin + seq), sent, origin, seq);
  const early = await session.tokens();
  for (const seq of [2, 3, 1]) add(early, "eu", seq);
  add(early, "us", 9);
  assert.equal(await held(), "eu3 us9");
  // Only this token covers that of the other origin, so a later append with an earlier session must not replace it.
  add(await session.tokens(), "eu", 4);
  add(early, "eu", 5);
  assert.equal(await held(), "eu4 eu5");
  session.add(Buffer.from("read"), []);
  add([Buffer.from("of a retry key")], "eu", 6);
  assert.equal(await held(), "eu4 eu5 read eu6");
}

/** Sends a request through the middleware, and returns the browser's cookies after the answer. */
async function visit(client, cookies, route) {
  const jar = { ...cookies };
  const appendHeader = (_, lines) => Object.assign(jar, Object.fromEntries(lines.map((line) => line.split(/[=;]/))));
  const response = { locals: {}, writeHead() {}, appendHeader };
  const cookie = Object.entries(cookies).map((each) => each.join("=")).join("; ");
  sessionMiddleware(client)({ headers: { cookie } }, response, () => {});
  await route(response.locals.anabranch);
  response.writeHead(200);
  return Object.fromEntries(Object.entries(jar).filter(([, value]) => value));
}

async function checkForeignCookies(client, neighbour, writer) {
  const carts = new Projection(client, "carts", { connect: () => new Sqlite("sessions.db"), reset() {}, apply() {}, category: "cart" });
  const stop = new AbortController();
  const running = carts.run(stop.signal);
  const append = (own) => own.append(added);
  const read = async (own) => assert((await own.readWithCursor({ stream: "cart-1" })).events.length > 0);
  const follow = async (own) => {
    for await (const { events } of own.follow({ stream: "cart-1" })) if (events.length > 0) return;
  };
  const wait = async (own) => carts.wait(await own.sessionToken(), 60_000);
  const routes = [
    append, read, follow, wait, (own) => own.retention(), (own) => own.giveUp(), (own) => own.update("cart-1", () => added),
    (own) => Promise.all([append(own), read(own), wait(own)]),
  ];
  const foreign = await visit(neighbour, {}, append);
  const ours = await visit(client, {}, append);
  for (const route of routes) {
    for (const cookies of [foreign, { ...foreign, ...ours }]) {
      const left = Object.keys(await visit(client, cookies, route));
      assert(!left.some((name) => name in foreign) && (left.length > 0 || cookies === foreign), `${route} leaves ${left}`);
    }
  }
  assert.deepEqual(await visit(client, { ...foreign, ...ours }, wait), ours);
  // The first request has written one event, and three routes have written two each.
  assert.equal((await client.readWithCursor({ stream: "cart-1" })).events.length, 7);
  assert.deepEqual(await visit(writer, { ...foreign, ...ours }, (own) => own.sessionToken()), ours);
  let jar = {};
  for (const application of [client, neighbour, client, neighbour]) {
    jar = await visit(application, jar, append);
    assert.equal(Object.keys(jar).length, 1);
  }
  stop.abort();
  await running;
}

async function checkPlainClients(client, neighbour) {
  const { cursor } = await neighbour.readWithCursor({ stream: "cart-1" });
  const foreign = client.withSession(await neighbour.sessionToken());
  for (const [field, call] of [
    ["session_token", () => foreign.append(added)],
    ["session_token", () => foreign.readWithCursor({ stream: "cart-1" })],
    ["cursor", () => client.readWithCursor({ stream: "cart-1", cursor })],
  ]) {
    await assert.rejects(call, (error) => error.name === "Invalid" && error.refusal.invalid.field === `${field}.installation`);
  }
}

await checkLargeTokens();
await checkTokensOfAppends();
const [store, other] = [await DevStore.start({ login: true }), await DevStore.start()];
try {
  const client = store.client("eu", { login: await store.addUser("shop", "read,append cart"), timeoutMs: 60_000 });
  const writer = store.client("eu", { login: await store.addUser("writer", "append cart") });
  const neighbour = other.client("eu", { timeoutMs: 60_000 });
  await checkForeignCookies(client, neighbour, writer);
  await checkPlainClients(client, neighbour);
} finally {
  await Promise.all([store.close(), other.close()]);
}
