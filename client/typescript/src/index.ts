// Client of Anabranch, an event store that several regions write at once. Start with `Client`.
export type { Classes } from "./classes.js";
export { Client } from "./client.js";
export type { ConflictOptions, Conflicts, EventRun, FoundConflict, Policy } from "./conflicts.js";
export type { Connection, PostgresConnection, SqliteConnection } from "./database.js";
export * from "./errors.js";
export { type CookieOptions, sessionMiddleware } from "./middleware.js";
export {
  AggregateProjection, type AggregateProjectionOptions, Projection, type ProjectionOptions, type ProjectionProblem,
  type ProjectionStatus,
} from "./projection.js";
export { StateCache } from "./states.js";
export { DevStore, type DevStoreOptions } from "./testing.js";
export { cancelTimer, cancelTimers, type Due, schedule, type Timer } from "./timers.js";
export { type Decoded, EventTypes, type Parsers } from "./typed.js";
export * from "./types.js";
