// Appends, is refused, and reads back with the installed package. Arguments: an endpoint and a new stream.
import assert from "node:assert/strict";
import { Client, Conflict, event } from "anabranch";

// A CommonJS bundle cannot await at the top level.
async function main() {
  const [endpoint, stream] = process.argv.slice(2);
  const client = new Client([endpoint]);
  await client.append([event(stream, "Placed", { total: 30 })], { expect: { [stream]: "no_stream" } });
  const pay = () => client.append([event(stream, "Paid", { amount: 30 })], { expect: { [stream]: 0 } });
  await pay();
  await assert.rejects(pay, Conflict);
  const read = [];
  for await (const each of client.read({ stream })) read.push([each.revision, each.type, each.json()]);
  assert.deepEqual(read, [[0, "Placed", { total: 30 }], [1, "Paid", { amount: 30 }]]);
  client.close();
}

main();
