// Called by scripts/console.cjs: uses the HTTP API from pages in a browser.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const http = require("node:http");
const net = require("node:net");

const SOON = { timeout: 60_000 };

async function listen(server) {
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

// Serves an empty page, and returns its origin.
const site = () => listen(http.createServer((_, answer) => answer.setHeader("content-type", "text/html").end()));

async function follow(browser, origin, url) {
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  await page.goto(origin);
  await page.evaluate((at) => {
    window.got = [];
    window.source = new EventSource(at);
    window.source.onmessage = ({ data }) => window.got.push(JSON.parse(data));
  }, url);
  return page;
}

async function gets(page, types) {
  await page.waitForFunction((last) => window.got.some(({ type }) => type === last), types.at(-1), SOON);
  assert.deepEqual(await page.evaluate(() => window.got.map(({ type }) => type)), types);
}

async function isRefused(page) {
  await page.waitForFunction(() => window.source.readyState === EventSource.CLOSED, null, SOON);
  assert.deepEqual(await page.evaluate(() => window.got), []);
}

// A load balancer moves a subscriber from one region to another. Only `origin` is listed at the nodes.
async function failOver(browser, origin, [first, second]) {
  let target = first;
  const sockets = [];
  const balancer = await listen(net.createServer((socket) => {
    const node = net.connect(target, "127.0.0.1");
    for (const end of [socket, node]) sockets.push(end.on("error", () => end.destroy()));
    socket.pipe(node).pipe(socket);
  }));
  const direct = `http://127.0.0.1:${first}/v1`;
  const post = (page, path, body, options) => page.evaluate(
    async ([url, request]) => (await fetch(url, request)).status,
    [`${direct}/${path}`, { method: "POST", body: JSON.stringify(body, null, 2), ...options }]);
  const event = (type) => ({ events: [{ type, data: { text: "\n\ndata: {}" } }] });
  const page = await follow(browser, origin, `${balancer}/v1/streams/chat-a%2Fb/follow?from=start`);
  const append = async (type) =>
    assert.equal(await post(page, "streams/chat-a%2Fb", event(type), { headers: { "idempotency-key": type } }), 200);
  await append("First");
  await gets(page, ["First"]);

  const stranger = await follow(browser, await site(), `${direct}/events/follow`);
  await isRefused(stranger);
  await post(stranger, "streams/chat-a%2Fb", event("FromAnotherSite"), { mode: "no-cors" });

  target = second;
  sockets.splice(0).forEach((socket) => socket.destroy());
  await append("Second");
  await gets(page, ["First", "Second"]);

  const watcher = await follow(browser, origin, `${balancer}/v1/aggregates/stock-9/follow`);
  await post(page, "aggregates/stock-9", { operations: [{ field: "on_hand", do: "increment", by: 2 }] });
  await watcher.waitForFunction(() => window.got.at(-1)?.value.on_hand === 2, null, SOON);
}

// The token's user may read `orders`.
async function withToken(browser, origin, port, token) {
  const url = `https://127.0.0.1:${port}/v1/categories/orders/follow`;
  await gets(await follow(browser, origin, `${url}?access_token=${token}`), ["OrderPlaced"]);
  await isRefused(await follow(browser, origin, url));
}

module.exports = { site, failOver, withToken };
