// Sessions: everything that a client has written and seen.
//
// Tokens are opaque, but several tokens in a row are a valid token. The token of an answer covers the tokens of
// its request, and replaces them. So a session holds one token for each call that ran at the same time. Appends are
// the exception: the token of an append also covers the earlier events of its origin, so one token serves for many.
//
// A session may begin with the tokens of a browser's cookies. Some of those may be of another installation.

/** Most tokens in one request, and the bytes that a node accepts. Tokens grow with the regions and shards. */
const TOKENS_MAX = 16;
const BYTES_MAX = 16 * 1024;

interface Held {
  token: Buffer;
  /** Set if the token covers only this version of the session, and the events of one origin up to an append. */
  append?: { version: number; origin: string; seq: number };
}

export class Session {
  /** Time at which events were last given up, by `performance.now()`. */
  gaveUpAt: number = -Infinity;
  hasCookies = false;
  /** Tokens of the cookies, until a node has accepted them. The session holds them as one token. */
  unchecked: Buffer[] = [];
  private held: Held[] = [];
  /** Number of changes so far. A later version covers an earlier one, except for events that were given up. */
  private version = 0;
  /** Version of each list that `tokens` has returned. */
  private readonly versions = new WeakMap<Buffer[], number>();
  private combining?: Promise<void>;

  beginWithCookies(tokens: Buffer[]): void {
    this.replace([], Buffer.concat(tokens));
    this.hasCookies = true;
    this.unchecked = tokens;
  }

  /** Removes tokens of cookies, and keeps the others. */
  dropCookies(foreign: Buffer[]): void {
    const kept = this.unchecked.filter((each) => !foreign.includes(each));
    this.replace([Buffer.concat(this.unchecked)], Buffer.concat(kept));
    this.unchecked = kept;
  }

  /** Adds the token of an answer, and removes the tokens that it covers. */
  add(token: Buffer, covered: Buffer[]): void {
    if (token.length > 0) this.replace(covered, token);
  }

  /** Does as `add`, for a token that covers only `sent` and the events of `origin` up to the append at `seq`. */
  addAppend(token: Buffer, sent: Buffer[], origin: string, seq: number): void {
    const version = this.versions.get(sent);
    if (version === undefined || token.length === 0) return this.add(token, sent);
    const added = { token, append: { version, origin, seq } };
    this.remove([...sent, token]);
    this.held = this.held.filter((each) => !covers(added, each));
    if (!this.held.some((each) => covers(each, added))) this.held.push(added);
  }

  /** Removes tokens, even if the new one covers less or is empty. */
  replace(old: Buffer[], token: Buffer): void {
    this.remove(old);
    if (token.length > 0 && !this.has(token)) this.held.push({ token });
  }

  /** Returns all tokens, as one list for each request that they need. There is at least one list. */
  parts(): Buffer[][] {
    const tokens = this.all();
    const most = this.most();
    const length = Math.ceil(tokens.length / most) || 1;
    return Array.from({ length }, (_, nth) => tokens.slice(nth * most, (nth + 1) * most));
  }

  /** Returns the tokens for a request. If there are too many, `combine` makes one out of several. */
  async tokens(combine: (tokens: Buffer) => Promise<Buffer>): Promise<Buffer[]> {
    while (this.held.length > this.most()) {
      if (!this.combining) {
        const some = this.all().slice(0, this.most());
        this.combining = combine(Buffer.concat(some))
          .then((token) => this.add(token, some))
          .finally(() => (this.combining = undefined));
      }
      await this.combining;
    }
    const tokens = this.all();
    this.versions.set(tokens, this.version);
    return tokens;
  }

  private all(): Buffer[] {
    return this.held.map((each) => each.token);
  }

  private has(token: Buffer): boolean {
    return this.held.some((each) => each.token.equals(token));
  }

  private remove(tokens: Buffer[]): void {
    this.version += 1;
    this.held = this.held.filter(({ token }) => !tokens.some((each) => each.equals(token)));
    if (this.unchecked.length > 0 && !this.has(Buffer.concat(this.unchecked))) this.unchecked = [];
  }

  private most(): number {
    const longest = this.held.reduce((bytes, { token }) => Math.max(bytes, token.length), 1);
    return Math.max(2, Math.min(TOKENS_MAX, Math.floor(BYTES_MAX / longest)));
  }
}

function covers({ append: one }: Held, { append: other }: Held): boolean {
  return !!one && !!other && one.origin === other.origin && one.seq >= other.seq && one.version >= other.version;
}
