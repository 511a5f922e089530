export type { Classes } from "./classes.js";
export { Client } from "./client.js";
export type { ConflictOptions, Conflicts, EventRun, FoundConflict, Policy } from "./conflicts.js";
export * from "./errors.js";
export { DevStore, type DevStoreOptions } from "./testing.js";
export * from "./types.js";
