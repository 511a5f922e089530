// Sessions: everything that a client has written and seen.
//
// Tokens are opaque, but several tokens in a row are a valid token. The token of an answer covers the tokens of
// its request, and replaces them. So a session holds one token for each call that ran at the same time.

/** Most tokens in one request. A node accepts 16 KiB. */
const TOKENS_MAX = 16;

export class Session {
  private readonly held = new Map<string, Buffer>();
  private combining?: Promise<void>;

  /** Adds the token of an answer, and removes the tokens that it covers. */
  add(token: Buffer, covered: Buffer[]): void {
    if (token.length === 0) return;
    for (const each of covered) this.held.delete(each.toString("hex"));
    this.held.set(token.toString("hex"), token);
  }

  /** Returns the tokens for a request. If there are too many, `combine` makes one out of several. */
  async tokens(combine: (tokens: Buffer) => Promise<Buffer>): Promise<Buffer[]> {
    while (this.held.size > TOKENS_MAX) {
      if (!this.combining) {
        const some = [...this.held.values()].slice(0, TOKENS_MAX);
        this.combining = combine(Buffer.concat(some))
          .then((token) => this.add(token, some))
          .finally(() => (this.combining = undefined));
      }
      await this.combining;
    }
    return [...this.held.values()];
  }
}
