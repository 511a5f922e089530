// Does what values.py does, with the TypeScript client.
import assert from "node:assert/strict";
import { Client } from "../../../client/typescript/dist/index.js";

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
  assert.equal(each.value.sum, -2469135780246912);
}
await client.save("tills", (await first(client.follow({ category: "till" }), (batch) => batch.caughtUp)).cursor);
client.close();
