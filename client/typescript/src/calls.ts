// Sends requests with the session, to as many nodes and regions as necessary.
import { setTimeout as sleep } from "node:timers/promises";
import { Metadata } from "@grpc/grpc-js";
import { Attempts, type Policy } from "./attempts.js";
import { toLost } from "./dots.js";
import { Refused, Unavailable } from "./errors.js";
import { isHealthy } from "./health.js";
import type { Regions } from "./regions.js";
import { Events, type Method, refusalOf, Residency } from "./rpc.js";
import { Session } from "./session.js";
import type { GivenUp, GiveUpOptions, LostEvents } from "./types.js";

/** Time between two checks of the own region, and so the longest time that it may be behind when the client returns. */
const CHECK_EVERY_MS = 2000;
/** Field that a node names when it refuses a token of another installation. */
const FOREIGN = "session_token.installation";
/** Time after which the check of a cookie begins no new attempt. */
const COOKIE_CHECK_WITHIN_MS = 1000;

export type WithToken = { sessionToken: Buffer };
/** Request, or a function that makes one for each attempt. */
export type Request<R> = NoInfer<R> | (() => NoInfer<R>);

/** Without `attempts`, a request counts as a read that any region may answer. */
export class Calls {
  constructor(
    readonly regions: Regions,
    readonly session: Session,
    readonly timeoutMs: number,
    readonly attemptTimeoutMs: number,
    /** True for a client from `withSession`. */
    readonly isSideSession = false,
  ) {}

  with(changes: Partial<Calls>): Calls {
    const { regions, session, timeoutMs, attemptTimeoutMs, isSideSession } = { ...this, ...changes };
    return new Calls(regions, session, timeoutMs, attemptTimeoutMs, isSideSession);
  }

  withSession(token?: Uint8Array): Calls {
    const session = new Session();
    if (token) session.add(Buffer.from(token), []);
    return this.with({ session, isSideSession: true });
  }

  /** Begins a call. */
  attempts(policy: Partial<Policy> = {}): Attempts {
    const { regions, timeoutMs, isSideSession } = this;
    this.checkOwnRegion();
    return new Attempts(regions, { timeoutMs, isSideSession, ...policy });
  }

  tokens(): Promise<Buffer[]> {
    return this.session.tokens((tokens) => this.combine(tokens));
  }

  /** Drops the cookies of other installations, unless a node has already accepted the session. */
  async checkCookies(): Promise<void> {
    const cookies = this.session.unchecked;
    if (cookies.length < 2 || (await this.isForeign(Buffer.concat(cookies)))) await this.dropForeign();
  }

  /** Does as `Attempts.failed`, and returns the tokens for the next attempt. They lack any foreign cookie. */
  async failed(error: unknown, attempts: Attempts, sent: Buffer[]): Promise<Buffer[]> {
    if (this.session.hasCookies && refusalOf(error).invalid?.field === FOREIGN) {
      await this.dropForeign();
      const tokens = await this.tokens();
      if (!Buffer.concat(tokens).equals(Buffer.concat(sent))) return tokens;
      if (this.session.unchecked.length > 0) {
        await attempts.moveOn(new Unavailable("no node has told which cookie is of another installation", {}));
        return sent;
      }
    }
    await attempts.failed(error);
    return sent;
  }

  /** Makes a change in any region. */
  write<R, A extends WithToken>(method: Method<R, A>, request: Request<R>, metadata?: Metadata): Promise<A> {
    return this.call(method, request, this.attempts({ writes: true }), metadata);
  }

  /** Makes a change in the own region. */
  writeHere<R, A extends WithToken>(method: Method<R, A>, request: Request<R>): Promise<A> {
    return this.call(method, request, this.attempts({ only: this.regions.own, writes: true }));
  }

  /** Returns the answer to a request, and adds its token to the session. */
  async call<R, A extends WithToken>(
    method: Method<R, A>, request: Request<R>, attempts?: Attempts, metadata?: Metadata,
  ): Promise<A> {
    const { answer, tokens } = await this.ask(method, request, attempts, metadata);
    this.session.add(answer.sessionToken, tokens);
    return answer;
  }

  /** Returns the answer to a request, and the session tokens that were sent with it. */
  async ask<R, A>(
    method: Method<R, A>, request: Request<R>, attempts = this.attempts(), metadata?: Metadata,
  ): Promise<{ answer: A; tokens: Buffer[] }> {
    return this.repeat(method, request, await this.tokens(), attempts, metadata);
  }

  /** Removes lost events from the session and a cursor. It combines no tokens, since that needs their events. */
  async giveUp({ cursor, missing }: GiveUpOptions): Promise<GivenUp> {
    const lost: LostEvents[] = [];
    await this.checkCookies();
    for (const part of this.session.parts()) {
      const { answer, tokens } = await this.repeat(Events.GiveUp, { cursor, missing }, part, this.attempts());
      this.session.replace(tokens, answer.sessionToken);
      if (cursor?.length) cursor = answer.cursor;
      lost.push(...answer.lost.map(toLost));
    }
    if (lost.length > 0) this.session.gaveUpAt = performance.now();
    // Several requests may name the same first event, each with its own last one.
    lost.sort((one, other) => one.last - other.last);
    const longest = new Map(lost.map((each) => [[each.region, each.incarnation, each.shard, each.first].join(), each]));
    return { cursor, lost: [...longest.values()] };
  }

  /** Yields answers. After a failure it yields `gap`, if given, and calls `request` for the place to continue. */
  async *stream<R, A extends WithToken, Gap = never>(
    { path, requestSerialize, responseDeserialize }: Method<R, A>,
    request: () => NoInfer<R>,
    attempts: Attempts,
    { endless, gap }: { endless?: true; gap?: Gap } = {},
  ): AsyncGenerator<A | Gap, void> {
    let tokens = await this.tokens();
    attempts.restart();
    for (;;) {
      const message = { ...request(), sessionToken: Buffer.concat(tokens) };
      const call = attempts.node.makeServerStreamRequest(
        path, requestSerialize, responseDeserialize, message, new Metadata(),
      );
      const { reads } = attempts.region;
      reads.add(call);
      // gRPC has no time limit for connecting, and its pings begin only afterwards.
      const connecting = setTimeout(() => call.cancel(), this.attemptTimeoutMs);
      call.on("metadata", () => clearTimeout(connecting));
      let answered = false;
      let hasReturned = false;
      try {
        const answers: AsyncIterator<A> = call[Symbol.asyncIterator]();
        while (!hasReturned) {
          const { done, value: answer } = await attempts.watching(answers.next(), call);
          if (done) break;
          answered = true;
          attempts.answered();
          if (!answer.sessionToken.equals(Buffer.concat(tokens))) {
            this.session.add(answer.sessionToken, tokens);
            tokens = [answer.sessionToken];
          }
          yield answer as Awaited<A>;
          if (endless) {
            this.checkOwnRegion();
            hasReturned = attempts.followClient();
          }
        }
        if (!endless) return;
        if (hasReturned) continue;
        if (answered) attempts.restart();
        await attempts.moveOn(new Unavailable("the node ended the call", {}));
      } catch (error) {
        if (answered) attempts.restart();
        tokens = await this.failed(error, attempts, tokens);
      } finally {
        clearTimeout(connecting);
        reads.delete(call);
        // The cancellation is an error of the stream, which nobody reads any more.
        call.on("error", () => {});
        call.cancel();
      }
      if (gap !== undefined) yield gap;
    }
  }

  private async repeat<R, A>(
    method: Method<R, A>, request: Request<R>, tokens: Buffer[], attempts: Attempts, metadata?: Metadata,
  ): Promise<{ answer: A; tokens: Buffer[] }> {
    attempts.restart();
    const firstSent = performance.now();
    for (;;) {
      const message = {
        ...(request instanceof Function ? request() : request),
        sessionToken: Buffer.concat(tokens),
        firstSentMsAgo: attempts.inDoubt ? Math.ceil(performance.now() - firstSent) + 1 : 0,
      };
      try {
        const answer = await attempts.send(method, message, this.attemptTimeoutMs, metadata);
        attempts.answered();
        return { answer, tokens };
      } catch (error) {
        tokens = await this.failed(error, attempts, tokens);
      }
    }
  }

  /** Returns one token that covers several. A subscription at the end answers with one at once. */
  private async combine(tokens: Buffer, policy?: Policy): Promise<Buffer> {
    const request = () => ({ all: {}, end: {}, follow: true });
    const frames = this.withSession(tokens).stream(Events.Read, request, this.attempts(policy));
    for await (const frame of frames) return frame.sessionToken;
    throw new Error("a subscription ended without an answer");
  }

  private async dropForeign(): Promise<void> {
    const cookies = this.session.unchecked;
    const areForeign = await Promise.all(cookies.map((each) => this.isForeign(each)));
    this.session.dropCookies(cookies.filter((_, nth) => areForeign[nth]));
  }

  /** Returns true if a node refuses a token as that of another installation. After other failures, it is false. */
  private async isForeign(token: Buffer): Promise<boolean> {
    try {
      // This call is cheap, and needs no permission.
      await this.withSession(token).ask(Residency.List, {}, this.attempts({ timeoutMs: COOKIE_CHECK_WITHIN_MS }));
      return false;
    } catch (error) {
      return error instanceof Refused && error.refusal.invalid?.field === FOREIGN;
    }
  }

  /** Lets a client that has moved find out if it can return, without putting a call at risk. */
  private checkOwnRegion(): void {
    const { regions } = this;
    if (regions.present === regions.own || regions.checking) return;
    regions.checking = true;
    this.returnIfHealthy().catch(() => {}).finally(() => (regions.checking = false));
  }

  private async returnIfHealthy(): Promise<void> {
    const { own } = this.regions;
    const seen = Buffer.concat(await this.tokens());
    await sleep(CHECK_EVERY_MS, undefined, { ref: false });
    // Only a node that holds the session answers this. Further attempts would keep the process from ending.
    await this.combine(seen, { only: own, timeoutMs: 0 });
    if (await isHealthy(own.current, this.attemptTimeoutMs)) this.regions.present = own;
  }
}
