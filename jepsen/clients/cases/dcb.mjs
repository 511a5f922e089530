// Does what dcb.py does, with the TypeScript client.
import assert from "node:assert/strict";
import { Client, ConditionFailed, event } from "../../../client/typescript/dist/index.js";

const PATIENT = { timeoutMs: 60_000, attemptTimeoutMs: 30_000, regionPatienceMs: 60_000 };
const fallbackRegions = { eu: [process.argv[2]], us: [process.argv[3]] };
const away = new Client([process.argv[4]], { region: "away", fallbackRegions, ...PATIENT });
const [eu, us] = [away.inRegion("eu"), away.inRegion("us")];
const tagged = (tag, category = "lesson") => ({ items: [{ tags: [tag] }], category });
const types = (events) => events.map((each) => each.type).join("");
const query = tagged("x");

async function read(options) {
  const events = [];
  for await (const each of us.read(options)) events.push(each);
  return events;
}

const nothing = await eu.readWithCursor({ query });
assert(nothing.events.length === 0 && nothing.cursor.length > 0);
await eu.append([
  event("lesson-1", "A", {}, { tags: ["y", "x"], metadata: { "$tag:z": "no tag" } }),
  { stream: "lesson-2", type: "B", tags: ["y"] },
  { stream: "lesson-2", type: "C", tags: ["x"] }, { stream: "room-1", type: "D", tags: ["x", "größe"] },
]);
const items = [{ tags: ["x", "y"] }, { types: ["B", "D"], tags: ["x"] }];
assert.deepEqual((await read({ query: { items } })).map((each) => each.tags), [["x", "y"], ["größe", "x"]]);
assert.equal(types(await read({ query: { items, stream: "room-1" } })), "D");
assert.equal(types(await read({ query, backwards: true })), "CA");
assert.equal(types(await read({ query, types: ["C"] })), "C");
const first = await eu.readWithCursor({ query, limit: 1 });
const rest = await us.readWithCursor({ query, cursor: first.cursor });
assert.deepEqual([types(first.events), types(rest.events)], ["A", "C"]);

const events = [{ stream: "lesson-3", type: "E", tags: ["x"] }];
const append = (query, after) => eu.append(events, { condition: { query, after } });
for (const after of [undefined, nothing.cursor]) await assert.rejects(append(query, after), ConditionFailed);
await assert.rejects(append(query, first.cursor), ({ refusal }) => refusal.conditionFailed.type === "C");
await assert.rejects(append(tagged("y"), rest.cursor), /Invalid.*condition.after/);
const last = await eu.readWithCursor({ query, backwards: true, limit: 1 });
assert.equal(types(last.events), "C");
const joined = Buffer.concat([last.cursor, (await eu.readWithCursor({ query: tagged("y") })).cursor]);
const both = { items: [{ tags: ["x"] }, { tags: ["y"] }], category: "lesson" };
await eu.append([{ stream: "note-1", type: "N" }], { condition: { query: both, after: joined } });
await assert.rejects(eu.update(query, () => events, { strict: true }), /Invalid.*home/);
// A regional condition stays in its region.
await assert.rejects(away.append(events, { condition: { query, after: rest.cursor }, timeoutMs: 300 }), /Unavailable|Unknown/);
await eu.append([{ stream: "lesson-3", type: "F", tags: ["y"] }]);
await append(query, rest.cursor);
for await (const batch of us.follow({ query, cursor: rest.cursor })) {
  if (batch.events.length === 0) continue;
  assert.equal(types(batch.events), "E");
  break;
}

for (const slip of [
  async () => event("lesson-1", "A", {}, { tags: "x" }),
  () => read({ query: undefined }),
  () => read({ query, category: "room" }),
  () => read({ query: { items: [{ tags: undefined }] } }),
  () => append({ items: [{ tag: ["x"] }] }),
  () => append(tagged(undefined)),
  () => append(tagged("x", null)),
  () => append(query, 7),
  () => eu.append(events, { condition: query }),
  () => eu.update("lesson-1", () => events, { strict: true }),
]) {
  await assert.rejects(slip, TypeError);
}

const course = tagged("x", "pupil");
await eu.homes().declare("pupil", "us");
assert.deepEqual(await eu.homes().awaitAll("pupil", 60_000), []);
const moved = await away.append([{ stream: "pupil-0", type: "A" }], { condition: { query: course, strict: true } });
assert.equal(moved.region, "eu");

// Six pupils want two seats. All decide before the first one appends.
const clients = [eu, us, eu, us, eu, us].map((client) => client.withSession());
let reads = 0;
let open;
const allHaveRead = new Promise((resolve) => (open = resolve));
const enrol = (client, pupil) => client.update(course, async (history) => {
  if (++reads === clients.length) open();
  await allHaveRead;
  return history.length < 2 ? [{ stream: `pupil-${pupil}`, type: "Enrolled", tags: ["x"] }] : [];
}, { strict: true });
assert.equal((await Promise.all(clients.map(enrol))).filter(Boolean).length, 2);
away.close();
