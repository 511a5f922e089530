// The same aggregate, asked in each region.

import { h } from "./dom.js";
import { withNumbersAsText } from "./json.js";
import { address, ask, command, count, empty, fact, failed, list, number, region } from "./say.js";

export const title = "Aggregates";

export function page({ draw, asked }) {
  const { category, stream } = asked;
  const state = { definitions: null, aggregates: null, answers: null, error: null, held: null };
  const chosen = () => category || state.definitions?.[0]?.category;

  const redraw = () => draw(
    h("header", { class: "headline" },
      h("h1", {}, state.answers ? verdict(state.answers.regions) : "Aggregates"),
      h("p", {}, stream ? [h("b", {}, stream), ", computed by each region from the events that it holds."]
        : "The present state of each stream. Every region computes it from its own events.")),
    state.error ? failed(state.error, load) : body());

  const body = () => {
    if (!state.definitions) return h("p", { class: "loading" }, "Asking for the definitions");
    if (!state.definitions.length) {
      return empty("No category has aggregates yet",
        h("p", {}, "A definition says how events change a state. Declare one, and every region computes it:"),
        command("anabranch aggregate define definition.toml"));
    }
    return h("div", { class: "columns" },
      names(state, { category: chosen(), stream, more: () => loadNames(state.aggregates.next) }),
      h("section", { class: "content" },
        stream ? (state.answers ? comparison(state.answers.regions) : h("p", { class: "loading" }, "Asking all regions"))
          : h("p", { class: "quiet" }, "Choose a stream to compare its state in all regions.")));
  };

  const attempt = async (work) => {
    try {
      await work();
      state.error = null;
    } catch (error) {
      state.error = error;
    }
    redraw();
  };
  const loadNames = (after) => attempt(async () => {
    if (!chosen()) return;
    const found = await ask(`v1/categories/${encodeURIComponent(chosen())}/aggregates`, { after, limit: 50 });
    if (after) found.aggregates.unshift(...state.aggregates.aggregates);
    state.aggregates = found;
  });
  const compare = () => attempt(async () => {
    if (!stream) return;
    state.answers = await ask("aggregate", { stream });
    for (const { answer } of answering(state.answers.regions)) answer.value = withNumbersAsText(answer.value_text);
  });
  const load = async () => {
    await attempt(async () => {
      state.definitions = (await ask("definitions")).definitions;
    });
    await Promise.all([loadNames(), compare()]);
  };
  redraw();
  load();
  return ({ order }) => {
    const isNews = state.held != null && order.events !== state.held;
    state.held = order.events;
    // A region that was cut off may have changed without this one knowing.
    const differs = state.answers && !isSame(state.answers.regions);
    if (stream && (isNews || differs)) compare();
  };
}

function names({ definitions, aggregates }, { category, stream, more }) {
  const tabs = definitions.map((definition) =>
    h("a", { href: address("/aggregates", { category: definition.category }), "aria-current": definition.category === category && "true" }, definition.category));
  const link = (aggregate) =>
    h("li", { "data-key": aggregate.stream },
      h("a", { href: address("/aggregates", { category, stream: aggregate.stream }), "aria-current": aggregate.stream === stream && "true" },
        h("span", { class: "name" }, aggregate.stream),
        h("span", { class: "number quiet" }, number(aggregate.events))));
  const served = definitions.find((definition) => definition.category === category);
  return h("aside", { class: "names", "aria-label": "Aggregates" },
    h("nav", { class: "choice", "aria-label": "Categories" }, tabs),
    served?.bad_events > 0 && h("p", { class: "quiet" }, `Not fully applied: ${count(served.bad_events, "bad event")}.`),
    served?.skipped_operations > 0 && h("p", { class: "quiet" }, `Skipped: ${count(served.skipped_operations, "operation")} on fields that version ${served.version} lacks.`),
    aggregates?.aggregates.length ? h("ul", {}, aggregates.aggregates.map(link))
      : h("p", { class: "quiet" }, aggregates ? "This category has no aggregates." : ""),
    aggregates?.next && h("button", { type: "button", onclick: more }, "More"));
}

const answering = (regions) => regions.filter(({ answer }) => !answer.error);
const isSame = (regions) => new Set(answering(regions).map(({ answer }) => answer.value_text)).size < 2;

function verdict(regions) {
  const silent = regions.filter(({ answer }) => answer.error);
  const answers = answering(regions);
  if (answers.length < 2) return "Only one region answers.";
  if (!isSame(regions)) return "The regions have different states.";
  return silent.length
    ? [list(answers.map(({ region: name }) => region(name))), " have the same state."]
    : "All regions have the same state.";
}

function comparison(regions) {
  const answers = answering(regions);
  const fields = [...new Set(answers.flatMap(({ answer }) => Object.keys(answer.value ?? {})))];
  const most = Math.max(0, ...answers.map(({ answer }) => answer.events));
  const cell = (field) => ({ region: name, answer }) =>
    h("td", { "data-label": name }, answer.error ? "–" : value(answer.value?.[field]));
  const row = (field) => {
    const values = new Set(answers.map(({ answer }) => JSON.stringify(answer.value?.[field])));
    return h("tr", { class: values.size > 1 && "differs" }, h("th", { scope: "row" }, field), regions.map(cell(field)));
  };
  const note = ({ answer }) =>
    answer.error ? "no answer"
      : answer.events < most ? `${count(answer.events, "event")}, ${number(most - answer.events)} to come` : count(answer.events, "event");
  return [
    h("table", { class: "compare" },
      h("thead", {}, h("tr", {}, h("td", {}), regions.map(({ region: name }) => h("th", { scope: "col" }, region(name))))),
      h("tbody", {}, fields.map(row)),
      h("tfoot", {}, h("tr", {}, h("th", { scope: "row" }, "computed from"), regions.map((one) => h("td", { class: "quiet" }, note(one)))))),
    regions.filter(({ answer }) => answer.error).map(({ region: name, answer }) =>
      h("p", { class: "quiet" }, region(name), " does not answer: ", answer.error)),
    !isSame(regions) && h("p", { class: "quiet" }, "The regions have not exchanged all events yet. Once they have, their states are equal."),
  ];
}

function value(found) {
  if (found == null) return h("span", { class: "quiet" }, "–");
  if (Array.isArray(found)) return found.length ? h("ul", {}, found.map((item) => h("li", {}, value(item)))) : h("span", { class: "quiet" }, "empty");
  if (typeof found === "object" && Object.keys(found).length) {
    return h("dl", {}, Object.entries(found).map(([name, inner]) => fact(name, value(inner))));
  }
  if (typeof found === "object") return h("span", { class: "quiet" }, "empty");
  return String(found);
}
