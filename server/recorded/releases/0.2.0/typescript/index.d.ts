export { Client } from "./client.js";
export * from "./errors.js";
export * from "./types.js";
