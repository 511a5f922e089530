// Decodes `RecordedEvent` of events.proto. The general decoder would take most of the time of a read.
import * as check from "./checks.js";
import { InexactNumber, Withheld } from "./errors.js";
import { hasInexact, parseExact } from "./numbers.js";
import type { Dot, Event, Standing } from "./types.js";
import { Reader } from "./wire.js";

/** A tag is a key of the metadata with this prefix. Its value is empty. */
export const TAG_PREFIX = "$tag:";
/** Names of the numbers of `ConflictStanding`. */
const STANDINGS: (Standing | undefined)[] = [undefined, "kept", "won", "lost", "open"];
const EMPTY = Buffer.alloc(0);

/** Texts of the event before. Neighbours often have the same, and comparing costs less than decoding. */
const recent = { stream: "", type: "", region: "", incarnation: "", keys: [] as string[], values: [] as string[] };

export function toEvent(bytes: Buffer): Event {
  const reader = new Reader(bytes);
  const dot: Dot = { region: "", incarnation: "", shard: 0, seq: 0 };
  const metadata: Record<string, string> = {};
  const tags: string[] = [];
  let stream = "", type = "", id = "", payload: Buffer = EMPTY;
  let unixMs = 0, revision = 0, position = 0, pairs = 0;
  let globalPosition: number | undefined;
  let standing: number | undefined;
  while (reader.isBefore(bytes.length)) {
    switch (reader.field()) {
      case 1: readDot(reader, dot); break;
      case 2: id = reader.uuid(); break;
      case 3: stream = recent.stream = reader.text(recent.stream); break;
      case 4: type = recent.type = reader.text(recent.type); break;
      case 5: readPair(reader, pairs++, metadata, tags); break;
      case 6: payload = reader.bytes(); break;
      case 8: unixMs = reader.number(); break;
      case 9: revision = reader.number(); break;
      case 10: position = reader.number(); break;
      case 11: globalPosition = reader.number(); break;
      case 12: standing = readStanding(reader); break;
      default: reader.skip();
    }
  }
  position = globalPosition ?? position;
  if (tags.length > 1) tags.sort();
  const json = parser(payload, stream, revision);
  const event: Event = { stream, type, payload, metadata, id, region: dot.region, unixMs, revision, position, dot, json, tags };
  if (standing !== undefined) event.outcome = STANDINGS[standing];
  if ("$forgotten" in metadata) event.isForgotten = true;
  if (type === "$withheld" && type in metadata) markWithheld(event);
  return event;
}

function parser(payload: Buffer, stream: string, revision: number): Event["json"] {
  return (options) => {
    const text = payload.toString();
    if (options != null) check.jsonOptions("options", options);
    if (options?.exact) return parseExact(text);
    const data = JSON.parse(text);
    if (!hasInexact(text)) return data;
    const remedy = "read it with `json({ exact: true })`, or copy the event's `payload`";
    throw new InexactNumber(`JavaScript would round a number at revision ${revision} of ${stream}; ${remedy}`);
  };
}

function readDot(reader: Reader, dot: Dot): void {
  for (const end = reader.end(); reader.isBefore(end); ) {
    switch (reader.field()) {
      case 1: readOrigin(reader, dot); break;
      case 2: dot.seq = reader.number(); break;
      default: reader.skip();
    }
  }
}

function readOrigin(reader: Reader, dot: Dot): void {
  for (const end = reader.end(); reader.isBefore(end); ) {
    switch (reader.field()) {
      case 1: dot.region = recent.region = reader.text(recent.region); break;
      case 2: dot.incarnation = recent.incarnation = reader.hex(recent.incarnation); break;
      case 3: dot.shard = reader.number(); break;
      default: reader.skip();
    }
  }
}

function readPair(reader: Reader, nth: number, metadata: Record<string, string>, tags: string[]): void {
  let key = "", value = "";
  for (const end = reader.end(); reader.isBefore(end); ) {
    switch (reader.field()) {
      case 1: key = recent.keys[nth] = reader.text(recent.keys[nth]); break;
      case 2: value = recent.values[nth] = reader.text(recent.values[nth]); break;
      default: reader.skip();
    }
  }
  // An assignment would drop this key.
  if (key === "__proto__") Object.defineProperty(metadata, key, { value, enumerable: true, writable: true, configurable: true });
  else metadata[key] = value;
  if (!value && key.startsWith(TAG_PREFIX)) tags.push(key.slice(TAG_PREFIX.length));
}

function readStanding(reader: Reader): number {
  let standing = 0;
  for (const end = reader.end(); reader.isBefore(end); ) {
    if (reader.field() === 2) standing = reader.number();
    else reader.skip();
  }
  return standing;
}

function markWithheld(event: Event): void {
  const { stream, metadata: { $withheld: holders } } = event;
  event.withheld = { type: (event.json() as { type: string }).type, regions: holders.split(",") };
  event.json = () => {
    const problem = `this region does not hold the payloads of ${stream}`;
    const withheld = { stream, holders: holders.split(",") };
    const invalid = { field: "residency", problem, limit: 0, actual: 0, withheld };
    throw new Withheld(`${problem}; ask one of their holders: ${holders}`, { reason: "invalid", invalid });
  };
}
