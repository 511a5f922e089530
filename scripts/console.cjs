// Called by scripts/console.sh: starts three regions with a relay on each link, and does in the browser what
// a person would do.

const { execFile, execFileSync, spawn } = require("node:child_process");
const assert = require("node:assert/strict");
const dgram = require("node:dgram");
const fs = require("node:fs");
const http = require("node:http");
const net = require("node:net");
const { chromium } = require("playwright-core");
const inBrowser = require("../server/http/check/browser.cjs");
const checkContract = require("../server/http/check/contract.cjs");

const work = process.argv[2];
const binary = process.env.ANABRANCH;
const pictures = process.env.PICTURES;
const REGIONS = ["asia", "eu", "us"];
const SOON = 60_000;

const pause = (ms) => new Promise((done) => setTimeout(done, ms));

// These ports lie below those that the system hands out, so no relay or connection takes one meanwhile.
// They lie above those of the tests, which may run at the same time.
let nextPort = Number(process.env.FIRST_PORT ?? 28_000 + (process.pid % 50) * 40);

async function freePort() {
  const port = nextPort++;
  const isFree = await new Promise((done) => {
    const server = net.createServer().once("error", () => done(false));
    server.listen(port, "127.0.0.1", () => server.close(() => done(true)));
  });
  return isFree ? port : freePort();
}

// Returns the first of some free ports in a row.
async function freePorts(count) {
  const first = await freePort();
  for (let nth = 1; nth < count; nth++) if ((await freePort()) !== first + nth) return freePorts(count);
  return first;
}

// Passes packets on to a port, until it is cut. Each sender gets a socket of its own, so that answers find
// their way back.
async function relay(to) {
  const link = { isCut: false, sockets: new Map() };
  const socket = dgram.createSocket("udp4");
  socket.on("message", (packet, from) => {
    if (link.isCut) return;
    let back = link.sockets.get(from.port);
    if (!back) {
      back = dgram.createSocket("udp4");
      back.on("message", (answer) => link.isCut || socket.send(answer, from.port, from.address));
      link.sockets.set(from.port, back);
    }
    back.send(packet, to, "127.0.0.1");
  });
  await new Promise((done) => socket.bind(0, "127.0.0.1", done));
  link.port = socket.address().port;
  link.close = () => [socket, ...link.sockets.values()].forEach((one) => one.close());
  return link;
}

// Runs a command to its end. The relays work in the meantime.
const run = (...args) => new Promise((done, failed) => {
  execFile(binary, args, { env: {} }, (error, out, problem) => (error ? failed(new Error(`${args.join(" ")}: ${out}${problem}`)) : done(out)));
});

async function startRegions(origin) {
  await run("certs", "init", work, "--regions", REGIONS.join(","));
  const ports = {};
  for (const name of REGIONS) {
    const [api, raft, gossip, console] = [await freePort(), await freePort(), await freePort(), await freePort()];
    ports[name] = { api, raft, gossip, console, http: await freePort() };
  }
  const links = [];
  const processes = [];
  for (const name of REGIONS) {
    const own = ports[name];
    let config = `cluster = "console"\nregion = "${name}"\nnode = 1\ndata-dir = "data-${name}"\n` +
      `http-origins = ["${origin}"]\n[listen]\nhttp = "127.0.0.1:${own.http}"\nconsole = "127.0.0.1:${own.console}"\n` +
      `[access]\nenabled = false\n[tls]\nca = "ca.pem"\ncert = "${name}.pem"\nkey = "${name}-key.pem"\n` +
      `[[nodes]]\nid = 1\napi = "127.0.0.1:${own.api}"\nraft = "127.0.0.1:${own.raft}"\ngossip = "127.0.0.1:${own.gossip}"\n`;
    for (const other of REGIONS.filter((other) => other !== name)) {
      const link = await relay(ports[other].gossip);
      links.push({ between: [name, other], link });
      config += `[[regions]]\nname = "${other}"\ngossip = ["127.0.0.1:${link.port}"]\n`;
    }
    const file = `${work}/${name}.toml`;
    fs.writeFileSync(file, config);
    const log = fs.openSync(`${work}/${name}.log`, "w");
    processes.push(spawn(binary, ["serve", "--config", file], { stdio: ["ignore", log, log], env: {} }));
  }
  const cut = (one, other, isCut) => links
    .filter(({ between }) => between.includes(one) && between.includes(other))
    .forEach(({ link }) => (link.isCut = isCut));
  const stop = async () => {
    const ended = processes.map((child) => new Promise((done) => child.exitCode === null ? child.once("exit", done) : done()));
    processes.forEach((child) => child.kill("SIGTERM"));
    await Promise.race([Promise.all(ended), pause(10_000)]);
    processes.forEach((child) => child.kill("SIGKILL"));
    links.forEach(({ link }) => link.close());
  };
  return { at: (name) => `http://127.0.0.1:${ports[name].api}`, console: ports.eu.console, http: [ports.eu.http, ports.us.http], cut, stop };
}

const get = (port, path, headers) => new Promise((done, failed) => {
  http.get({ host: "127.0.0.1", port, path, headers }, (answer) => {
    answer.resume();
    done(answer.statusCode);
  }).on("error", failed);
});

async function untilReady(port) {
  const until = Date.now() + SOON;
  while ((await get(port, "/readyz").catch(() => 0)) !== 200) {
    assert(Date.now() < until, "the node is not ready");
    await pause(200);
  }
}

async function untilLinked(name) {
  const until = Date.now() + SOON;
  const list = () => run("regions", "list", "--config", `${work}/${name}.toml`).catch(() => "");
  while ((await list()).match(/ direct/g)?.length !== REGIONS.length - 1) {
    assert(Date.now() < until, `${name} lacks a direct link`);
    await pause(200);
  }
}

async function append(regions, region, stream, type, data) {
  await run("append", stream, type, "--data", JSON.stringify(data), "--endpoint", regions.at(region));
}

async function write(regions, rounds) {
  const things = ["tea", "jam", "bread", "salt"];
  for (let nth = 0; nth < rounds; nth++) {
    for (const region of REGIONS) {
      await append(regions, region, `cart-${1 + (nth % 3)}`, "ItemAdded", { sku: things[nth % 4], quantity: 1 + nth });
    }
  }
}

async function findEvents(regions, page, open) {
  const lists = (types) => page.waitForFunction(
    (wanted) => [...document.querySelectorAll(".event b")].map((one) => one.textContent).join() === wanted, types.join(), { timeout: SOON });
  const filter = async (fields) => {
    for (const [label, text] of Object.entries(fields)) await page.getByLabel(label).fill(text);
    await page.getByRole("button", { name: "Filter" }).click();
  };
  await run("schemas", "set", "payment", "examples/schemas/payment.json", "--endpoint", regions.at("eu"));
  await run("import", "examples/ships.ndjson", "--endpoint", regions.at("eu"));
  await open("/streams");
  await page.locator(".names").getByText("ship").waitFor({ timeout: SOON });
  await page.locator(".event").first().waitFor({ timeout: SOON });
  assert.doesNotMatch(await page.locator("main").innerText(), /\$schema/);
  await page.getByRole("link", { name: "Show system events" }).click();
  await filter({ "Only type": "SchemaSet" });
  await lists(["SchemaSet"]);
  await filter({ "Only type": "", "From (local time)": "2015-03-11T02:30", Before: "2015-03-11T02:31" });
  await lists(["Left"]);
  await page.locator(".event summary", { hasText: "Boston" }).click();
  assert.match(await page.locator(".event").innerText(), /2015.*Id\s+[0-9a-f-]{36}/s);
  await open("/streams?category=payment");
  await page.getByText("Schema of payment").click();
  await page.getByText('"minimum"').waitFor({ timeout: SOON });
  await run("residency", "set", "patient", "us", "--endpoint", regions.at("us"));
  await append(regions, "us", "patient-1", "Admitted", { name: "Ada" });
  await run("verify", "--wait", "60", "--endpoint", regions.at("eu"));
  await open("/streams?category=patient");
  await lists(["Admitted"]);
  assert.match(await page.locator(".event").innerText(), /withheld from this region: read it in us/);
  await page.getByText("1 residency rule").click();
  await page.getByText("New payloads of patient stay in us").waitFor({ timeout: SOON });

  // Without `console-appends`, a node takes none.
  assert.equal(await page.getByText("Append an event").count(), 0);
  const data = { stream: "cart-1", type: "Unasked", data: "", id: "" };
  assert.equal((await page.request.post(`http://127.0.0.1:${regions.console}/data/append`, { data })).status(), 403);
}

async function tour(regions, browser) {
  const context = await browser.newContext({ timezoneId: "Asia/Tokyo", viewport: { width: 1440, height: 900 } });
  const page = await context.newPage();
  const complaints = [];
  page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
  page.on("pageerror", (error) => complaints.push(error.message));
  // With a folder in $PAGES, a change of a page needs no build.
  if (process.env.PAGES) {
    await page.route(/\.(js|css|svg)$/, (route) =>
      route.fulfill({ path: process.env.PAGES + new URL(route.request().url()).pathname }));
  }
  const open = (path) => page.goto(`http://127.0.0.1:${regions.console}${path}`, { waitUntil: "domcontentloaded" });
  const sees = (text) => page.getByText(text).first().waitFor({ timeout: SOON });
  const press = (name) => page.getByRole("button", { name, exact: true }).click();
  const heading = (text) => page.locator("h1", { hasText: text }).waitFor({ timeout: SOON });

  // The same page by day and by night, on a desk and on a phone.
  const picture = async (name) => {
    for (const scheme of ["light", "dark"]) {
      await page.emulateMedia({ colorScheme: scheme });
      for (const width of [1440, 390]) {
        await page.setViewportSize({ width, height: width > 400 ? 900 : 844 });
        // The next update draws the map in its new size.
        await pause(1200);
        const excess = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
        assert(excess <= 0, `${name} is ${excess} px too wide for a screen of ${width} px`);
        if (pictures) await page.screenshot({ path: `${pictures}/${name}-${scheme}-${width}.png` });
      }
    }
    await page.emulateMedia({ colorScheme: "light" });
    await page.setViewportSize({ width: 1440, height: 900 });
  };

  await open("/");
  await heading("All regions are in step");
  assert.equal(await page.locator(".link.direct").count(), 3);

  regions.cut("asia", "eu", true);
  await append(regions, "asia", "cart-1", "ItemAdded", { sku: "soap" });
  await page.locator(".link.relayed").waitFor({ state: "attached", timeout: SOON });
  await page.locator(".place.silent").waitFor({ state: "detached", timeout: SOON });
  await picture("regions-relayed");
  regions.cut("asia", "us", true);
  await heading("asia does not answer");
  await append(regions, "eu", "seat-12A", "Booked", { passenger: "Ada", price: 120 });
  await append(regions, "asia", "seat-12A", "Booked", { passenger: "Grace", price: 118 });
  await run("aggregate", "do", "stock-1", "on_hand += 5", "lowest_price offer 1234.00000000000000001", "--endpoint", regions.at("eu"));
  await page.locator(".place.silent").waitFor({ state: "attached", timeout: SOON });
  await heading("The global order waits for asia since");
  await picture("regions-cut");
  await page.getByRole("link", { name: "What to do" }).first().click();
  await heading("A region is silent");
  await open("/region/eu");
  await sees("Node 1 leads");
  await picture("region");
  await open("/proof");
  await page.getByRole("button", { name: "Compare all regions" }).click();
  await heading("eu and us hold the same");

  regions.cut("asia", "eu", false);
  regions.cut("asia", "us", false);
  await open("/");
  await heading("All regions are in step");

  await page.getByRole("link", { name: "Streams", exact: true }).click();
  await heading("All events");
  await sees("not decided");
  await append(regions, "us", "cart-1", "ItemRemoved", { sku: "tea" });
  await page.locator(".event.new", { hasText: "ItemRemoved" }).waitFor({ timeout: SOON });
  await picture("streams");
  await page.getByRole("link", { name: "Global order" }).click();
  await sees("ItemRemoved");
  await page.getByRole("searchbox").fill("cart-2");
  await page.keyboard.press("Enter");
  await page.locator(".names").getByRole("link", { name: "cart-2" }).click();
  await heading("cart-2");
  await findEvents(regions, page, open);

  await page.getByRole("link", { name: "Groups" }).click();
  await run("groups", "create", "tickets", "--category", "seat", "--count-losers", "--endpoint", regions.at("eu"));
  await page.getByRole("link", { name: "tickets" }).click();
  await heading("tickets is 2 events behind");
  await run("groups", "consume", "tickets", "--limit", "1", "--run", "exit 3", "--endpoint", regions.at("eu"));
  await sees("exit status: 3");
  await page.getByLabel("Name of a savepoint").fill("before");
  await press("Reset to savepoint");
  await press("Yes, reset");
  await page.getByRole("alert").getByText("before").waitFor({ timeout: SOON });
  assert.match(complaints.pop(), /status of 40/);
  await press("Save");
  await press("Park");
  await heading("tickets is 1 event behind");
  await picture("groups");
  await press("Replay");
  await heading("tickets is 2 events behind");
  await run("groups", "consume", "tickets", "--limit", "2", "--run", "true", "--endpoint", regions.at("eu"));
  await heading("tickets has caught up");
  await press("Reset to savepoint");
  await press("Yes, reset");
  await heading("tickets is 2 events behind");
  await press("Reset to end");
  await press("Yes, reset");
  await heading("tickets has caught up");
  await press("Reset to savepoint");
  await press("Yes, reset");
  await heading("tickets is 2 events behind");

  await page.getByRole("link", { name: "Timers" }).click();
  await sees("No timer is waiting");
  await run("homes", "declare", "alarm", "eu", "--wait", "--endpoint", regions.at("eu"));
  await run("append", "alarm-<b>", "Rang", "--timer", "wake-1", "--delay", "2hours", "--endpoint", regions.at("us"));
  await sees("alarm-<b>");
  await picture("timers");
  await run("timers", "cancel", "alarm-<b>", "wake-1", "--endpoint", regions.at("us"));
  await sees("No timer is waiting");

  await page.getByRole("link", { name: "Aggregates" }).click();
  await page.getByRole("link", { name: "stock-1" }).click();
  await heading("All regions have the same state");
  await page.getByText("1,234.00000000000000001").first().waitFor({ timeout: SOON });
  const indented = await page.evaluate(
    async (payload) => (await import("/events.js")).payload({ payload }, true),
    '{"b":[1e400,{}],"1":9007199254740993}');
  assert.equal(indented, '{\n  "b": [\n    1e400,\n    {}\n  ],\n  "1": 9007199254740993\n}');
  await picture("aggregates");

  await page.getByRole("link", { name: "Conflicts" }).click();
  await page.getByRole("link", { name: "To decide" }).click();
  await picture("conflicts");
  await page.getByRole("button", { name: "This one counts" }).first().click();
  await page.getByRole("button", { name: "Yes, this one counts" }).click();
  await sees("There is nothing to decide");
  await page.getByRole("link", { name: "All", exact: true }).click();
  await sees("has decided it");

  await page.getByRole("link", { name: "Proof" }).click();
  await page.getByRole("button", { name: "Compare all regions" }).click();
  await heading("All regions hold the same");
  await picture("proof");

  // Without a mouse: the first key press offers the way past the menu, the second one is in the menu.
  await open("/");
  await heading("All regions are in step");
  await page.keyboard.press("Tab");
  assert.equal(await page.evaluate(() => document.activeElement.textContent), "Skip to the content");
  assert.deepEqual(complaints, []);
}

// Starts a node with access control, and logs in over TLS as an administrator and as a clerk.
async function logIn(browser, origin) {
  const httpPort = await freePort();
  const testdata = fs.realpathSync("server/login/testdata");
  const [api, raft, gossip, port] = [await freePort(), await freePort(), await freePort(), await freePort()];
  fs.writeFileSync(`${work}/guarded.toml`, `cluster = "guarded"\nregion = "eu"\nnode = 1\ndata-dir = "data-guarded"\n` +
    `console-appends = true\nhttp-origins = ["${origin}"]\n` +
    `[access.issuers.corp]\nissuer = "https://login.example"\naudience = "anabranch"\nkeys-file = "${testdata}/jwks.json"\n` +
    `[listen]\nhttp = "127.0.0.1:${httpPort}"\nconsole = "127.0.0.1:${port}"\n[tls]\nca = "ca.pem"\ncert = "eu.pem"\nkey = "eu-key.pem"\n` +
    `[[nodes]]\nid = 1\napi = "127.0.0.1:${api}"\nraft = "127.0.0.1:${raft}"\ngossip = "127.0.0.1:${gossip}"\n`);
  const node = spawn(binary, ["serve", "--config", `${work}/guarded.toml`], { stdio: "ignore", env: {} });
  const password = "correct horse";
  const env = { ANABRANCH_ENDPOINT: `https://127.0.0.1:${api}`, ANABRANCH_CA: `${work}/ca.pem`, ANABRANCH_CERT: `${work}/eu.pem`, ANABRANCH_KEY: `${work}/eu-key.pem` };
  const asRegion = (command) => execFileSync(binary, command.split(" "), { env, input: password });
  const visit = async (username, path) => {
    const context = await browser.newContext({ ignoreHTTPSErrors: true, httpCredentials: { username, password } });
    const page = await context.newPage();
    await page.goto(`https://127.0.0.1:${port}${path}`, { waitUntil: "domcontentloaded" });
    return [page, (text) => page.getByText(text).first().waitFor({ timeout: SOON })];
  };
  try {
    await untilReady(port);
    ["allow admins administer", "allow clerks read orders", "assign root admins", "assign ann clerks", "assign corp:alice clerks", "password root", "password ann"]
      .forEach((change) => asRegion(`access ${change}`));
    ["orders-1 OrderPlaced", "wages-1 WageRaised"].forEach((event) => asRegion(`append ${event}`));
    for (const path of ["/", "/data/regions", "/data/live", "/data/events"]) assert.equal(await get(port, path), 401, path);
    assert.equal(await get(port, "/metrics"), 200);
    await inBrowser.withToken(browser, origin, httpPort, fs.readFileSync(`${testdata}/alice.jwt`, "utf8"));

    const [admin, adminSees] = await visit("root", "/access");
    await adminSees("password, role clerks");
    await adminSees("allowed: role clerks gets: read orders");
    await admin.getByLabel("User").fill("ann");
    await admin.getByLabel("Stream or category").fill("wages-1");
    await admin.getByRole("button", { name: "Explain" }).click();
    await adminSees("Denied: no role of ann allows `read wages-1`");
    if (pictures) await admin.screenshot({ path: `${pictures}/access.png` });
    await admin.setViewportSize({ width: 390, height: 844 });
    assert(await admin.evaluate(() => document.documentElement.scrollWidth <= innerWidth), "the page is too wide for a phone");

    const [clerk, clerkSees] = await visit("ann", "/streams");
    await clerkSees("OrderPlaced");
    assert.doesNotMatch(await clerk.locator("main").innerText(), /wage|Append an event/i);
    asRegion("access allow clerks append orders");
    await clerk.reload({ waitUntil: "domcontentloaded" });
    await clerk.getByText("Append an event").click();
    const exact = '{"n": 9007199254740993.10}';
    const submit = async (stream, data, answer) => {
      await clerk.getByLabel("To stream").fill(stream);
      await clerk.getByLabel("Event type").fill("Typed");
      await clerk.getByLabel("Data (JSON)").fill(data);
      await clerk.getByRole("button", { name: "Append" }).click();
      await clerkSees(answer);
    };
    await submit("wages-1", exact, "no role of ann allows `append wages-1`");
    await submit("orders-1", "{n: 1}", "data: is not JSON");
    // The answer is lost, and the person presses the button again.
    await clerk.route("**/data/append", (route) => route.fetch().then(() => route.abort()), { times: 1 });
    await submit("orders-1", exact, "this node does not answer");
    await submit("orders-1", exact, "Appended as orders-1@1");
    await clerkSees(exact);
    if (pictures) await clerk.screenshot({ path: `${pictures}/append.png` });
    await clerk.getByRole("link", { name: "Access" }).click();
    await clerkSees("Not shown: no role of ann allows `administer`");
    asRegion("access remove user ann");
    await clerkSees("the user or the password is wrong");
  } finally {
    node.kill("SIGKILL");
  }
}

async function main() {
  const origin = await inBrowser.site();
  const regions = await startRegions(origin);
  let browser;
  try {
    await untilReady(regions.console);
    for (const name of REGIONS) await untilLinked(name);
    await run("conflicts", "policy", "seat", "resolver", "--groups-count-losers", "--endpoint", regions.at("eu"));
    await run("aggregate", "define", "examples/definitions/stock.toml", "--endpoint", regions.at("eu"));
    await write(regions, 6);
    await run("verify", "--wait", "60", "--endpoint", regions.at("eu"));
    assert.equal(await get(regions.console, "/data/regions", { host: "evil.example" }), 403);
    browser = await chromium.launch({ executablePath: "/usr/bin/chromium" });
    const devPort = await freePorts(7);
    await Promise.all([tour(regions, browser), checkContract(binary, work, devPort)]);
    await inBrowser.failOver(browser, origin, regions.http);
    await logIn(browser, origin);
    console.log("the console shows three regions, a cut, and what comes of it; each user sees what a rule allows");
  } catch (error) {
    for (const name of REGIONS) console.error(fs.readFileSync(`${work}/${name}.log`, "utf8").split("\n").slice(-12).join("\n"));
    throw error;
  } finally {
    await browser?.close();
    await regions.stop();
  }
}

main().then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
