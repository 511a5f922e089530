// Events as the members of a discriminated union.
import * as check from "./checks.js";
import { hasInexact, parseMixed } from "./numbers.js";
import { event, type Event, type NewEvent } from "./types.js";

/** Functions that turn the JSON of a payload into its data, by type of event. Zod's `schema.parse` is one. */
export type Parsers = Record<string, (json: any) => unknown>;
/** Union of the events that parsers give. */
export type Decoded<P extends Parsers> = { [T in keyof P & string]: { type: T; data: ReturnType<P[T]> } }[keyof P & string];

/** Types of events, with the data of each. */
export class EventTypes<P extends Parsers> {
  /** Present type for each former name. */
  private readonly renamed = new Map<string, string>();

  /** `formerly` has the former names of each type. `decode` returns their events with the present type. */
  constructor(private readonly parsers: P, options?: { formerly?: { [T in keyof P]?: readonly string[] } }) {
    check.functions("parsers", parsers);
    if (options != null) check.eventTypesOptions("options", options);
    for (const [type, names] of Object.entries(options?.formerly ?? {})) {
      this.checkType(`the key "${type}" of options.formerly`, type);
      for (const name of names ?? []) {
        const other = Object.hasOwn(parsers, name) ? name : this.renamed.get(name) ?? type;
        if (other !== type) throw new TypeError(`${other} and ${type} both read the type ${name}; remove it from one of them`);
        this.renamed.set(name, type);
      }
    }
  }

  /** Does as the function `event`, but throws unless the parser turns the JSON of `data` into the same values. */
  event<T extends keyof P & string>(
    stream: string, type: T, data: ReturnType<P[T]>, more?: Parameters<typeof event>[3],
  ): NewEvent {
    this.checkType("type", type);
    const made = event(stream, type, data, more);
    const place = difference("data", data, this.parsers[type](parseMixed(textOf(made.payload!))));
    if (place) {
      const remedy = "Correct the value or the parser. To write without this check, use the function `event`";
      throw new TypeError(`${type}: ${place} would be read as another value. ${remedy}`);
    }
    return made;
  }

  /**
   * Returns the type and the data of an event, or undefined for any other type, such as the marker of a deletion.
   * Throws `Withheld` for a placeholder, and `TypeError` if the payload does not fit or is forgotten.
   */
  decode(read: Event): Decoded<P> | undefined {
    if (read.withheld) read.json();
    const type = this.renamed.get(read.type) ?? read.type;
    if (!Object.hasOwn(this.parsers, type)) return undefined;
    const place = `${read.type} at revision ${read.revision} of ${read.stream}`;
    if (read.isForgotten) throw new TypeError(`${place}: its payload is forgotten; check \`isForgotten\` first`);
    const text = textOf(read.payload);
    try {
      return { type, data: this.parsers[type](parseMixed(text)) } as Decoded<P>;
    } catch (cause) {
      const remedy = "\nA number that JavaScript would round reaches the parser as a string; let the parser take one";
      throw new TypeError(`${place}: ${cause}${hasInexact(text) ? remedy : ""}`, { cause });
    }
  }

  private checkType(name: string, type: string): void {
    if (!Object.hasOwn(this.parsers, type)) throw new TypeError(`${name} must be one of ${Object.keys(this.parsers).join(", ")}`);
  }
}

/** Returns the first place where a parser has changed a value. It may add defaults, and leave out keys that it does not know. */
function difference(place: string, written: any, read: any): string | undefined {
  if (written === read) return undefined;
  if (typeof read?.toJSON === "function") return JSON.stringify(written) === JSON.stringify(read) ? undefined : place;
  const kind = (value: unknown) => Object.prototype.toString.call(value);
  if (typeof read !== "object" || kind(written) !== kind(read)) return place;
  if (Array.isArray(read) && written.length !== read.length) return place;
  const keys = Object.keys(read).filter((key) => Array.isArray(read) || written[key] !== undefined);
  return keys.map((key) => difference(`${place}.${key}`, written[key], read[key])).find(Boolean);
}

function textOf(payload: Uint8Array): string {
  return Buffer.from(payload).toString() || "{}";
}
