// Sessions: everything that a client has written and seen.
//
// Tokens are opaque, but several tokens in a row are a valid token. The token of an answer covers the tokens of
// its request, and replaces them. So a session holds one token for each call that ran at the same time.
//
// A session may begin with the tokens of a browser's cookies. Some of those may be of another installation.

/** Most tokens in one request, and the bytes that a node accepts. Tokens grow with the regions and shards. */
const TOKENS_MAX = 16;
const BYTES_MAX = 16 * 1024;

export class Session {
  /** Time at which events were last given up, by `performance.now()`. */
  gaveUpAt: number = -Infinity;
  hasCookies = false;
  /** Tokens of the cookies, until a node has accepted them. The session holds them as one token. */
  unchecked: Buffer[] = [];
  private readonly held = new Map<string, Buffer>();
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

  /** Removes tokens, even if the new one covers less or is empty. */
  replace(old: Buffer[], token: Buffer): void {
    for (const each of old) this.held.delete(each.toString("hex"));
    if (!this.held.has(Buffer.concat(this.unchecked).toString("hex"))) this.unchecked = [];
    if (token.length > 0) this.held.set(token.toString("hex"), token);
  }

  /** Returns all tokens, as one list for each request that they need. There is at least one list. */
  parts(): Buffer[][] {
    const tokens = [...this.held.values()];
    const most = this.most();
    const length = Math.ceil(tokens.length / most) || 1;
    return Array.from({ length }, (_, nth) => tokens.slice(nth * most, (nth + 1) * most));
  }

  /** Returns the tokens for a request. If there are too many, `combine` makes one out of several. */
  async tokens(combine: (tokens: Buffer) => Promise<Buffer>): Promise<Buffer[]> {
    while (this.held.size > this.most()) {
      if (!this.combining) {
        const some = [...this.held.values()].slice(0, this.most());
        this.combining = combine(Buffer.concat(some))
          .then((token) => this.add(token, some))
          .finally(() => (this.combining = undefined));
      }
      await this.combining;
    }
    return [...this.held.values()];
  }

  private most(): number {
    const longest = [...this.held.values()].reduce((bytes, token) => Math.max(bytes, token.length), 1);
    return Math.max(2, Math.min(TOKENS_MAX, Math.floor(BYTES_MAX / longest)));
  }
}
