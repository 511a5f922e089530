// Checks of arguments. JavaScript has no compiler to catch a slip, and protobuf drops or converts what does not fit.
import { randomUUID } from "node:crypto";
import { inspect, types } from "node:util";
import type {
  AppendOptions, ClientOptions, Condition, ConsumeOptions, CursorReadOptions, Dot, Event, EventQuery, FollowOptions,
  GiveUpOptions, GroupOptions, QueryItem, ReadOptions, Selection, Tls,
} from "./types.js";

/** Check that throws a `TypeError` if the value does not fit. `name` says where the value stands. */
type Check = (name: string, value: unknown) => void;
type Fields<T> = Record<keyof T, Check>;

function is(wanted: string, fits: (value: unknown) => boolean): Check {
  return (name, value) => {
    if (fits(value)) return;
    // Options may hold passwords and keys, so the contents of objects are not shown.
    const shown = typeof value === "object" && value ? value.constructor?.name : inspect(value, { maxStringLength: 24 });
    throw new TypeError(`${name} must be ${wanted}, not ${shown}`);
  };
}

const oneOf = (...words: unknown[]): Check => is(`one of ${words.join(", ")}`, (value) => words.includes(value));
const anything: Check = () => {};
export const object = is("a plain object", (value) => Object.prototype.toString.call(value) === "[object Object]");
const array = is("an array", Array.isArray);
const flag = is("true or false", (value) => typeof value === "boolean");
export const count = is("a whole number from 0", (value) => Number.isSafeInteger(value) && Number(value) >= 0);
export const time = is("a number of milliseconds", (value) => typeof value === "number" && value >= 0);
export const delay = is("from 0 to 7 days, in milliseconds", (ms) => typeof ms === "number" && ms >= 0 && ms <= 7 * 86_400_000);
export const text = is("a string", (value) => typeof value === "string");
export const bytes = is("a Uint8Array", types.isUint8Array);
export const callable = is("a function", (value) => typeof value === "function");
export const signal = is("an AbortSignal", (value) => "aborted" in Object(value));
export const comparison = oneOf("EQUAL", "NOT_EQUAL", "LESS", "LESS_OR_EQUAL", "GREATER", "GREATER_OR_EQUAL");

function each(container: Check, item: Check): Check {
  return (name, value) => {
    container(name, value);
    for (const [key, one] of Object.entries(value as object)) item(`${name}[${key}]`, one);
  };
}

/** Returns a check for an object with only these keys. Those that are not `required` may be undefined or null. */
function shape<T>(fields: Fields<T>, required: (keyof T & string)[] = []): Check {
  return (name, value) => {
    object(name, value);
    for (const [key, one] of Object.entries(value as object)) {
      if (!Object.hasOwn(fields, key)) {
        throw new TypeError(`${name} has the unknown key "${key}"; known are ${Object.keys(fields).join(", ")}`);
      }
      if (one != null) fields[key as keyof T](`${name}.${key}`, one);
    }
    for (const key of required) fields[key](`${name}.${key}`, (value as T)[key]);
  };
}

/** Adds to `check` that a name without a value does not select all streams. */
function selecting(check: Check): Check {
  return (name, value) => {
    check(name, value);
    const options = value as Selection;
    const key = (["stream", "category", "query"] as const).find((key) => key in options);
    if (key && !options.stream && !options.category && !options.query) {
      throw new TypeError(`${name}.${key} is ${inspect(options[key])}; leave the key out to select all streams`);
    }
  };
}

/** Adds to `check` that the value names either a stream or a category. */
function scoped(check: Check): Check {
  return (name, value) => {
    check(name, value);
    const { stream, category } = value as Selection;
    if ((stream == null) === (category == null)) throw new TypeError(`${name} must name either a stream or a category`);
  };
}

const delivery = is("the delivery that a handler got", (value) => types.isUint8Array(Object(value).receipt));
const metadata = each(object, text);
export const texts = each(array, text);
const item: Check = (name, value) => {
  shape<QueryItem>({ types: texts, tags: texts })(name, value);
  // A list that is missing by mistake would match other events too.
  each(object, texts)(name, value);
};
const query = selecting((name, value) => {
  shape<EventQuery>({ items: each(array, item), stream: text, category: text }, ["items"])(name, value);
  const { stream, category } = value as EventQuery;
  if (stream != null && category != null) throw new TypeError(`${name} must name a stream or a category, not both`);
});
const selection: Fields<Selection> = {
  stream: text, category: text, query, types: texts, order: oneOf("regional", "global"), upcast: flag,
  withConflicts: flag, payloadsRequired: flag,
};

export const clientOptions = shape<ClientOptions>({
  tls: shape<Tls>({ ca: anything, cert: anything, key: anything }),
  login: anything, timeoutMs: time, attemptTimeoutMs: time,
  region: text, fallbackRegions: each(object, each(array, text)), regionPatienceMs: time,
});
export const appendOptions = shape<AppendOptions>({
  expect: object, done: delivery, regions: count, regionsWithinMs: time, firstSentMsAgo: time, timeoutMs: time,
  expectElsewhere: flag, retryElsewhere: flag, ownRightsOnly: flag, failFast: flag,
  condition: shape<Condition>({ query, after: bytes, strict: flag }, ["query"]),
});
export const prepareOptions = shape({ regions: count });
export const giveUpOptions = shape<GiveUpOptions>({ cursor: bytes, missing: flag });
export const retryOptions = shape({ retryElsewhere: flag });
export const readOptions = selecting(
  shape<ReadOptions>({ ...selection, fromRevision: count, backwards: flag, limit: count }),
);
export const cursorReadOptions = selecting(
  shape<CursorReadOptions>({ ...selection, fromRevision: count, backwards: flag, cursor: bytes, limit: count }),
);
const start = { cursor: bytes, fromEnd: flag };
export const followOptions = selecting(shape<FollowOptions>({ ...selection, ...start, withHealth: flag, withoutLosers: flag, withTruncations: flag }));
export const groupOptions = selecting(
  shape<GroupOptions>({
    category: text, regional: flag, timeoutMs: time, attempts: count, home: text, types: texts, ...start, countLosers: flag,
  }),
);
const atOnce = is("a whole number from 1 to 500", (n) => Number.isInteger(n) && Number(n) >= 1 && Number(n) <= 500);
export const consumeOptions = shape<ConsumeOptions>({ upcast: flag, atOnce });
const top = is("a whole number from 0 to 1000", (n) => Number.isInteger(n) && Number(n) >= 0 && Number(n) <= 1000);
const parts = { select: texts, top };
export const aggregateParts = shape(parts);
export const aggregateOptions = shape({ ...parts, final: flag });
export const changesOptions = shape({ cursor: bytes, limit: count, waitMs: count });
export const defineOptions = shape({ force: flag });
const conflicts = { stream: text, category: text, order: selection.order, openOnly: flag };
export const conflictOptions = selecting(shape(conflicts));
export const feedOptions = selecting(shape({ ...conflicts, cursor: bytes }));
export const dot = shape<Dot>(
  { region: text, incarnation: text, shard: count, seq: count }, ["region", "incarnation", "shard", "seq"],
);
export const retentionRule = scoped(
  shape({ stream: text, category: text, maxEvents: count, maxAgeMs: count, maxIdleMs: count }),
);
export const residencyOptions = shape({ keepExisting: flag });
export const cancelOptions = shape({ ifWaiting: flag });
export const fireOptions = shape({ stream: text });
export const devStoreOptions = shape({ regions: oneOf(1, 3), binary: text, port: count, masterKey: flag, login: flag });
export const functions = each(object, callable);
export const eventTypesOptions = shape({ formerly: each(object, texts) });
export const cacheOptions = shape({ capacity: count });
export const projectionOptions = selecting(shape(
  {
    connect: callable, reset: callable, apply: callable, category: text, types: texts, order: selection.order, upcast: flag,
    countLosers: flag, withTruncations: flag,
  },
  ["connect", "reset", "apply"],
));
export const aggregateProjectionOptions = shape(
  { connect: callable, reset: callable, apply: callable, category: text }, ["connect", "reset", "apply", "category"],
);
const domain = is("a host name", (value) => typeof value === "string" && /^[A-Za-z0-9.-]+$/.test(value));
const maxAgeMs = is("a number of milliseconds from 1", (value) => Number.isFinite(value) && Number(value) >= 1);
export const cookieOptions = shape({ maxAgeMs, domain });
export const handOver = scoped(shape({ stream: text, category: text, to: text, epoch: count }, ["to"]));

// An event that was read may be appended again, or lend its id and metadata to a new one.
const event: Fields<Event> = {
  stream: text, type: text, payload: bytes, metadata, id: text, tags: texts,
  region: text, unixMs: count, revision: count, position: count, json: callable, dot, outcome: text,
  isForgotten: flag, withheld: object,
};
export const jsonOptions = shape({ exact: flag });
export const eventOptions = shape({ ...event, subject: text });
export const events = each(array, shape<Event>(event, ["stream", "type"]));

const losses = [types.isPromise, types.isMap, types.isSet, types.isAnyArrayBuffer, types.isDataView, types.isGeneratorObject];
const jsonValue = is("a JSON value", (value) =>
  typeof value === "number" ? Number.isFinite(value) : typeof value !== "object" || !losses.some((fits) => fits(value)));

/** Returns the JSON text, with a `bigint` as a number. Refuses the values that `JSON.stringify` would turn into `{}` or `null`. */
export function json(name: string, whole: unknown): string {
  // `JSON.stringify` can write such a number only as a string, whose quotes are then removed.
  let mark = "";
  const written = JSON.stringify(whole, function (this: Record<string, unknown>, key: string, value: unknown) {
    if (typeof value === "string" || Number.isFinite(value) || Array.isArray(value)) return value;
    if (typeof value === "bigint") return `${(mark ||= randomUUID())}${value}`;
    const place = key ? `"${key}" in ${name}` : name;
    // `value` is the result of `toJSON`.
    if (value === null && types.isDate(this[key])) throw new TypeError(`${place} is an invalid Date; pass a valid one, or null`);
    jsonValue(place, value);
    return value;
  });
  return mark ? written.replace(new RegExp(`"${mark}([^"]*)"`, "g"), "$1") : written;
}
