import type { IncomingMessage, ServerResponse } from "node:http";
import type { Client } from "./client.js";
export interface CookieOptions {
    maxAgeMs?: number;
    domain?: string;
}
type Middleware = (request: IncomingMessage & {
    secure?: boolean;
}, response: ServerResponse & {
    locals: Record<string, any>;
}, next: () => void) => void;
export declare function sessionMiddleware(client: Client, options?: CookieOptions): Middleware;
export {};
