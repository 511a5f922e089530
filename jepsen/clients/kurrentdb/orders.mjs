// An order service as it is written for KurrentDB. It knows nothing of Anabranch but its connection strings.
//
// Three instances add items to the same orders at once, each through its own region. A persistent subscription bills
// the items. Half-way, the service asks for a region to be killed; the instance there moves to another one.
import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import {
  KurrentDBClient, NO_STREAM, START, StreamNotFoundError, WrongExpectedVersionError,
  jsonEvent, persistentSubscriptionToStreamSettingsFromDefaults,
} from "@kurrent/kurrentdb-client";

const [home, near, doomed] = process.argv.slice(2);
const ORDERS = 5;
const ITEMS = 60; // of each instance

/** Returns the items of an order, and the revision that the next one must follow. */
async function load(client, order) {
  const items = [];
  let revision = NO_STREAM;
  try {
    for await (const { event } of client.readStream(order)) {
      items.push(event.data);
      revision = event.revision;
    }
  } catch (error) {
    if (!(error instanceof StreamNotFoundError)) throw error;
  }
  return { items, revision };
}

/** Adds an item once. Its line number is right only if no other item comes between the read and the append. */
async function addItem(instance, order, item) {
  for (const until = Date.now() + 90_000; ; ) {
    try {
      const { items, revision } = await load(instance.client, order);
      if (items.some((known) => known.item === item)) return;
      const added = jsonEvent({ type: "ItemAdded", data: { item, line: items.length } });
      return await instance.client.appendToStream(order, added, { streamState: revision });
    } catch (error) {
      if (Date.now() > until) throw error;
      if (error instanceof WrongExpectedVersionError) instance.conflicts += 1;
      else await instance.failOver();
    }
  }
}

const connect = (address) => KurrentDBClient.connectionString(address);
const instances = [home, near, doomed].map((address, nth) => ({
  name: `instance${nth}`,
  client: connect(address),
  conflicts: 0,
  moved: false,
  async failOver() {
    if (address === doomed && !this.moved) [this.client, this.moved] = [connect(near), true];
    await sleep(100);
  },
}));

async function serve(instance) {
  for (let nth = 0; nth < ITEMS; nth++) {
    if (instance === instances[2] && nth === ITEMS / 2) {
      console.log("kill");
      await once(process.stdin, "data");
    }
    await addItem(instance, `order-${nth % ORDERS}`, `${instance.name}/${nth}`);
  }
}

/** Bills items until all are billed. Two workers in two regions share them. */
async function bill() {
  const settings = persistentSubscriptionToStreamSettingsFromDefaults({ startFrom: START, resolveLinkTos: true });
  await connect(home).createPersistentSubscriptionToStream("$ce-order", "billing", settings);
  const billed = [];
  await Promise.race([home, near].map(async (address) => {
    const client = connect(address);
    while (!(await client.listAllPersistentSubscriptions()).some((one) => one.groupName === "billing")) await sleep(50);
    const subscription = client.subscribeToPersistentSubscriptionToStream("$ce-order", "billing");
    for await (const resolved of subscription) {
      billed.push(resolved.event.data.item);
      await subscription.ack(resolved);
      if (billed.length === 3 * ITEMS) return;
    }
  }));
  return billed;
}

const [billed] = await Promise.all([bill(), ...instances.map(serve)]);
assert.equal(new Set(billed).size, 3 * ITEMS, "each item is billed once");
for (let nth = 0; nth < ORDERS; nth++) {
  const { items } = await load(instances[0].client, `order-${nth}`);
  assert.deepEqual(items.map((one) => one.line), [...Array((3 * ITEMS) / ORDERS).keys()], "no line is given twice");
}
assert.ok(instances[2].moved, "the instance of the dead region has moved");
console.log(`${billed.length} items in ${ORDERS} orders, after ${instances.reduce((sum, one) => sum + one.conflicts, 0)} conflicts`);
process.exit(0);
