// Checks that typed events are read as they were written, or are refused. Needs no node.
import assert from "node:assert/strict";
import { test } from "node:test";
import { event, EventTypes } from "anabranch";
import { z } from "zod";

const stored = (type, payload) => ({ stream: "show-1", revision: 0, type, payload: Buffer.from(payload) });
const holding = (schema) => new EventTypes({ Sold: z.object({ x: schema }).parse });

class Money {
  #digits;
  constructor(digits) {
    this.#digits = digits;
  }
  toJSON() {
    return this.#digits;
  }
}

test("an invalid Date is refused", () => {
  assert.throws(() => holding(z.coerce.date()).event("show-1", "Sold", { x: new Date(NaN) }), /"x" in data is an invalid Date/);
  assert.throws(() => event("show-1", "Sold", new Date(NaN)), /data is an invalid Date/);
});

test("a value that would not come back is refused", () => {
  for (const [schema, x, place] of [
    [z.number().transform((euros) => 100 * euros), 7, "data.x"],
    [z.object({ seat_count: z.number().default(1) }).transform((each) => ({ seats: each.seat_count })), { seats: 7 }, "data.x.seats"],
    [z.array(z.string().trim()), ["a", " b"], "data.x.1"],
    [z.array(z.number()).transform((all) => all.slice(0, 1)), [1, 2], "data.x"],
    [z.coerce.date(), null, "data.x"],
    [z.any(), new Date(0), "data.x"],
    [z.any(), /lost/, "data.x"],
    [z.any(), Buffer.from("a"), "data.x"],
    [z.any(), [undefined], "data.x.0"],
    [z.string().transform((digits) => new Money(`${digits}0`)), new Money("1"), "data.x"],
  ]) {
    const message = new RegExp(`^Sold: ${place} would be read as another value`);
    assert.throws(() => holding(schema).event("show-1", "Sold", { x }), { name: "TypeError", message });
  }
});

test("harmless differences are not refused", () => {
  for (const [schema, x] of [
    [z.coerce.date(), new Date(0)],
    [z.coerce.date(), new Date(0).toISOString()],
    [z.string().transform((digits) => new Money(digits)), new Money("1.10")],
    [z.number().default(1), undefined],
    [z.number(), -0],
    [z.object({ a: z.null() }), { a: null, undeclared: 1 }],
  ]) holding(schema).event("show-1", "Sold", { x });
});

test("a long number keeps its digits, or the error says how", () => {
  const made = holding(z.coerce.bigint()).event("show-1", "Sold", { x: 1234567890123456789n });
  assert.equal(`${made.payload}`, '{"x":1234567890123456789}');
  for (const x of ["1234567890123456789", "1.234567890123456789", "1e400", "-1E-400"]) {
    const sold = stored("Sold", `{"x":${x}}`);
    assert.equal(holding(z.string()).decode(sold)?.data.x, x);
    assert.throws(() => holding(z.number()).decode(sold), /reaches the parser as a string/);
  }
});

test("a type has former names", () => {
  const parsers = { Billed: z.object({ x: z.number() }).parse, Paid: z.object({}).parse };
  const types = new EventTypes(parsers, { formerly: { Billed: ["Charged"] } });
  for (const type of ["Billed", "Charged"]) assert.deepEqual(types.decode(stored(type, '{"x":1}')), { type: "Billed", data: { x: 1 } });
  assert.throws(() => types.decode(stored("Charged", "{}")), /Charged at revision 0/);
  assert.throws(() => types.event("show-1", "Charged", { x: 1 }), /one of Billed, Paid/);
  for (const [formerly, words] of [
    [{ Charged: ["Billed"] }, /one of Billed, Paid/],
    [{ Billed: "Charged" }, /an array/],
    [{ Billed: ["Paid"] }, /both read the type Paid/],
    [{ Billed: ["Old"], Paid: ["Old"] }, /both read the type Old/],
  ]) assert.throws(() => new EventTypes(parsers, { formerly }), words);
});
