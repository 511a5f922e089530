// Consumer groups and projections: all of them, or one group with its lag and the actions of an operator.

import { h } from "./dom.js";
import { address, ask, bytes, command, count, empty, failed, head, number, problem, region, send, span } from "./say.js";

export const title = "Groups";

export function page({ draw, asked, overview }) {
  const state = { found: null, error: null, chosen: null, isSending: false, outcome: null, savepoint: "" };
  let isAsking = false;

  const change = (changes) => {
    const { found, error } = Object.assign(state, changes);
    const controls = { button, change, savepoint: state.savepoint, here: overview()?.here.region };
    const view = asked.group ? one : asked.kafka ? oneOfKafka : all;
    draw(error ? failed(error, load) : view(found, controls), notice(state, { change, act }));
  };
  const load = async () => {
    if (isAsking) return;
    isAsking = true;
    try {
      change({ found: await ask(asked.group ? "group" : "groups", asked), error: null });
    } catch (error) {
      change({ error });
    }
    isAsking = false;
  };
  const act = async ({ action, done }) => {
    change({ isSending: true, outcome: null });
    const outcome = await send("group", { group: asked.group, action }).then(() => ({ done }), (error) => ({ error }));
    change({ isSending: false, chosen: null, outcome });
    load();
  };
  const choose = (chosen) => {
    change({ chosen, outcome: null });
    document.getElementById("cancel").focus();
  };
  // An order with a question waits for confirmation.
  const button = (text, order) =>
    h("button", { type: "button", disabled: state.isSending || order.disabled, onclick: () => (order.question ? choose : act)(order) }, text);
  load();
  return load;
}

const headline = (text, ...more) => h("header", { class: "headline" }, h("h1", {}, text), h("p", {}, more));
const dispatcher = (group) => (group.regional ? "each region" : region(group.home));

// Returns the reason why a worker does not go on.
const trouble = ({ silentMs, problem: blocked } = {}) => [
  silentMs > 0 && `Silent for ${span(silentMs)}. `,
  Boolean(blocked?.stream) && [blocked.type, " in ", h("a", { href: address("/streams", { stream: blocked.stream }) }, blocked.stream), ": "],
  blocked?.reason,
];

function groupRow(group, workers) {
  const worker = workers.find(({ name, projection }) => name === group.name && !projection);
  return h("tr", {},
    h("td", {}, h("a", { href: address("/groups", { group: group.name }) }, group.name)),
    h("td", { class: "wide" }, dispatcher(group)),
    h("td", { class: "number" }, worker && number(worker.events)),
    h("td", { class: "number" }, number(group.parked)),
    h("td", {}, trouble(worker)));
}

const projections = (workers) => workers.length > 0 && h("section", { "data-key": "projections" },
  h("h2", {}, "Projections"),
  grid([["Projection"], ["Lag", "number"], ["Parked", "number"], ["Problem"]],
    workers.map((worker) => [worker.name, span(worker.ms), worker.parked, trouble(worker)])));

const all = ({ groups, workers, next, kafka, kafkaNext }) => [
  headline("Consumer groups", "The consumers of a group share its events, and each stream stays in order."),
  groups.length
    ? h("table", { class: "rows" },
      head(["Group"], ["Delivered by", "wide"], ["Lag", "number"], ["Parked", "number"], ["Problem"]),
      h("tbody", {}, groups.map((group) => groupRow(group, workers))))
    : kafka.length === 0 && empty("There are no groups here", command("anabranch groups create billing --category order")),
  next && h("p", {}, h("a", { href: address("/groups", { after: next }) }, "More groups")),
  projections(workers.filter((worker) => worker.projection)),
  kafka.length > 0 && h("section", { "data-key": "kafka" },
    h("h2", {}, "Groups of Kafka's clients"),
    grid([["Group"], ["Home"], ["State", "wide"], ["Members", "number"], ["Lag", "number"]], kafka.map((group) =>
      [h("a", { href: address("/groups", { kafka: group.name }) }, group.name), region(group.home), group.state, group.size, group.events]))),
  kafkaNext && h("p", {}, h("a", { href: address("/groups", { kafkaAfter: kafkaNext }) }, "More of Kafka's groups")),
];

const grid = (columns, rows) =>
  h("table", { class: "rows" }, head(...columns), h("tbody", {}, rows.map((row) => h("tr", {},
    row.map((cell, nth) => h("td", { class: columns[nth][1] ?? "" }, typeof cell === "number" ? number(cell) : cell))))));

const standing = ({ events, partial }) => (events || partial ? `is ${partial ? "at least " : ""}${count(events, "event")} behind` : "has caught up");

function oneOfKafka({ kafka: [group] }) {
  if (!group) return empty("There is no such Kafka group here", command("anabranch groups list"));
  const { name, partitions, members } = group;
  return [
    headline(`${name} ${partitions.length || group.partial ? standing(group) : "has committed no offset"}`,
      group.ms > 0 && `The oldest event has waited ${span(group.ms)}. `, `Its state is ${group.state}, and its home is `, region(group.home), "."),
    partitions.length > 0 && grid([["Topic"], ["Partition", "number"], ["Committed", "number wide"], ["End", "number wide"], ["Lag", "number"]], partitions),
    members.length > 0 && h("section", { "data-key": "members" },
      h("h2", {}, count(members.length, "member")),
      grid([["Client"], ["Host"], ["Instance id"]], members)),
  ];
}

function one({ group, parked, failing, ...lag }, controls) {
  const { button, here } = controls;
  return [
    headline(`${group.name} ${standing(lag)}`,
      lag.bytes > 0 && `That is ${bytes(lag.bytes)}. The oldest event has waited ${span(lag.ms)}. `,
      "Events are delivered by ", dispatcher(group), "."),
    failing.length > 0 && h("section", { "data-key": "failing" },
      h("h2", {}, "Failing events"),
      h("p", { class: "quiet" }, "They will come again, and their streams wait. Park an event (move it to the dead-letter queue) to let its stream continue."),
      table(failing, ({ stream, dot, reason }) => group.regional && dot.region !== here
        ? ["Park it in ", region(dot.region)]
        : button("Park", { action: { park: { stream, dot, reason: `by an operator: ${reason}` } }, done: `Parked the event of ${stream}.` }))),
    parked.length > 0 && h("section", { "data-key": "parked" },
      h("h2", {}, count(group.parked, "parked event")),
      table(parked, ({ stream, dot }) => [
        button("Replay", replay([dot], `the event of ${stream}`)),
        button("Drop", drop([dot], `the event of ${stream}`)),
      ]),
      h("p", { class: "actions" },
        button("Replay all", replay([], "all parked events")),
        button("Drop all", drop([], "all parked events")))),
    place(group, controls),
  ];
}

const replay = (dots, named) => ({ action: { replay: dots }, done: `Replayed ${named}.` });
const drop = (dots, named) =>
  ({ action: { drop: dots }, question: `Drop ${named}? A dropped event cannot be replayed.`, yes: "Yes, drop", done: `Dropped ${named}.` });

const table = (events, buttons) =>
  h("table", { class: "rows failures" },
    head(["Stream"], ["Type", "wide"], ["Reason"], ["Attempts", "number wide"], ["Last failure", "number wide"], ["Actions", "number"]),
    h("tbody", {}, events.map((event) => h("tr", { "data-key": JSON.stringify(event.dot) },
      h("td", {}, h("a", { href: address("/streams", { stream: event.stream }) }, event.stream)),
      h("td", { class: "wide" }, event.type),
      h("td", {}, event.reason),
      h("td", { class: "number wide" }, number(event.attempts)),
      h("td", { class: "number wide" }, `${span(Math.max(0, Date.now() - event.ms))} ago`),
      h("td", {}, h("p", { class: "actions" }, buttons(event)))))));

function place({ name }, { button, change, savepoint }) {
  const reset = (to, named, effect) => ({
    action: { reset: to },
    question: `Reset ${name} to ${named}? ${effect}`,
    yes: "Yes, reset",
    done: `Reset ${name} to ${named}.`,
  });
  const disabled = !savepoint;
  return h("section", { "data-key": "place" },
    h("h2", {}, "Save and reset"),
    h("p", { class: "quiet" }, "A savepoint keeps the place of the group. It replaces an earlier one of the same name."),
    h("p", { class: "actions" },
      h("input", { value: savepoint, placeholder: "Name of a savepoint", "aria-label": "Name of a savepoint", oninput: ({ target }) => change({ savepoint: target.value }) }),
      button("Save", { action: { save: savepoint }, done: `Saved the place of ${name} as ${savepoint}.`, disabled }),
      button("Reset to savepoint", { ...reset({ savepoint }, `savepoint ${savepoint}`, "All events after it are delivered."), disabled })),
    h("p", { class: "actions" },
      button("Reset to start", reset("start", "the start", "All events are delivered again.")),
      button("Reset to end", reset("end", "the end", "All waiting events are skipped."))));
}

// Returns the open question, or the outcome of the last action.
function notice({ chosen, outcome, isSending }, { change, act }) {
  const box = (role, ...children) => h("p", { "data-key": role, class: "notice confirm", role }, children);
  if (chosen) {
    return box("alertdialog", chosen.question,
      h("button", { type: "button", class: "strong", disabled: isSending, onclick: () => act(chosen) }, chosen.yes),
      h("button", { type: "button", id: "cancel", disabled: isSending, onclick: () => change({ chosen: null }) }, "Cancel"));
  }
  return outcome && (outcome.error ? box("alert", problem(outcome.error.message)) : box("status", outcome.done));
}
