// Events as rows. Aggregates, conflicts and streams show them alike.

import { h } from "./dom.js";
import { indented } from "./json.js";
import { address, bytes, clock, colour, fact, list, number, region } from "./say.js";

const OUTCOMES = { kept: "counts", won: "counts", lost: "does not count", open: "not decided" };

// Returns the text of a payload, with JSON indented.
export function payload({ payload, bytes: length, holders }, isLong = false) {
  if (holders) return `withheld from this region: read it in ${holders.replaceAll(",", " or ")}`;
  if (payload == null) return `${bytes(length)} that are not text`;
  if (!payload) return "no payload";
  return isLong ? indented(payload) : payload;
}

export const keyOf = ({ dot }) => `${dot.region}-${dot.incarnation}-${dot.shard}-${dot.seq}`;

// The time by which events are filtered: their own, if a date can hold it.
const timeOf = ({ happened, at }) => (happened != null && happened <= 8.64e15 ? happened : at);

export function eventRow(event, { isNew, hasStream }) {
  const { dot, concurrent } = event;
  return h("li", { "data-key": keyOf(event), class: `event ${colour(dot.region)} ${isNew ? "new" : ""}` },
    h("details", {},
      h("summary", {},
        h("span", { class: "region" }, dot.region),
        h("span", { class: "what" },
          h("b", {}, event.type),
          hasStream && h("span", { class: "stream" }, event.stream),
          concurrent && mark(concurrent)),
        h("time", {}, clock(timeOf(event))),
        h("code", { class: "line" }, payload(event))),
      more(event)));
}

function mark({ standing, with: others }) {
  const regions = [...new Set(others.map((other) => other.region))];
  return h("span", { class: `mark ${standing}` }, "concurrent with ", list(regions.map(region)), ` · ${OUTCOMES[standing]}`);
}

function more(event) {
  const metadata = Object.entries(event.metadata).sort();
  return h("div", { class: "more" },
    h("pre", {}, h("code", {}, payload(event, true))),
    h("dl", {},
      fact("Stream", h("a", { href: address("/streams", { stream: event.stream }) }, event.stream)),
      fact("Id", h("code", {}, event.id)),
      fact("Appended", new Date(event.at).toISOString()),
      fact("Revision", number(event.revision)),
      fact("Position", number(event.position)),
      fact("Written as", `event ${number(event.dot.seq)} of ${event.dot.region}`),
      metadata.map(([name, value]) => fact(name, value))));
}
