// Consumer groups: all of them, or the lag and the parked events of one.

import { h } from "./dom.js";
import { address, ask, bytes, command, count, empty, failed, head, number, region, span } from "./say.js";

export const title = "Groups";

export function page({ draw, asked }) {
  let isAsking = false;
  const load = async () => {
    if (isAsking) return;
    isAsking = true;
    try {
      draw(asked.group ? one(await ask("group", asked)) : all(await ask("groups", asked)));
    } catch (error) {
      draw(failed(error, load));
    }
    isAsking = false;
  };
  load();
  return load;
}

const headline = (text, ...more) => h("header", { class: "headline" }, h("h1", {}, text), h("p", {}, more));
const dispatcher = (group) => (group.regional ? "each region" : region(group.home));

const all = ({ groups, next }) => [
  headline("Consumer groups", "The members of a group share its events, and each stream stays in order."),
  groups.length
    ? h("table", { class: "rows" },
      head(["Group"], ["Handed out by"], ["Parked", "number"]),
      h("tbody", {}, groups.map((group) => h("tr", {},
        h("td", {}, h("a", { href: address("/groups", { group: group.name }) }, group.name)),
        h("td", {}, dispatcher(group)),
        h("td", { class: "number" }, number(group.parked))))))
    : empty("There are no groups here", command("anabranch groups create billing --category order")),
  next && h("p", {}, h("a", { href: address("/groups", { after: next }) }, "More groups")),
];

function one({ group, parked, ...lag }) {
  const behind = `is ${lag.partial ? "at least " : ""}${count(lag.events, "event")} behind`;
  return [
    headline(`${group.name} ${lag.events || lag.partial ? behind : "has caught up"}`,
      lag.bytes > 0 && `That is ${bytes(lag.bytes)}. The oldest event has waited ${span(lag.ms)}. `,
      "Events are handed out by ", dispatcher(group), "."),
    parked.length > 0 && h("section", {},
      h("h2", {}, count(group.parked, "parked event")),
      h("table", { class: "rows" },
        head(["Stream"], ["Type", "wide"], ["Reason"], ["Parked for", "number"]),
        h("tbody", {}, parked.map((event) => h("tr", {},
          h("td", {}, h("a", { href: address("/streams", { stream: event.stream }) }, event.stream)),
          h("td", { class: "wide" }, event.type),
          h("td", {}, event.reason),
          h("td", { class: "number" }, span(Math.max(0, Date.now() - event.ms))))))),
      h("p", { class: "quiet" }, "When the cause is mended, hand them out again:"),
      command(`anabranch groups replay ${group.name} --all`)),
  ];
}
