// Words, numbers and colours that all pages share.

import { h } from "./dom.js";

const numbers = new Intl.NumberFormat("en");
const time = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const date = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });
// The style sheet has as many colours.
const COLOURS = 8;

let names = [];

export const number = (value) => numbers.format(value);
export const count = (value, one, many = `${one}s`) => `${number(value)} ${value === 1 ? one : many}`;

// Returns a time of day, with the day if that is not today.
export function clock(ms) {
  const at = new Date(ms);
  const isToday = at.toDateString() === new Date().toDateString();
  const year = at.getFullYear() === new Date().getFullYear() ? "" : ` ${at.getFullYear()}`;
  return isToday ? time.format(at) : `${date.format(at)}${year}, ${time.format(at)}`;
}

// Returns a length of time in at most two units, or in as many as given.
export function span(ms, most = 2) {
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 10_000) return `${(ms / 1000).toFixed(1)} s`;
  const s = Math.round(ms / 1000);
  const units = [[86_400, "d"], [3600, "h"], [60, "min"], [1, "s"]];
  const first = units.findIndex(([length]) => s >= length);
  const parts = units.slice(first, first + most).map(([length, name], nth) => {
    const value = Math.floor(nth ? (s % units[first][0]) / length : s / length);
    return value || !nth ? `${value} ${name}` : "";
  });
  return parts.filter(Boolean).join(" ");
}

export function bytes(value) {
  const units = ["bytes", "kB", "MB", "GB", "TB"];
  const unit = Math.min(value ? Math.floor(Math.log10(value) / 3) : 0, units.length - 1);
  const scaled = value / 1000 ** unit;
  return `${unit && scaled < 10 ? scaled.toFixed(1) : number(Math.round(scaled))} ${units[unit]}`;
}

// Returns "a", "a and b", or "a, b and c". The items can be elements.
export const list = (items) =>
  items.flatMap((item, nth) => [nth ? (nth === items.length - 1 ? " and " : ", ") : "", item]);

// Regions keep their colours on all pages, because their names are sorted.
export function know(regions) {
  names = [...regions].sort();
}
export const colour = (region) => `region-${Math.max(names.indexOf(region), 0) % COLOURS}`;
export const region = (name) => h("span", { class: `region ${colour(name)}` }, name);
export const regionLink = (name) =>
  h("a", { class: `region ${colour(name)}`, href: `/region/${encodeURIComponent(name)}` }, name);

// Returns a problem as the node tells it, with times of this place and a link to the runbook that it names.
export function problem(text) {
  const [told, path] = text
    .replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (at) => clock(Date.parse(at)))
    .split(/ ?\(?docs\/runbooks\/([a-z-]+)\.md\)?/);
  return [told, path && [" ", h("a", { href: `/runbook/${path}` }, "What to do")]];
}

// Asks this node. Throws an error that can be shown.
export async function ask(path, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value != null && value !== ""));
  return answer(fetch(`/data/${path}?${query}`));
}
export const randomId = () => Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
// Sends a change. One that is sent again with the same id is made once.
export async function send(path, body, id = randomId()) {
  const headers = { "content-type": "application/json" };
  return answer(fetch(`/data/${path}`, { method: "POST", headers, body: JSON.stringify({ ...body, id }) }));
}
async function answer(request) {
  const response = await request.catch(() => {
    throw new Error("this node does not answer");
  });
  const text = await response.text();
  let json;
  try {
    json = JSON.parse(text);
  } catch {
    throw new Error(text.trim() || `the node answered with code ${response.status}`);
  }
  if (!response.ok) throw new Error(json.message);
  return json;
}

// Shown in place of content that is missing, with what to do about it.
export const empty = (title, ...more) => h("div", { class: "empty" }, h("p", { class: "title" }, title), more);
export const failed = (error, retry) =>
  h("div", { class: "empty failed", role: "alert" },
    h("p", { class: "title" }, "There is no answer"),
    h("p", {}, problem(error.message)),
    retry && h("button", { type: "button", onclick: retry }, "Try again"));
export const command = (text) => h("pre", { class: "command" }, h("code", {}, text));

// Returns a row of a list of facts.
export const fact = (name, value) => h("div", {}, h("dt", {}, name), h("dd", {}, value));
// Returns the head of a table. A column has a text and, if needed, a class.
export const head = (...columns) =>
  h("thead", {}, h("tr", {}, columns.map(([text, kind]) => h("th", { scope: "col", class: kind }, text))));

// Returns links of which one is chosen.
export const choice = (label, options) =>
  h("nav", { class: "choice", "aria-label": label },
    options.map(([text, href, isChosen]) => h("a", { href, "aria-current": isChosen && "true" }, text)));

// Returns an address on this site. Empty parameters are left out.
export function address(path, parameters) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
  return query.size ? `${path}?${query}` : path;
}
