// Events that were written at the same time in different regions, and which of them counts.

import { h } from "./dom.js";
import { address, ask, choice, clock, colour, empty, failed, list, number, region, send } from "./say.js";
import { payload } from "./events.js";

const REASONS = {
  "keep-all": "All of them count. The category keeps concurrent events.",
  "last-writer-wins": "The event that was written last counts.",
  "first-writer-wins": "The event that was written first counts.",
  "region-priority": "The event of the more important region counts.",
};

export const title = "Conflicts";

export function page({ draw, asked }) {
  const { show, after, stream } = asked;
  const here = (changes) => address("/conflicts", { show, stream, ...changes });
  const state = { found: null, error: null, chosen: null, isSending: false, conflicts: null };

  const redraw = () => {
    const { found, error } = state;
    draw(
      h("header", { class: "headline" },
        h("h1", {}, "Conflicts"),
        h("p", {}, "Events of one stream or consistency boundary that were written at the same time, when neither region had seen the other's event.")),
      choice("Conflicts to show", [
        ["All", here({ show: "" }), show !== "open"],
        ["To decide", here({ show: "open" }), show === "open"],
      ]),
      error && failed(error, load),
      found ? content(found) : !error && h("p", { class: "loading" }, "Asking for the conflicts"));
  };

  const content = ({ conflicts, next }) => {
    if (!conflicts.length) {
      return show === "open"
        ? empty("There is nothing to decide", h("p", {}, "Only breaches, and conflicts in categories with the policy “resolver”, wait for a decision."))
        : empty("There are no conflicts", h("p", {}, "No two regions have written to the same stream at the same time."));
    }
    return [
      h("ol", { class: "conflicts" }, conflicts.map((conflict) => card(conflict, state, { choose, decide }))),
      h("nav", { class: "pages", "aria-label": "Pages" },
        after && h("a", { href: here({}) }, "First conflicts"),
        next && h("a", { href: here({ after: next }) }, "Later conflicts")),
    ];
  };

  const load = async () => {
    try {
      [state.found, state.error] = [await ask("conflicts", { show, after, stream }), null];
    } catch (error) {
      state.error = error;
    }
    redraw();
  };
  const choose = (chosen) => {
    state.chosen = chosen;
    redraw();
  };
  const decide = async ({ conflict, event }) => {
    state.isSending = true;
    redraw();
    try {
      await send("resolve", { stream: conflict.stream, winner: event.dot, observed: state.found.observed });
      state.chosen = null;
      await load();
    } catch (error) {
      state.error = error;
    }
    state.isSending = false;
    redraw();
  };
  redraw();
  load();
  return ({ regions, here: { region: name } }) => {
    const conflicts = regions.find((region) => region.name === name)?.conflicts;
    const isNews = state.conflicts != null && conflicts !== state.conflicts;
    state.conflicts = conflicts;
    if (isNews && !state.chosen) load();
  };
}

const isOf = (dot, { run }) => dot.region === run.region && dot.seq >= run.first && dot.seq <= run.last;

function card(conflict, state, { choose, decide }) {
  const { stream, sides, standing, winner, policy, resolved_by: resolved, breaching_stream: breaching } = conflict;
  const isOpen = standing === "open";
  const why = resolved ? ["Someone in ", region(resolved.region), " has decided it."]
    : breaching ? `The second event, in ${breaching}, breaches the condition of the first. Both count.`
      : isOpen ? "Not decided yet. Choose the event that counts."
        : REASONS[policy] ?? (winner ? "One event counts." : "All of them count.");
  const side = (side) => {
    const wins = winner && isOf(winner, side);
    const outcome = isOpen ? null : !winner ? "counts" : wins ? "counts" : "does not count";
    const left = side.run.events - side.events.length;
    return h("li", { class: `side ${colour(side.run.region)} ${outcome === "does not count" ? "lost" : ""}` },
      h("header", {}, h("span", { class: "region" }, side.run.region), h("time", {}, clock(side.run.at)),
        outcome && h("span", { class: "outcome" }, outcome)),
      side.events.map((event) => shown(event)),
      left > 0 && h("p", { class: "quiet" }, side.events.length ? `and ${number(left)} more` : `events ${number(side.run.first)} to ${number(side.run.last)}`));
  };
  const shown = (event) => {
    const isChosen = state.chosen?.event === event;
    // A breach is resolved by naming its append.
    const mayChoose = isOpen && (!breaching || event === sides[0].events[0]);
    const [offer, warning, yes] = breaching
      ? ["Mark as handled", "This also closes open conflicts between events of this stream. ", "Yes, it is handled"]
      : ["This one counts", "All regions will follow this decision. ", "Yes, this one counts"];
    return h("div", { class: "written" },
      h("b", {}, event.type),
      h("pre", {}, h("code", {}, payload(event, true))),
      mayChoose && (isChosen
        ? h("p", { class: "confirm" }, warning,
          h("button", { type: "button", class: "strong", disabled: state.isSending, onclick: () => decide(state.chosen) }, yes),
          h("button", { type: "button", disabled: state.isSending, onclick: () => choose(null) }, "Cancel"))
        : h("button", { type: "button", onclick: () => choose({ conflict, event }) }, offer)));
  };
  const regions = [...new Set(sides.map(({ run }) => run.region))];
  return h("li", { "data-key": conflict.id, class: `conflict ${standing}` },
    h("header", {},
      h("h2", {}, h("a", { href: address("/streams", { stream }) }, stream)),
      h("p", { class: "quiet" }, why)),
    h("ul", { class: "sides", "aria-label": `Events of ${regions.join(" and ")}` }, sides.map(side)));
}
