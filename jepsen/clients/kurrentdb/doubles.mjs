// Reads with version 1.1.0 of the Node client, which passes positions through a double.
import assert from "node:assert/strict";
import { KurrentDBClient, START, jsonEvent, streamNameFilter } from "kurrentdb-1.1";

const EVENTS = 3_000;
const STREAM = "doubles-1";
const client = KurrentDBClient.connectionString(process.argv[2]);
await client.appendToStream(STREAM, Array.from({ length: EVENTS }, (_, nth) => jsonEvent({ type: "Counted", data: { nth } })));

const positions = [];
for await (const { event } of client.readAll({ fromPosition: START })) {
  if (event.streamId === STREAM) positions.push(event.position);
}
assert.equal(new Set(positions.map(({ commit }) => Number(commit))).size, EVENTS);

for (const nth of [300, 700, EVENTS - 2]) {
  const subscription = client.subscribeToAll({ fromPosition: positions[nth], filter: streamNameFilter({ prefixes: [STREAM] }) });
  const { value } = await subscription[Symbol.asyncIterator]().next();
  assert.equal(value.event.data.nth, nth + 1);
  await subscription.unsubscribe();
}
console.log(`${EVENTS} different positions`);
// The client's native part keeps its connection open.
process.exit(0);
