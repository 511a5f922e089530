// Called by scripts/console.sh: runs the commands of the README, and two buyers in Chromium, through the loss of a region and a new store.

const { execFileSync, spawn } = require("node:child_process");
const assert = require("node:assert/strict");
const { once } = require("node:events");
const fs = require("node:fs");
const path = require("node:path");
const { createInterface } = require("node:readline");
const { setTimeout: pause } = require("node:timers/promises");
const { chromium } = require("playwright-core");

const SOON = 90_000;
const DEV_PORT = 26_100;
const WEB_PORT = 26_099;
const HOLD_SECONDS = 10;

const example = path.dirname(__dirname);
const folder = fs.mkdtempSync(path.join(process.argv[2], "office-"));
const binary = path.resolve(process.env.ANABRANCH);
const env = { ...process.env, PATH: `${path.dirname(binary)}:${process.env.PATH}`, PYTHONPATH: example, HOLD_SECONDS };
const [start, cut, kill, remove] = [...fs.readFileSync(`${example}/README.md`, "utf8").matchAll(/```sh\n(.*?)```/gs)].map(([, block]) =>
  block.replaceAll("8000", WEB_PORT).replace(/^anabranch dev .*/m, `$& --port ${DEV_PORT}`));
const groups = [];

function background(script, stdout) {
  const log = fs.openSync(`${folder}/log`, "a");
  const child = spawn("sh", ["-ec", script], { cwd: folder, env, detached: true, stdio: ["ignore", stdout ?? log, log] });
  groups.push(child);
  return child;
}

async function stopAll() {
  for (const child of groups.splice(0)) {
    const ended = child.exitCode === null && once(child, "exit");
    process.kill(-child.pid, "SIGKILL");
    await ended;
  }
}

async function startRegions(data) {
  const dev = background(`exec anabranch dev --regions 3 --port ${DEV_PORT} --data ${data}`, "pipe");
  let exports = "";
  for await (const line of createInterface(dev.stdout)) {
    if (line.startsWith("Ctrl-C")) return exports;
    if (line.trim().startsWith("export ")) exports += `${line}\n`;
  }
  throw new Error("anabranch dev did not start");
}

async function eventually(what, happened) {
  const deadline = Date.now() + SOON;
  while (!(await happened())) {
    assert(Date.now() < deadline, `this took too long: ${what}`);
    await pause(200);
  }
}

async function visit(browser, name) {
  const page = await (await browser.newContext()).newPage();
  page.setDefaultTimeout(SOON);
  await page.goto(`http://127.0.0.1:${WEB_PORT}`);
  await page.getByLabel("Your name").fill(name);
  const seat = (words) => page.getByRole("button", { name: new RegExp(`^${words}(, \\d+ s left)?$`) });
  return { page, sees: (words) => seat(words).waitFor(), clicks: (words) => seat(words).click() };
}

/** Starts a store and the office. Returns a function that runs commands for that store. */
async function open(data) {
  const exports = await startRegions(data);
  background(exports + start);
  await eventually("the office opens", () => fetch(`http://127.0.0.1:${WEB_PORT}`).then(({ ok }) => ok, () => false));
  return (script) => execFileSync("sh", ["-ec", exports + script], { env, encoding: "utf8" });
}

async function sell(browser, run, ada, bob) {
  await ada.clicks("A1 free");
  await ada.clicks("A1 held by Ada");
  await bob.clicks("A1 sold to Ada");
  await bob.page.getByText("A1 is not free.").waitFor();
  await bob.clicks("A2 free");
  await ada.sees("A2 held by <b>Bob, [1-7] s left");
  await ada.clicks("A2 held by <b>Bob");
  await ada.page.getByText("You do not hold A2.").waitFor();
  await ada.sees("A2 free");

  await Promise.all([bob.page.waitForResponse(/A3\/hold/), bob.clicks("A3 free")]);
  await ada.page.getByText("Region: eu").waitFor();
  run(cut);
  await ada.sees("A3 held by <b>Bob");
  await ada.sees("A3 free");
  run(kill);
  for (const each of [await visit(browser, "Eve"), ada]) {
    await each.sees("A3 held by <b>Bob, overdue");
    await each.page.getByText(/Region: (us|asia)/).waitFor();
  }
  if (process.env.PICTURES) await ada.page.screenshot({ path: `${process.env.PICTURES}/box-office.png` });
  run(remove);
  await ada.clicks("A3 free");
  await ada.clicks("A3 held by Ada");
  await bob.sees("A3 sold to Ada");

  const tickets = () => fs.readdirSync(folder).filter((name) => name.startsWith("ticket-"));
  await eventually("both tickets are printed", () => tickets().length >= 2);
  // A timer that was not cancelled would have fired by now.
  await pause(HOLD_SECONDS * 1000);
  assert.deepEqual(tickets().map((name) => fs.readFileSync(`${folder}/${name}`, "utf8")).sort(), ["seat-A1 for Ada\n", "seat-A3 for Ada\n"]);
  const events = run("anabranch read --category seat --json --endpoint $US").trim().split("\n").map((line) => JSON.parse(line));
  assert.deepEqual(events.map(({ stream, type }) => `${stream.slice(5)} ${type}`), [
    "A1 Held", "A1 Sold", "A2 Held", "A2 Expired", "A3 Held", "A3 Expired", "A3 Held", "A3 Sold",
  ]);
}

async function sellInNewStore(ada) {
  await stopAll();
  const alarm = ada.page.getByText("The seats may be out of date.");
  await alarm.waitFor();
  await open("second");
  await ada.clicks("A1 free");
  await ada.clicks("A1 held by Ada");
  await ada.sees("A1 sold to Ada");
  await ada.sees("A3 free");
  await alarm.waitFor({ state: "hidden" });
}

async function main() {
  let browser;
  try {
    const run = await open("first");
    browser = await chromium.launch({ executablePath: "/usr/bin/chromium" });
    const [ada, bob] = [await visit(browser, "Ada"), await visit(browser, "<b>Bob")];
    await sell(browser, run, ada, bob);
    console.log("the box office sells each seat once, and releases each hold once, through the loss of its home");
    await sellInNewStore(ada);
    console.log("it works with the cookies and the tables of an old store");
  } catch (error) {
    console.error(fs.readFileSync(`${folder}/log`, "utf8").split("\n").slice(-60).join("\n"));
    throw error;
  } finally {
    await browser?.close();
    await stopAll();
  }
}

main().then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
