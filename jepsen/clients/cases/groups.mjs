// Does what groups.py does, with the TypeScript client.
import { EventEmitter, once } from "node:events";
import { Client, event, GroupRefused, Park } from "../../../client/typescript/dist/index.js";
import { toEvent } from "../../../client/typescript/dist/recorded.js";

const client = new Client([process.argv[2]]);
await client.append(["Slow", "Fails", "Bad", "Output", "Late"].map((type) => event("job-1", type, {})));
await client.createGroup("jobs", { category: "job", regional: true, timeoutMs: 600_000, attempts: 2 });
let stop = new AbortController();
const calls = new EventEmitter();
// The first node is not there. The calls to the second one are watched.
const member = new Client(["http://127.0.0.1:1", process.argv[2]]);
const node = member.calls.regions.own.all[1];
const send = node.makeUnaryRequest.bind(node);
node.makeUnaryRequest = (path, encode, decode, request, metadata, options, done) =>
  send(path, encode, decode, request, metadata, options, (error, answer) => {
    if (answer && request.held?.length && request.credits === 0) calls.emit("report");
    if (answer?.deliveries?.some((each) => toEvent(each.event).type === "Late")) stop.abort();
    done(error, answer);
  });

const printRefusal = (error) => console.log(error instanceof GroupRefused ? error.why : error);

async function handle(delivery) {
  const { type } = delivery.event;
  console.log(`${type} ${delivery.attempt}`);
  if (type === "Slow") await once(calls, "report");
  if (type === "Fails") throw new Error("no luck");
  if (type === "Bad") throw new Park("no use");
  if (type === "Output") {
    const output = [event("result-1", "Made", {})];
    for (const _ of [1, 2]) await client.append(output, { done: delivery }).catch(printRefusal);
  }
  if (type === "Late") stop.abort();
}

await member.consume("jobs", handle, stop.signal);
console.log("left");
stop = new AbortController();
await client.createGroup("jobs").catch(printRefusal);
await client.consume("missing", handle, stop.signal).catch(printRefusal);
await client.consume("jobs", handle, stop.signal);
for await (const each of client.read({ stream: "result-1" })) console.log(each.type);
member.close();
client.close();
