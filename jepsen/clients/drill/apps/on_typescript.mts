// The shop and the bank on the TypeScript client.
import assert from "node:assert";
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import {
  Client, Conflict, type Decide, type Delivery, type Dot, type Event, GroupRefused, StateCache, Unavailable, Unknown, WriteLost, event,
  schedule,
} from "anabranch";

interface Sale { id: string; amount: number }
interface Request extends Sale { do: string; from: number; to: number }
interface Settings {
  regions: { name: string; api: number }[];
  ca: string;
  user: string;
  password: string;
  model: string;
  groups: string[];
}

const settings: Settings = JSON.parse(process.argv[2]);
const OUTPUTS: Record<string, string> = { billing: "invoice", shipping: "parcel" };

function connect(): Client {
  const [[region, own], ...others] = settings.regions.map(({ name, api }) => [name, [`https://localhost:${api}`]] as [string, string[]]);
  const { user, password } = settings;
  const tls = { ca: readFileSync(settings.ca) };
  return new Client(own, { region, fallbackRegions: Object.fromEntries(others), tls, login: { user, password } });
}

const client = connect();
/** Visitors have a session of their own, which holds no order. */
const visitor = connect();

/** Logs an error of one of these classes. Any other error ends the program. */
function expect(error: unknown, ...classes: (new (...args: never[]) => Error)[]): void {
  const isExpected = classes.some((each) => error instanceof each);
  console.error(new Date().toISOString(), isExpected ? String(error) : error);
  if (!isExpected) process.exit(1);
}

async function handle(error: unknown, ...more: (new (...args: never[]) => Error)[]): Promise<void> {
  expect(error, Unavailable, Unknown, WriteLost, ...more);
  if (error instanceof WriteLost) await client.giveUp().catch((error: unknown) => expect(error, Unavailable));
}

const ledgers = new StateCache((): Event[] => [], (history, each) => [...history, each]);

const calls: Record<string, (request: Request) => Promise<string | void>> = {
  async order({ id, amount }) {
    return (await client.append([event(`typescriptorder-${id}`, "Placed", { id, amount })])).region;
  },
  async transfer(request) {
    const decide: Decide = (history) => {
      // A recovered transfer was decided on other balances, so it does not count.
      const last = history.filter((each) => !("recovered-from" in each.metadata)).at(-1);
      const balances = last ? (last.json() as { balances: number[] }).balances : [1000, 1000, 1000, 1000];
      balances[request.from] -= request.amount;
      balances[request.to] += request.amount;
      const notice = schedule(event("typescriptledgernotice-1", "Noticed", request), request.id, { afterMs: request.amount * 1000 });
      return [event("typescriptledger-1", "Transferred", { ...request, balances }), notice];
    };
    if (request.amount % 2) await client.update("typescriptledger-1", decide, { expectElsewhere: true, cache: ledgers });
    else await client.update("typescriptledger-1", decide, { expectElsewhere: true });
  },
  async browse() {
    assert((await visitor.readWithCursor({ stream: "product-1" })).events.length > 0);
  },
};

async function answer(request: Request): Promise<object> {
  try {
    return { outcome: "done", region: await calls[request.do](request) };
  } catch (error) {
    await handle(error, Conflict);
    return { outcome: error instanceof Unknown ? "unknown" : "refused" };
  }
}

async function work(group: string): Promise<void> {
  async function issue(delivery: Delivery): Promise<void> {
    const placed = delivery.event.json() as Sale;
    try {
      await client.append([event(`typescript${OUTPUTS[group]}-${placed.id}`, "Issued", placed)], { done: delivery });
    } catch (error) {
      await handle(error, GroupRefused);
      throw error;
    }
  }
  for (;;) {
    try {
      await client.createGroup(`typescript${group}`, { category: "typescriptorder" });
      await client.consume(`typescript${group}`, issue, new AbortController().signal);
    } catch (error) {
      await handle(error);
      await sleep(500);
    }
  }
}

async function project(): Promise<void> {
  const model: { rows: (Sale & { dot: Dot })[]; cursor?: string } =
    existsSync(settings.model) ? JSON.parse(readFileSync(settings.model, "utf8")) : { rows: [] };
  const cursor = () => (model.cursor ? Buffer.from(model.cursor, "hex") : undefined);
  function save(cursor?: Uint8Array): void {
    model.cursor = cursor && Buffer.from(cursor).toString("hex");
    writeFileSync(`${settings.model}.new`, JSON.stringify(model));
    renameSync(`${settings.model}.new`, settings.model);
  }
  for (;;) {
    try {
      for await (const batch of client.follow({ category: "typescriptorder", cursor: cursor() })) {
        for (const each of batch.events) model.rows.push({ ...(each.json() as Sale), dot: each.dot! });
        save(batch.cursor);
      }
    } catch (error) {
      expect(error, WriteLost);
      const rest = await client.giveUp({ cursor: cursor() }).catch((error: unknown) => expect(error, Unavailable));
      if (!rest) continue;
      model.rows = model.rows.filter((row) => !rest.lost.some((lost) => lost.includes(row.dot)));
      save(rest.cursor);
    }
  }
}

void project();
for (const group of settings.groups) void work(group);
for await (const line of createInterface({ input: process.stdin })) {
  const request: Request = JSON.parse(line);
  void answer(request).then((result) => console.log(JSON.stringify({ id: request.id, ...result })));
}
process.exit(0);
