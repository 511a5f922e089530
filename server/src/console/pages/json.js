// JSON of users. JSON.parse rounds numbers, so these functions work on the text.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{},:]|[^\s"[\]{},:]+/g;
const opens = (token) => token === "[" || token === "{";
const closes = (token) => token === "]" || token === "}";

// Returns JSON with one value in each line. Any other text is returned unchanged.
export function indented(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  return text.match(TOKEN).map((token, at, all) => {
    const before = all[at - 1];
    if (opens(before)) depth += 1;
    if (closes(token)) depth -= 1;
    if (before === "," || opens(before) !== closes(token)) return `\n${"  ".repeat(depth)}${token}`;
    return before === ":" ? ` ${token}` : token;
  }).join("");
}

// Reads JSON. Each number becomes a text with all its digits, and commas between the thousands.
export function withNumbersAsText(text) {
  const grouped = (number) => number.replace(/\d+/, (whole) => BigInt(whole).toLocaleString("en"));
  return JSON.parse(text.replace(TOKEN, (token) => (/^[-\d]/.test(token) ? `"${grouped(token)}"` : token)));
}
