// Does what retries.py does, with the TypeScript client.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { promisify } from "node:util";
import { Client, event } from "../../../client/typescript/dist/index.js";
import { Transactions } from "../../../client/typescript/dist/rpc.js";
import { checkSharing } from "./sharing.mjs";

const grpc = createRequire(new URL("../../../client/typescript/", import.meta.url))("@grpc/grpc-js");
const asked = [];
const node = new grpc.Server();
node.addService(Transactions, {
  Prepare({ request }, answer) {
    const isFirst = asked.push(request) === 1;
    answer(isFirst ? { code: grpc.status.UNAVAILABLE, details: "the answer is lost" } : null, {});
  },
});
const port = await promisify(node.bindAsync.bind(node))("127.0.0.1:0", grpc.ServerCredentials.createInsecure());
const client = new Client([`http://127.0.0.1:${port}`], { timeoutMs: 60_000, attemptTimeoutMs: 30_000 });
await client.prepareTransaction("sink", [event("total-1", "Counted", {})]);
client.close();
node.forceShutdown();
const [first, retry] = asked;
assert.deepEqual([first.firstSentMsAgo, first.id], [0, retry.id]);
assert(retry.firstSentMsAgo > 0);
await checkSharing();
