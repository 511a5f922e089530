// Scheduled events that have not fired yet.

import { h } from "./dom.js";
import { address, ask, clock, command, empty, failed, head, span } from "./say.js";

export const title = "Timers";

export function page({ draw, asked: { stream, after }, go }) {
  const find = (event) => {
    event.preventDefault();
    go(address("/timers", { stream: event.target.stream.value.trim() }));
  };
  const redraw = (content) => draw(
    h("header", { class: "headline" },
      h("h1", {}, stream ? `Timers of ${stream}` : "Timers"),
      h("p", {}, "Scheduled events that have not fired yet. The home of each stream fires them.")),
    h("form", { class: "actions", onsubmit: find },
      h("input", { name: "stream", value: stream, placeholder: "Stream", "aria-label": "Stream" }),
      h("button", {}, "Find")),
    content);
  const load = () => ask("v1/timers", { stream, after }).then(
    (found) => redraw(table(found, stream)),
    (error) => redraw(failed(error, load)));
  load();
  return load;
}

function table({ timers, next }, stream) {
  if (!timers.length && !next) {
    return empty("No timer is waiting", command("anabranch append seat-1 HoldExpired --timer hold-1 --delay 10minutes"));
  }
  return h("section", {},
    h("table", { class: "rows" },
      head(["Due"], ["Stream"], ["Event"], ["Id", "wide"]),
      h("tbody", {}, timers.map(row))),
    next && h("p", {}, h("a", { href: address("/timers", { stream, after: next }) }, "Next page")));
}

function row({ stream, id, type, due: date }) {
  const due = Date.parse(date);
  const left = due - Date.now();
  return h("tr", { "data-key": `${stream}/${id}` },
    h("td", {}, clock(due), " ", h("span", { class: "quiet" }, left > 0 ? `in ${span(left)}` : `${span(-left)} ago`)),
    h("td", {}, h("a", { href: address("/streams", { stream }) }, stream)),
    h("td", {}, type),
    h("td", { class: "wide" }, id));
}
