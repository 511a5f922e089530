// Categories, streams and their events.

import { h } from "./dom.js";
import { address, ask, choice, command, count, empty, failed, number, randomId, send } from "./say.js";
import { indented } from "./json.js";
import { eventRow, keyOf } from "./events.js";

export const title = "Streams";

export function page({ draw, asked, go, overview }) {
  const { stream, category, order, prefix, before, system, type, since, until } = asked;
  const here = (changes) => address("/streams", { stream, category, order, prefix, system, type, since, until, ...changes });
  const state = { known: new Set(), held: null, events: null, names: null, error: null };
  const ownCategory = categoryOf(stream || category || "");
  const isFiltered = Boolean(type || since || until);

  const redraw = () => draw(
    h("header", { class: "headline" },
      h("h1", {}, stream || category || "All events"),
      h("p", {}, stream && category !== stream
        ? [h("a", { href: "/streams" }, "All streams"), " › ", h("a", { href: address("/streams", { category: categoryOf(stream), order }) }, categoryOf(stream))]
        : category ? h("a", { href: "/streams" }, "All streams") : "The newest events of all streams, and where they were written.")),
    h("div", { class: "columns" },
      names(state.names, { stream, category: category || (stream && categoryOf(stream)), prefix, here, go, more }),
      h("section", { class: "content" },
        choice("Order of the events", [
          ["As they arrived here", here({ order: "" }), order !== "global"],
          ["Global order", here({ order: "global" }), order === "global"],
        ]),
        filters(asked, { here, go }),
        state.schema && h("details", { class: "fold", "data-key": "schema" },
          h("summary", {}, `Schema of ${ownCategory}`), command(indented(state.schema))),
        residency(state.rules),
        state.mayAppend && appendForm(state, stream, append),
        state.error ? failed(state.error, load) : events(state, { stream, before, here, order, isFiltered }))));

  const load = async () => {
    // A search by time can take longer than the pause between two updates.
    state.isStale = state.isLoading;
    if (state.isLoading) return;
    state.isLoading = true;
    try {
      const found = await ask("events", { stream, category, order, before, system, type, since, until });
      const isFirst = !state.events;
      state.fresh = new Set(isFirst ? [] : found.events.map(keyOf).filter((key) => !state.known.has(key)));
      found.events.forEach((event) => state.known.add(keyOf(event)));
      [state.events, state.error] = [found, null];
    } catch (error) {
      state.error = error;
    }
    redraw();
    state.isLoading = false;
    if (state.isStale) load();
  };
  const loadNames = async (after) => {
    try {
      const kind = stream || category || prefix ? "streams" : "categories";
      const within = prefix ?? (category || stream ? categoryOf(category || stream) : "");
      const found = await ask("streams", { kind, prefix: within, after, system });
      if (after) found.streams.unshift(...state.names.streams);
      state.names = { ...found, kind };
    } catch (error) {
      state.names = { error };
    }
    redraw();
  };
  const more = () => loadNames(state.names.next);
  const change = (changes) => {
    Object.assign(state, changes);
    redraw();
  };
  const append = async (event) => {
    event.preventDefault();
    const form = event.target;
    const fields = Object.fromEntries([...new FormData(form)].map(([name, text]) => [name, text.trim()]));
    // After an error the event may be there. So the same form keeps its id.
    const text = JSON.stringify(fields);
    const isRetry = state.unsure?.text === text;
    if (!isRetry) state.unsure = { text, id: randomId(), firstSent: Date.now() };
    const first_sent_ms_ago = isRetry ? Math.max(Date.now() - state.unsure.firstSent, 1) : 0;
    change({ isSending: true, outcome: null });
    try {
      const { revision } = await send("append", { ...fields, first_sent_ms_ago }, state.unsure.id);
      form.elements.type.value = form.elements.data.value = "";
      change({ isSending: false, unsure: null, outcome: { role: "status", text: `Appended as ${fields.stream}@${revision}.` } });
      load();
      loadNames();
    } catch (error) {
      change({ isSending: false, outcome: { role: "alert", text: error.message } });
    }
  };

  redraw();
  load();
  loadNames();
  // If these fail, the list of events shows the reason.
  ask("append").then(({ allowed }) => change({ mayAppend: allowed }), () => {});
  ask("v1/residency").then(change, () => {});
  if (ownCategory && !ownCategory.startsWith("$")) ask("schema", { category: ownCategory }).then(change, () => {});
  return ({ order: { events, final } }) => {
    const held = order === "global" ? final : events;
    const isNews = state.held != null && held !== state.held;
    state.held = held;
    // A page of older events does not change, and a search by time reads the whole log.
    if (isNews && !before && !since && !until) load();
  };
}

const categoryOf = (stream) => stream.split("-")[0];

const field = (text, attributes) => h("label", {}, text, h("input", attributes));

// Addresses hold times in milliseconds, so that a link means the same in every time zone.
function filters({ system, type, since, until }, { here, go }) {
  const local = (ms) => ms && new Date(ms - new Date(Number(ms)).getTimezoneOffset() * 60_000).toJSON()?.slice(0, 19);
  const onsubmit = (event) => {
    event.preventDefault();
    const form = new FormData(event.target);
    const ms = (name) => form.get(name) && String(Math.max(Date.parse(form.get(name)), 0));
    go(here({ type: form.get("type").trim(), since: ms("since"), until: ms("until") }));
  };
  return h("form", { class: "fields", "data-key": `filters ${type} ${since} ${until}`, onsubmit },
    field("Only type", { name: "type", value: type }),
    field("From (local time)", { name: "since", type: "datetime-local", step: 1, value: local(since) }),
    field("Before", { name: "until", type: "datetime-local", step: 1, value: local(until) }),
    h("button", {}, "Filter"),
    h("p", { class: "pages wide" },
      h("a", { href: here({ system: system ? "" : "shown" }) }, `${system ? "Hide" : "Show"} system events`),
      (type || since || until) && h("a", { href: here({ type: "", since: "", until: "" }) }, "Clear the filter")));
}

const appendForm = ({ isSending, outcome }, stream, onsubmit) =>
  h("details", { class: "fold", "data-key": "append" },
    h("summary", {}, "Append an event"),
    h("form", { class: "fields", onsubmit },
      field("To stream", { name: "stream", value: stream, required: true }),
      field("Event type", { name: "type", required: true }),
      h("label", { class: "wide" }, "Data (JSON)", h("textarea", { name: "data", rows: 4, spellcheck: "false" })),
      h("button", { class: "strong", disabled: isSending }, "Append"),
      outcome && h("p", { role: outcome.role }, outcome.text)));

function names(found, { stream, category, prefix, here, go, more }) {
  const search = (event) => {
    event.preventDefault();
    const text = new FormData(event.target).get("prefix").trim();
    go(here({ prefix: text, stream: "", category: "" }));
  };
  const link = ({ name, events, streams }) => {
    const isCategory = found.kind === "categories";
    const isHere = name === stream;
    const href = isCategory ? here({ category: name, stream: "" }) : here({ stream: name, category: "" });
    return h("li", { "data-key": name },
      h("a", { href, "aria-current": isHere && "true" },
        h("span", { class: "name" }, name),
        h("span", { class: "number quiet" }, number(events)),
        isCategory && h("small", { class: "quiet" }, count(streams, "stream"))));
  };
  const names = !found ? h("p", { class: "loading" }, "Asking for the streams")
    : found.error ? h("p", { class: "quiet" }, found.error.message)
      : found.streams.length ? h("ul", {}, found.streams.map(link))
        : h("p", { class: "quiet" }, prefix ? `No stream starts with ${prefix}.` : "There are no streams yet.");
  return h("aside", { class: stream ? "names chosen" : "names", "aria-label": "Streams" },
    h("form", { role: "search", onsubmit: search },
      h("input", { type: "search", name: "prefix", value: prefix ?? "", placeholder: "Find a stream", "aria-label": "Start of a stream's name" })),
    category && !prefix && h("p", { class: "quiet" }, `Streams of ${category}`),
    names,
    found?.next && h("button", { type: "button", onclick: more }, "More"));
}

function events({ events, fresh }, { stream, before, here, order, isFiltered }) {
  if (!events) return h("p", { class: "loading" }, "Reading the events");
  if (!events.events.length) {
    if (isFiltered) return empty("No event matches the filter");
    return order === "global"
      ? empty("No event has a final place yet", h("p", {}, "Events appear here once no region can still write an earlier one."))
      : empty("There are no events yet", h("p", {}, "Write the first one:"),
        command(`anabranch append ${stream || "cart-1"} ItemAdded --data '{"sku":"A-1"}'`));
  }
  const row = (event) => eventRow(event, { isNew: fresh.has(keyOf(event)), hasStream: !stream });
  return [
    h("ol", { class: "events" }, events.events.map(row)),
    h("nav", { class: "pages", "aria-label": "Pages" },
      before && h("a", { href: here({}) }, "Newest events"),
      events.older != null && h("a", { href: here({ before: String(events.older) }) }, "Older events")),
  ];
}

function residency(rules = []) {
  const row = ({ category, regions, waits_for: waiting }) =>
    h("li", {}, `New payloads of ${category} stay in ${regions.join(", ")}.`, waiting.length > 0 && ` Not confirmed yet by ${waiting.join(", ")}.`);
  return rules.length > 0 && h("details", { class: "fold", "data-key": "residency" },
    h("summary", {}, count(rules.length, "residency rule")), h("ul", {}, rules.map(row)));
}
