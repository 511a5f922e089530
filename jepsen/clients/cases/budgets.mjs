// Copies the budgets into node.db, from the first region or the second. tables.py runs it.
import { readFileSync } from "node:fs";
import { AggregateProjection, Client } from "anabranch";
import Sqlite from "better-sqlite3";

const [eu, us] = process.argv.slice(2);
const { ANABRANCH_CA: ca, ANABRANCH_USER: user, ANABRANCH_PASSWORD: password } = process.env;
const client = new Client([eu], {
  region: "eu", fallbackRegions: { us: [us] }, tls: { ca: readFileSync(ca) }, login: { user, password },
});
await new AggregateProjection(client, "budgets", {
  category: "budget",
  connect: () => new Sqlite("node.db", { timeout: 60_000 }),
  reset: (db) => db.exec("CREATE TABLE IF NOT EXISTS budgets (stream TEXT PRIMARY KEY, value TEXT); DELETE FROM budgets"),
  apply(db, budget) {
    db.prepare("DELETE FROM budgets WHERE stream = ?").run(budget.stream);
    if (budget.exists) db.prepare("INSERT INTO budgets VALUES (?, ?)").run(budget.stream, JSON.stringify(budget.value));
  },
}).run();
