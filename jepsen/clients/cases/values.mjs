// Does what values.py does, with the TypeScript client.
import assert from "node:assert/strict";
import { Client, event, InexactNumber } from "../../../client/typescript/dist/index.js";

const client = new Client([process.argv[2]]);
const fields = { sum: "pn-counter", note: "lww-register" };
await client.define({ category: "till", version: 1, fields, on: { Paid: ["sum += $.n", "note = $.note"] } });
const paid = { stream: "till-1", type: "Paid", payload: Buffer.from('{"n":-1234567890123456.01,"note":"\\"1.5"}') };
await client.append([{ ...paid, stream: "wage-1" }, paid, paid]);

async function first(all, fits = () => true) {
  for await (const each of all) if (fits(each)) return each;
}

for (const each of [await client.aggregate("till-1"), await first(client.watch("till-1")), await first(client.query("till"))]) {
  assert.deepEqual(each.exact, { sum: "-2469135780246912.02", note: '"1.5' });
  assert.equal(each.value.note, '"1.5');
  assert.throws(() => each.value.sum, (error) => error instanceof InexactNumber && error.message.includes("`exact`"));
}

async function stored(stream, json) {
  await client.append([{ stream, type: "Placed", payload: Buffer.from(json) }]);
  return first(client.read({ stream }));
}

const held = '[0.1,4.99,1e3,50.00,-0,0.30000000000000004,5e-324,1.50000000000000000000,1e21,"1234567890123456789 \\" 1e400"]';
assert.deepEqual((await stored("sale-held", held)).json(), JSON.parse(held));
for (const [nth, number] of ["1234567890123456789", "1.234567890123456789", "9007199254740993", "1e400", "-1E-400"].entries()) {
  const sale = await stored(`sale-${nth}`, `{"n":[${number},4.99]}`);
  assert.throws(sale.json, (error) => error instanceof InexactNumber && error.message.includes("json({ exact: true })"));
  assert.deepEqual(sale.json({ exact: true }), { n: [number, "4.99"] });
}

const id = 1234567890123456789n;
assert.equal(`${event("sale-1", "Placed", [id, -id, "7"]).payload}`, `[${id},-${id},"7"]`);
await client.define({ category: "slip", version: 1, fields: { id: "lww-register", parts: "lww-register" } });
await client.operate("slip-1", [{ field: "id", do: "set", value: id }, { field: "parts", do: "set", value: [{ id }, 4.99, null] }]);
const { aggregates } = await client.changes("slip", { waitMs: 30_000 });
for (const { value, exact } of [await first(client.query("slip", [["id", "EQUAL", id]])), aggregates[0]]) {
  assert.deepEqual([exact.id, value.parts.slice(1)], [`${id}`, [4.99, null]]);
  for (const read of [() => value.id, () => value.parts[0].id, () => JSON.stringify(value)]) assert.throws(read, InexactNumber);
}

// A handler that fails on such a number gets the event again.
const stop = new AbortController();
const handled = [];
await stored("debt-1", `${id}`);
await client.createGroup("debts", { category: "debt" });
await client.consume("debts", ({ event, attempt }) => {
  handled.push([attempt, event.json({ exact: attempt > 1 })]);
  stop.abort();
}, stop.signal);
assert.deepEqual(handled, [[2, `${id}`]]);

const purse = { fields: { balance: "ordered from 0", sum: "pn-counter" }, on: { Paid: ["balance += $.n", "sum += $.m"] } };
await client.define({ category: "purse", version: 1, ...purse, bad_events: "skip" });
for (const [stream, data] of Object.entries({ "purse-1": { n: "50.00", m: 1 }, "purse-2": { n: 1 }, "purse-3": {} })) {
  await client.append([event(stream, "Paid", data), event(stream, "Paid", { n: 1, m: 1 })]);
  assert.equal((await client.aggregate(stream)).badEvents, 1, stream);
}

await client.save("tills", (await first(client.follow({ category: "till" }), (batch) => batch.caughtUp)).cursor);
client.close();
