// Checks against a mock node that appends which share a call, and operations in one call, keep the rules of retries.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { promisify } from "node:util";
import { Appender } from "../../../client/typescript/dist/appender.js";
import { Client, event } from "../../../client/typescript/dist/index.js";
import { Aggregates, Events } from "../../../client/typescript/dist/rpc.js";

const grpc = createRequire(new URL("../../../client/typescript/", import.meta.url))("@grpc/grpc-js");
const { INVALID_ARGUMENT, UNAVAILABLE, UNIMPLEMENTED } = grpc.status;
const one = (type, data = {}) => [event("cart-1", type, data)];

/** The type of an event tells the node what to do. `asked` has each request, with the name of its method. */
class MockNode {
  asked = [];
  hasAppendMany = true;
  sharedCalls = 0;
  #held = [];
  #server = new grpc.Server();

  async connect() {
    const noted = (method, answer) => ({ request }, done) => {
      this.asked.push({ method, ...request });
      answer(request, done);
    };
    this.#server.addService(Events, {
      Append: noted("Append", (request, done) => this.#append(request, done)),
      AppendMany: (call) => this.#appendMany(call),
    });
    this.#server.addService(Aggregates, {
      Prepare: noted("Prepare", ({ stream }, done) => done(null, { event: { stream, type: "Prepared" } })),
      Operate: noted("Operate", ({ operations: { stream }, firstSentMsAgo }, done) => {
        if (stream === "cart-1") done(null, { sessionToken: Buffer.from("token") });
        else done({ code: firstSentMsAgo ? INVALID_ARGUMENT : UNAVAILABLE });
      }),
    });
    const port = await promisify(this.#server.bindAsync.bind(this.#server))("127.0.0.1:0", grpc.ServerCredentials.createInsecure());
    return new Client([`http://127.0.0.1:${port}`], { timeoutMs: 60_000, attemptTimeoutMs: 60_000 });
  }

  /** Keeps the client busy, and returns once its appends share a call. */
  async share(append) {
    void append(one("Held"));
    do await append(one("Plain"));
    while (this.asked.findLast(({ events }) => events[0].type === "Plain").method !== "AppendMany");
  }

  /** Returns only once the client has ended all its calls, as it must to let its process end. */
  async close() {
    this.#held.splice(0).forEach((answer) => answer());
    this.#held.push = (answer) => answer();
    await promisify(this.#server.tryShutdown.bind(this.#server))();
  }

  #append({ events: [{ type }] }, done) {
    if (type === "Held") this.#held.push(() => done(null, {}));
    else if (type.endsWith("Refused")) done({ code: INVALID_ARGUMENT, details: "no" });
    else if (type !== "Silent") done(null, {});
  }

  #appendMany(call) {
    this.sharedCalls += 1;
    if (!this.hasAppendMany) return call.emit("error", { code: UNIMPLEMENTED });
    call.sendMetadata(new grpc.Metadata());
    call.on("end", () => call.end());
    call.on("data", ({ number, withinMs, append }) => {
      this.asked.push({ method: "AppendMany", withinMs, ...append });
      if (append.events[0].type.startsWith("Ends")) return call.emit("error", { code: INVALID_ARGUMENT });
      this.#append(append, (error, appended) => call.write({ number, appended, failed: error && { code: error.code, message: "no" } }));
    });
  }
}

async function withNode(check) {
  const node = new MockNode();
  await check(node, await node.connect());
  await node.close();
}

function checkRetry({ asked }, methods) {
  const [first, retry] = asked.slice(-2);
  assert.deepEqual([first.method, retry.method], methods);
  assert.deepEqual([first.firstSentMsAgo, first.producer], [0, retry.producer]);
  assert(retry.firstSentMsAgo > 0 && retry.producer.sequence > 0);
}

async function checkOutcomes(node, client) {
  const share = () => node.share((events) => client.append(events));
  await share();
  await assert.rejects(client.append(one("Refused")), { name: "Refused", message: "no" });
  await client.append(one("Large", "x".repeat(40_000)));
  assert.deepEqual(node.asked.slice(-2).map(({ method }) => method), ["AppendMany", "Append"]);
  // The status of the whole call is no refusal of an append in it.
  await client.append(one("Ends"));
  checkRetry(node, ["AppendMany", "Append"]);
  await share();
  await assert.rejects(client.append(one("EndsAndIsRefused")), { name: "Unknown" });
  await share();
  await assert.rejects(client.append(one("Silent"), { timeoutMs: 50 }), ({ name, retryKey }) => name === "Unknown" && !!retryKey);
}

async function checkWithoutAppendMany(node, client) {
  node.hasAppendMany = false;
  while (node.sharedCalls === 0) await Promise.all([client.append(one("Plain")), client.append(one("Plain"))]);
  for (let nth = 0; nth < 20; nth++) await client.append(one("Plain"));
  assert(node.asked.every(({ method, firstSentMsAgo }) => method === "Append" && firstSentMsAgo === 0));
}

async function checkNewToken(node, client) {
  let token = "first";
  const appender = new Appender(client.calls.regions.own.current, Events.Append, { token: () => token });
  const append = (events) => appender.send({ events }, 60_000, new grpc.Metadata(), () => {});
  await node.share(append);
  assert.equal(node.asked.at(-1).withinMs, 60_000);
  token = "second";
  await append(one("Plain"));
  assert.equal(node.asked.at(-1).method, "Append");
}

async function checkOperations(node, client) {
  const increment = [{ field: "total", do: "increment", by: 1 }];
  const firstMethod = async (operations, options) => {
    const { length } = node.asked;
    await client.operate("cart-1", operations, options);
    return node.asked[length].method;
  };
  assert.equal(await firstMethod(increment), "Operate");
  await client.operate("cart-1", increment, { expect: { "cart-1": 4 }, regions: 2, ownRightsOnly: true });
  const { operations, expectations, regions, ownRightsOnly } = node.asked.at(-1);
  assert.deepEqual([`${operations.sessionToken}`, expectations[0].revision, regions, ownRightsOnly], ["token", 4, 2, true]);
  const unknown = await client.operate("cart-lost", increment).catch((error) => error);
  assert.equal(unknown.name, "Unknown");
  checkRetry(node, ["Operate", "Operate"]);
  await assert.rejects(client.retry(unknown.retryKey), { name: "Unknown" });
  assert.deepEqual(node.asked.at(-1).producer, node.asked.at(-2).producer);
  const subclass = Object.assign(client.withSession(), { append: async ([{ type }]) => type });
  assert.equal(await subclass.operate("cart-1", increment), "Prepared");
  for (const placed of [{ do: "insert", value: 1 }, { do: "remove", at: 0 }]) {
    assert.equal(await firstMethod([{ field: "items", ...placed }]), "Prepare");
  }
}

export async function checkSharing() {
  for (const check of [checkOutcomes, checkWithoutAppendMany, checkNewToken, checkOperations]) await withNode(check);
}
