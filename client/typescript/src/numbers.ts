// JSON whose numbers a double may not hold. A double holds a number if it prints as the same value: 0.1, 1e3 and 50.00.
import { InexactNumber } from "./errors.js";

// Only a number with 16 digits, or with 3 in its exponent, can change. A match within a string costs only time.
// V8 skips through a text much faster with two patterns that have no counted repetition.
const MANY_DIGITS = new RegExp("[\\d.]".repeat(16));
const LONG_EXPONENT = /\d[eE][-+]?\d\d\d+(?![^\s,\]}])/;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** Returns true if `JSON.parse` would change a number of valid JSON. */
export function hasInexact(text: string): boolean {
  return (MANY_DIGITS.test(text) || LONG_EXPONENT.test(text)) && (text.match(STRING_OR_NUMBER) ?? []).some(isInexact);
}

/** Parses JSON. Each number becomes a string. */
export function parseExact(text: string): any {
  // Quotes would make some invalid texts valid.
  JSON.parse(text);
  return parseQuoting(text, (token) => !token.startsWith('"'));
}

/** Parses JSON. A number that a double would change becomes a string. */
export function parseMixed(text: string): unknown {
  const rounded = JSON.parse(text);
  return hasInexact(text) ? parseQuoting(text, isInexact) : rounded;
}

/** Parses the value of an aggregate. Only reading a number that a double would change throws, so a feed goes on. */
export function parseValue(text: string, stream: string): Record<string, unknown> {
  const value = JSON.parse(text);
  if (!hasInexact(text)) return value;
  const get = () => {
    throw new InexactNumber(`JavaScript would round a number in the aggregate ${stream}; read it from \`exact\``);
  };
  const guard = (rounded: any, mixed: any) => {
    for (const [key, each] of Object.entries(rounded)) {
      if (typeof each !== typeof mixed[key]) Object.defineProperty(rounded, key, { get });
      else if (typeof each === "object" && each !== null) guard(each, mixed[key]);
    }
  };
  guard(value, parseQuoting(text, isInexact));
  return value;
}

function parseQuoting(text: string, isQuoted: (token: string) => boolean): unknown {
  return JSON.parse(text.replace(STRING_OR_NUMBER, (token) => (isQuoted(token) ? `"${token}"` : token)));
}

function isInexact(token: string): boolean {
  if (token.startsWith('"')) return false;
  const printed = `${Number(token)}`;
  return printed !== token && digits(printed) !== digits(token);
}

/** Returns the significant digits of a number. */
function digits(number: string): string {
  return number.replace(/[eE].*|\D/g, "").replace(/^0+/, "").replace(/(?<!0)0+$/, "");
}
