// Sessions in cookies, for Express (docs/develop/web-applications.md).
//
// A browser sends requests side by side, and their answers come in any order. So each token has a cookie of its own, and
// an answer removes only the cookies that its token covers, and those of another installation.
import { createHash } from "node:crypto";
import type { IncomingMessage, ServerResponse } from "node:http";
import * as check from "./checks.js";
import type { Client } from "./client.js";

const COOKIE = /(?:^|;)\s*(anabranch-[0-9a-f]{12}(?:-[0-9])?)=([A-Za-z0-9_-]+)\s*(?=;|$)/g;
/** Browsers drop a cookie of more than 4,096 bytes. */
const PIECE = /.{1,3800}/g;

export interface CookieOptions {
  /** Time that a cookie lasts after the session's last change. Default: 15 minutes. */
  maxAgeMs?: number;
  /** Domain of the cookies, if regions have their own host names. */
  domain?: string;
}

type Middleware = (
  request: IncomingMessage & { secure?: boolean }, response: ServerResponse & { locals: Record<string, any> }, next: () => void,
) => void;

/** Returns a middleware that gives each request a client with the browser's session, as `response.locals.anabranch`. */
export function sessionMiddleware(client: Client, options: CookieOptions = {}): Middleware {
  check.cookieOptions("options", options);
  const maxAge = Math.ceil((options.maxAgeMs ?? 900_000) / 1000);
  const shared = `; Path=/; HttpOnly; SameSite=Lax${options.domain ? `; Domain=${options.domain}` : ""}`;
  return (request, response, next) => {
    const cookies = new Map([...(request.headers.cookie ?? "").matchAll(COOKIE)].map(([, name, value]) => [name, value]));
    const given = tokensIn(cookies);
    const own = client.withSession();
    const { session } = own["calls"];
    session.beginWithCookies(given);
    const attributes = shared + (request.secure ? "; Secure" : "");
    const { writeHead } = response;
    response.writeHead = function (this: typeof response, ...args: unknown[]) {
      const tokens = session.parts().flat();
      if (!Buffer.concat(tokens).equals(Buffer.concat(given))) {
        const fresh = new Map(tokens.flatMap(cookiesOf));
        const lines = [...cookies.keys()].filter((name) => !fresh.has(name)).map((name) => `${name}=; Max-Age=0`);
        for (const [name, value] of fresh) lines.push(`${name}=${value}; Max-Age=${maxAge}`);
        // Headers in the arguments would replace ours.
        const headers = args.at(-1);
        if (typeof headers === "object" && headers !== null) args[args.length - 1] = withoutCookies(headers, this);
        this.appendHeader("Set-Cookie", lines.map((line) => line + attributes));
      }
      return Reflect.apply(writeHead, this, args);
    };
    response.locals.anabranch = own;
    next();
  };
}

/** Returns the headers of a call of `writeHead` in their own form. Its cookies are set on the response instead. */
function withoutCookies(headers: object, response: ServerResponse): object {
  const flat: unknown[] = Array.isArray(headers) ? headers : Object.entries(headers).flat();
  const pairs = flat.flatMap((name, at) => (at % 2 === 0 ? [[String(name), flat[at + 1]] as const] : []));
  const cookies = pairs.filter(([name]) => name.toLowerCase() === "set-cookie");
  if (cookies.length === 0) return headers;
  response.setHeader("Set-Cookie", cookies.flatMap(([, value]) => value).map(String));
  const others = pairs.filter((pair) => !cookies.includes(pair));
  return Array.isArray(headers) ? others.flat() : Object.fromEntries(others);
}

function nameOf(text: string): string {
  return `anabranch-${createHash("sha256").update(text).digest("hex").slice(0, 12)}`;
}

function cookiesOf(token: Buffer): [string, string][] {
  const text = token.toString("base64url");
  return (text.match(PIECE) ?? []).map((piece, nth): [string, string] => [nameOf(text) + (nth ? `-${nth}` : ""), piece]);
}

/** Returns the tokens that fit their names. The others are damaged. */
function tokensIn(cookies: Map<string, string>): Buffer[] {
  const texts = new Map<string, string>();
  for (const name of [...cookies.keys()].sort()) {
    const first = name.slice(0, nameOf("").length);
    texts.set(first, (texts.get(first) ?? "") + cookies.get(name));
  }
  const whole = [...texts].filter(([name, text]) => name === nameOf(text));
  return whole.map(([, text]) => Buffer.from(text, "base64url"));
}
