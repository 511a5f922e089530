// One region: its nodes, its links, and what is wrong with it.

import { h } from "./dom.js";
import { ask, bytes, count, fact, failed, head, list, number, problem, region, regionLink, span } from "./say.js";

const EVERY_MS = 2000;
const CLOCK_TOLD_MS = 50;
const STATES = { direct: "direct", relayed: "relayed through another region", down: "down", idle: "unknown" };

export const title = "Region";

export function page({ draw, name }) {
  let asked = 0;
  const load = async () => {
    asked = Date.now();
    try {
      draw(...shown(name, await ask("region", { name })));
    } catch (error) {
      draw(heading(name), failed(error, load));
    }
  };
  draw(heading(name), h("p", { class: "loading" }, "Asking the region"));
  load();
  return () => Date.now() - asked > EVERY_MS && load();
}

const heading = (name, ...more) =>
  h("header", { class: "headline" }, h("h1", {}, region(name)), more);

function shown(name, status) {
  const { summary, nodes, links, leader } = status;
  const says = leader
    ? `Node ${leader} leads. ${summary.held ? "The region takes no writes now." : "The region reads and writes."}`
    : "The node that answers knows no leader. It takes writes again once it hears one.";
  return [
    heading(name, h("p", {}, says)),
    problems(summary.problem, links),
    h("dl", { class: "facts" },
      fact("Events", number(summary.events)),
      fact("Streams", number(summary.streams)),
      fact("Conflicts", number(summary.conflicts)),
      fact("Log on disk", bytes(status.log_bytes)),
      fact("Moved to the archive", bytes(status.archived_bytes)),
      fact("Deleted, not yet freed", bytes(status.deleted_bytes)),
      fact("Clock", clocks(links)),
      fact("Version", status.version)),
    h("section", {}, h("h2", {}, "Nodes"),
      h("table", { class: "rows" },
        head(["Node"], ["Role"], ["Missing entries", "number"], ["Address", "wide"]),
        h("tbody", {}, nodes.map((node) => nodeRow(node, status))))),
    h("section", {}, h("h2", {}, "Other regions"),
      links.length
        ? h("table", { class: "rows" },
          head(["Region"], ["Link"], ["Behind by", "number"], ["Round trip", "number wide"], ["Clock", "number wide"]),
          h("tbody", {}, links.map(linkRow)))
        : h("p", { class: "quiet" }, "This is the only region.")),
  ];
}

function problems(own, links) {
  const told = links.filter((link) => link.problem);
  if (!own && !told.length) return null;
  return h("ul", { class: "problems", "aria-label": "Problems" },
    own && h("li", {}, h("span", {}, problem(own))),
    told.map(({ to, problem: text }) => h("li", {}, regionLink(to), h("span", {}, problem(text)))));
}

// A clock is compared with those of the regions that can be reached.
function clocks(links) {
  const known = links.filter((link) => link.clock_offset_ms != null);
  if (!known.length) return "not compared";
  const far = known.filter((link) => Math.abs(link.clock_offset_ms) > CLOCK_TOLD_MS);
  return far.length ? ["differs from ", list(far.map(({ to }) => to))] : "agrees";
}

function nodeRow({ node, address, voter, lag_entries: lag }, { leader }) {
  const role = node === leader ? "leader" : voter ? "follower" : "learner";
  const missing = node === leader ? "–" : lag == null ? "unknown" : number(lag);
  return h("tr", { "data-key": `node-${node}` },
    h("th", { scope: "row" }, String(node)),
    h("td", {}, role),
    h("td", { class: "number" }, missing),
    h("td", { class: "wide code" }, address));
}

function linkRow(link) {
  const { to, state, lag_ms: lag, behind, round_trip_ms: trip, clock_offset_ms: offset } = link;
  const clock = offset == null ? "–" : `${offset > 0 ? "+" : offset < 0 ? "−" : ""}${span(Math.abs(offset))}`;
  return h("tr", { "data-key": to },
    h("th", { scope: "row" }, regionLink(to)),
    h("td", {}, STATES[state] ?? state, behind > 0 && h("span", { class: "quiet" }, `, ${count(behind, "event")} to come`)),
    h("td", { class: "number" }, lag ? span(lag) : "–"),
    h("td", { class: "number wide" }, trip == null ? "–" : span(trip)),
    h("td", { class: "number wide" }, clock));
}
