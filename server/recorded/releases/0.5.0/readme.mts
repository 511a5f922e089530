import { Client, Conflict, event } from "anabranch";

const client = new Client(["http://127.0.0.1:7101"]); // one or more nodes of one region
try {
  await client.append([event("order-1", "Placed", { total: 30 })], { expect: { "order-1": "no_stream" } });
} catch (error) {
  if (!(error instanceof Conflict)) throw error;
  console.log("placed already:", error.actual);
}

let revision = 0;
for await (const each of client.read({ stream: "order-1" })) revision = each.revision;
await client.append([event("order-1", "Paid", { amount: 30 })], { expect: { "order-1": revision } });
await client.update("order-1", (history) =>
  history.some((each) => each.type === "Shipped") ? [] : [event("order-1", "Shipped", {})]);
const query = { items: [{ types: ["Enrolled"], tags: ["course:7"] }], category: "student" };
const { events: enrolled, cursor: after } = await client.readWithCursor({ query });
if (enrolled.length < 30) {
  await client.append([event("student-1", "Enrolled", {}, { tags: ["course:7"] })], { condition: { query, after } });
}
for await (const each of client.read({ query })) console.log(each.tags);
let cursor; // or the cursor that you have saved
for await (const batch of client.follow({ category: "order", cursor })) {
  // The marker of a deletion has no payload.
  for (const each of batch.events) console.log(each.stream, each.type, each.payload.length > 0 ? each.json() : "");
  cursor = batch.cursor;
  if (batch.caughtUp) break; // without this, the loop waits for new events
}
if (cursor) await client.save("report", cursor);
cursor = await client.savepoint("report");
const stop = new AbortController();
await client.createGroup("billing", { category: "order" });
await client.consume("billing", async (delivery) => {
  if (delivery.event.type !== "Paid") return;
  await client.append([event("invoice-1", "Issued", delivery.event.json())], { done: delivery });
  stop.abort(); // without this, `consume` waits for new events
}, stop.signal);
const ticket = await client.prepareTransaction("counter", [event("total-1", "Counted", { orders: 1 })]);
await client.commit(ticket); // after you have stored the ticket in your checkpoint
// After a crash: commit your stored tickets, then abort the rest. Without the slash, "counter-2" would match too.
for await (const each of client.inDoubt("counter/")) await client.abort(each.ticket);
const token = await client.sessionToken();
for await (const each of client.withSession(token).read({ stream: "order-1" })) console.log(each.type);
const shop = new Client(["http://127.0.0.1:7101"], { region: "eu", fallbackRegions: { us: ["http://127.0.0.1:7201"] } });
console.log("answered by", (await shop.append([event("visit-1", "Seen", {})])).region);
for await (const batch of shop.follow({ category: "visit", withHealth: true })) {
  if (batch.cutOffFrom?.length || batch.problem) console.log("events may be late:", batch.cutOffFrom, batch.problem);
  if (batch.caughtUp) break;
}
shop.close();
const handled = (await client.readWithCursor({ category: "order" })).events; // the events in your read model
const givenUp = await client.giveUp({ cursor });
console.log("to undo:", handled.filter((each) => givenUp.lost.some((lost) => lost.includes(each.dot!))).length);
cursor = givenUp.cursor;
const conflicts = client.conflicts();
await conflicts.setPolicy("page", "resolver");
for await (const found of conflicts.list({ category: "page", openOnly: true })) { // `feed` also waits for new ones
  await conflicts.resolve(found.stream, found.events.last, found.token);
}

await client.homes().declare("username", "eu");
console.log("not confirmed by", await client.homes().awaitAll("username", 1000));
await client.delete("visit-1"); // `tombstone` also refuses later appends
await client.setRetention({ category: "sensor", maxEvents: 100, maxAgeMs: 86_400_000 });
await client.setRetention({ category: "basket", maxIdleMs: 30 * 86_400_000 });
await client.define({ category: "shelf", version: 1, fields: { books: "pn-counter" } });
await client.operate("shelf-1", [{ field: "books", do: "increment", by: 5 }]);
console.log((await client.aggregate("shelf-1")).value.books, "books");
for await (const shelf of client.query("shelf", [["books", "GREATER", 3]])) console.log(shelf.stream);
client.close();
import { readFileSync } from "node:fs";

const tls = { ca: readFileSync("ca.pem"), cert: readFileSync("app.pem"), key: readFileSync("app-key.pem") };
const secure = new Client(["https://localhost:7101"], { tls });
for await (const each of secure.read({ stream: "order-1" })) console.log(each.type);
secure.close();
import assert from "node:assert";
import { DevStore } from "anabranch";

const store = await DevStore.start(); // or in the hook `before` of your test runner
try {
  assert.deepEqual((await store.client().append([event("order-1", "Placed", {})])).revisions, { "order-1": 0 });
} finally {
  await store.close();
}
