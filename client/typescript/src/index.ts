// Client of Anabranch, an event store that several regions write at once. Start with `Client`.
export { Client } from "./client.js";
export * from "./errors.js";
export * from "./types.js";
