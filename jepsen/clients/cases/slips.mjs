// Slips and unusual handlers with the TypeScript client: `slips.mjs ENDPOINT`. None may go wrong silently.
import assert from "node:assert/strict";
import { Client, event } from "../../../client/typescript/dist/index.js";

const client = new Client([process.argv[2]], { timeoutMs: 60_000, attemptTimeoutMs: 30_000 });
const one = [event("slip-1", "Made", {})];
const slips = [
  () => client.read({ stream: undefined }).next(),
  () => client.read({ category: undefined }).next(),
  () => client.read({ steam: "slip-1" }).next(),
  () => client.read("slip-1").next(),
  () => client.read({ order: "Global" }).next(),
  () => client.read({ stream: "slip-1", fromRevision: NaN }).next(),
  () => client.follow({ stream: undefined }).next(),
  () => client.follow({ stream: "slip-1", fromRevision: 1 }).next(),
  () => client.follow({ cursor: Promise.resolve() }).next(),
  () => client.inDoubt(undefined).next(),
  () => client.createGroup("slip", { category: undefined }),
  () => client.createGroup("slip", { category: "" }),
  () => client.createGroup("slip", { stream: "slip-1" }),
  () => client.append(one, { expected: { "slip-1": 5 } }),
  () => client.append(one, { "slip-1": 5 }),
  () => client.append(one, 5),
  () => client.append(one, { expect: 5 }),
  () => client.append(one, { expect: new Map([["slip-1", 5]]) }),
  () => client.append(one, { expect: { "slip-1": undefined } }),
  () => client.append(one, { regions: "all" }),
  () => client.append([{ stream: "slip-1", type: "Made", data: {} }]),
  () => client.append([{ stream: "slip-1", type: "Made", json: {} }]),
  () => client.append([{ stream: "slip-1", type: "Made", payload: {} }]),
  () => client.append([{ stream: "slip-1", type: "Made", payload: "text" }]),
  () => client.prepareTransaction("slip", [{ stream: "slip-1", type: "Made", data: {} }]),
  () => client.aggregate("slip-1", { finale: true }),
  () => client.aggregate("slip-1", { select: "total" }),
  () => client.watch("slip-1", { top: 2 ** 32 }).next(),
  () => client.query("slip", [], { selct: ["total"] }).next(),
  () => client.define({}, { force: "no" }),
  () => client.query("slip", [["total", ">", 1]]).next(),
  () => client.save("slip", Promise.resolve()),
  () => client.consume("slip", undefined, AbortSignal.abort()),
  () => client.consume("slip", () => {}, AbortSignal.abort(), { atOnce: 0 }),
  () => client.update("slip-1", () => {}),
  () => client.update("slip-1", () => [], { expect: {} }),
  () => event("slip-1", "Made", {}, { expect: 5 }),
  () => event("slip-1", "Made", Promise.resolve({ total: 1 })),
  () => event("slip-1", "Made", { items: new Map([["tea", 1]]) }),
  () => event("slip-1", "Made", new ArrayBuffer(1)),
  () => event("slip-1", "Made", { total: NaN }),
  () => new Client([process.argv[2]], { timeout: 5 }),
];
const missed = [];
for (const slip of slips) await assert.rejects(async () => slip(), TypeError).catch(() => missed.push(String(slip)));
assert.deepEqual(missed, []);
await assert.rejects(client.retry(undefined), /only an append has a retry key/);

await client.append(one, { expect: { "slip-1": "no_stream" }, done: undefined });
for await (const each of client.read({ stream: undefined, category: "slip" })) {
  await client.append([{ ...each, stream: "lazy-1", id: undefined }], { expect: undefined });
}

await client.createGroup("lazy", { category: "lazy", regional: true, timeoutMs: 600_000 });
const stop = new AbortController();
for (const handler of [function* () {}, async function* () {}]) {
  await assert.rejects(client.consume("lazy", handler, stop.signal), /generator/);
}
// The event is still there.
await client.consume("lazy", () => stop.abort(), stop.signal);
client.close();
