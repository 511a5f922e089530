// Does what sessions.py does, with the TypeScript client.
import assert from "node:assert";
import { Session } from "../../../client/typescript/dist/session.js";

const session = new Session();
for (let nth = 0; nth < 12; nth++) session.add(Buffer.alloc(3000, nth), []);
const combined = [];
const tokens = await session.tokens(async (tokens) => Buffer.alloc(3000, 100 + combined.push(tokens)));
assert([...combined, Buffer.concat(tokens)].every((request) => request.length <= 16 * 1024));
for (let nth = 0; nth < 12; nth++) assert(Buffer.concat([...combined, ...tokens]).includes(nth));
