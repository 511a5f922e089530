// All regions, the links between them, and what the global order waits for.

import { h } from "./dom.js";
import { clock, count, head, list, number, problem, region, regionLink, span } from "./say.js";
import { drawMap, links, sendEvents } from "./map.js";

// The order always waits a moment for every region. Only a longer wait is worth a word.
const WAIT_TOLD_MS = 3000;

export const title = "Regions";

export function page({ draw }) {
  let before = null;
  draw(h("p", { class: "loading" }, "Asking all regions"));
  return (now) => {
    const pairs = links(now);
    draw(
      headline(now),
      drawMap(now, pairs),
      problems(now),
      parts(now),
      table(now, pairs),
    );
    sendEvents(before, now, pairs);
    before = now;
  };
}

export function headline({ now, order, parts, regions }) {
  const waiting = order.waits_for.filter(({ since }) => now - since > WAIT_TOLD_MS);
  const open = order.events - order.final;
  const isRemoved = (name) => parts.some((one) => one.name === name && one.part === "sealed");
  const silent = regions.filter(({ name, answers }) => !answers && !isRemoved(name));
  if (!waiting.length && silent.length) {
    return h("header", { class: "headline waits" },
      h("h1", {}, list(silent.map(({ name }) => region(name))), silent.length === 1 ? " does not answer." : " do not answer."),
      h("p", {}, "The regions that answer can still read and write."));
  }
  if (!waiting.length) {
    const all = regions.length === 1 ? "The region is" : "All regions are";
    return h("header", { class: "headline" },
      h("h1", {}, `${all} in step.`),
      h("p", {}, order.events
        ? `${count(order.final, "event has", "events have")} a final place in the global order.`
        : "There are no events yet. Write one with: anabranch append"));
  }
  const since = Math.min(...waiting.map(({ since }) => since));
  const names = list(waiting.map((waited) => region(waited.region)));
  const heard = since > 0;
  return h("header", { class: "headline waits" },
    h("h1", {}, "The global order waits for ", names, heard && [" since ", h("time", {}, clock(since))], "."),
    h("p", {},
      heard ? `That is ${span(now - since)}. ` : "It has not been heard yet. ",
      open ? `${count(open, "event has", "events have")} no final place yet. ` : "",
      "All regions can still read and write."));
}

// Lists each problem once, however many regions tell it.
function problems({ regions, links, order }) {
  const isWaitedFor = (name) => order.waits_for.some(({ region }) => region === name);
  const isHeard = (name) => regions.some((region) => region.name === name && region.answers) && !isWaitedFor(name);
  const told = new Map();
  for (const { name, problem } of regions) if (problem) told.set(name, [name, problem]);
  for (const { from, to, problem, held } of links) {
    if (!problem || (!held && (told.has(to) || isHeard(to)))) continue;
    told.set(to, [to, held ? `${from} holds its events back: ${problem}` : problem]);
  }
  if (!told.size) return null;
  const items = [...told.values()].map(([name, text]) =>
    h("li", {}, regionLink(name), h("span", {}, problem(text))));
  return h("ul", { class: "problems", "aria-label": "Problems" }, items);
}

// Says which regions are not ordinary members, and what that means.
function parts({ parts }) {
  const meaning = ({ part, last }) => ({
    guest: "is a learner. It catches up, and nothing waits for it.",
    standby: "is on standby. It serves reads, and accepts no appends.",
    parked: "is suspended. The global order continues without it.",
    sealed: `is removed. If it acknowledged events after its number ${number(last)}, they are lost.`,
    renewed: `was rebuilt. If its old incarnation acknowledged events after number ${number(last)}, they are lost.`,
  })[part];
  if (!parts.length) return null;
  return h("section", { "aria-label": "Parts" }, parts.map((one) => h("p", {}, h("strong", {}, one.name), " ", meaning(one), one.why ? ` Reason: ${one.why}` : "")));
}

function table({ regions }, pairs) {
  const behind = (name) => Math.max(0, ...pairs.filter((pair) => pair.has(name)).map((pair) => pair.behindOf(name)));
  const row = (one) =>
    h("tr", { "data-key": one.name },
      h("th", { scope: "row" }, regionLink(one.name)),
      h("td", { class: "number" }, number(one.events)),
      h("td", { class: "number" }, number(one.written)),
      h("td", { class: "number wide" }, one.answers ? number(one.streams) : "–"),
      h("td", { class: "number" }, behind(one.name) ? number(behind(one.name)) : "–"),
      h("td", { class: "wide" }, one.answers ? leader(one) : "no answer"));
  return h("section", {},
    h("table", { class: "rows" },
      head(["Region"], ["Events held", "number"], ["Written there", "number"], ["Streams", "number wide"],
        ["Missing", "number"], ["Leader", "wide"]),
      h("tbody", {}, regions.map(row))));
}

const leader = ({ leader, nodes }) => (leader ? `node ${leader} of ${nodes}` : "none: an election is under way");
