// Logs in with a password, with both versions of the Node client and each way to name the nodes.
import assert from "node:assert/strict";
import * as newer from "@kurrent/kurrentdb-client";
import * as older from "kurrentdb-1.1";

const [several, leader] = process.argv.slice(2);
const singles = several.match(/localhost:\d+/g).map((node) => several.replace(/@[^?]*/, `@${node}`));
const discovering = singles.map((address) => address.replace("kurrentdb://", "kurrentdb+discover://"));
let count = 0;
for (const { KurrentDBClient, jsonEvent } of [newer, older]) {
  for (const address of [several, singles[Number(leader) - 1], ...discovering]) {
    const client = KurrentDBClient.connectionString(address);
    const stream = `login-${count++}`;
    await client.appendToStream(stream, jsonEvent({ type: "LoggedIn", data: {} }));
    const types = [];
    for await (const { event } of client.readStream(stream)) types.push(event.type);
    assert.deepEqual(types, ["LoggedIn"], stream);
  }
}
console.log(`${count} connections`);
// The client's native part keeps its connection open.
process.exit(0);
