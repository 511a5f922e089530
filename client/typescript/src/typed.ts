// Events as the members of a discriminated union.
import * as check from "./checks.js";
import { event, type Event, type NewEvent } from "./types.js";

/** Functions that turn the JSON of a payload into its data, by type of event. Zod's `schema.parse` is one. */
export type Parsers = Record<string, (json: any) => unknown>;
/** Union of the events that parsers give. */
export type Decoded<P extends Parsers> = { [T in keyof P & string]: { type: T; data: ReturnType<P[T]> } }[keyof P & string];

/** Types of events, with the data of each. */
export class EventTypes<P extends Parsers> {
  constructor(private readonly parsers: P) {
    check.functions("parsers", parsers);
  }

  /** Does as the function `event`, but throws unless the parser accepts the JSON of `data`. */
  event<T extends keyof P & string>(
    stream: string, type: T, data: ReturnType<P[T]>, more?: Parameters<typeof event>[3],
  ): NewEvent {
    if (!Object.hasOwn(this.parsers, type)) throw new TypeError(`type must be one of ${Object.keys(this.parsers).join(", ")}`);
    const made = event(stream, type, data, more);
    this.parsers[type](parse(made.payload!));
    return made;
  }

  /**
   * Returns the type and the data of an event, or undefined for any other type, such as the marker of a deletion.
   * Throws `Withheld` for a placeholder, and `TypeError` if the payload does not fit or is forgotten.
   */
  decode(read: Event): Decoded<P> | undefined {
    if (read.withheld) read.json();
    if (!Object.hasOwn(this.parsers, read.type)) return undefined;
    const place = `${read.type} at revision ${read.revision} of ${read.stream}`;
    if (read.isForgotten) throw new TypeError(`${place}: its payload is forgotten; check \`isForgotten\` first`);
    try {
      return { type: read.type, data: this.parsers[read.type](parse(read.payload)) } as Decoded<P>;
    } catch (cause) {
      throw new TypeError(`${place}: ${cause}`, { cause });
    }
  }
}

/** Parses JSON. A number that a double would round becomes a string. */
function parse(payload: Uint8Array): unknown {
  const digits = (number: string) => number.replace(/[eE].*|\D/g, "").replace(/^0+/, "").replace(/(?<!0)0+$/, "");
  const exact = (part: string) => (part.startsWith('"') || digits(part) === digits(`${Number(part)}`) ? part : `"${part}"`);
  return JSON.parse(Buffer.from(payload).toString().replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g, exact) || "{}");
}
