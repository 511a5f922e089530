// Carries the appends of a busy client to one node, in one call of AppendMany. A call of its own would cost more than
// a small append. OperateMany does the same for operations, and has messages of the same form.
//
// The shared call opens in the background, and takes appends only once the node has accepted it. So all errors of
// connecting and logging in come from Append, and a proxy that cannot carry AppendMany causes none.
import { type Client as Node, type ClientDuplexStream, Metadata, status as Code } from "@grpc/grpc-js";
import type { _anabranch_v1_AppendManyResponse_Failed__Output as Failed, AppendManyResponse__Output }
  from "./generated/anabranch/v1/AppendManyResponse.js";
import type { AppendResponse__Output as Answer } from "./generated/anabranch/v1/AppendResponse.js";
import type { NumberedAppend as Numbered } from "./generated/NumberedAppend.js";
import { Events, type Method, NumberedAppend, type OnStart, STATUS_DETAILS, unary } from "./rpc.js";
import type { Login } from "./types.js";
import { TIMER_MS_MAX } from "./watchdog.js";

/** Time without appends after which the shared call ends. Until then, it keeps the process alive. */
const IDLE_MS = 50;
/** Time for which one shared call takes appends. Proxies limit how long a call lasts. */
const USED_FOR_MS = 10_000;
/** Largest append in a shared call. A larger one would delay the others, and end them all if it broke the node's limit. */
const BYTES_MAX = 32 * 1024;
/** Codes after which the node may take no more appends from the shared call. */
const ENDING = [Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.UNAUTHENTICATED];

export class Appender<R> {
  private readonly encoded: Method<Buffer, Answer>;
  private shared?: SharedCall;
  private running = 0;
  /** Time at which the last append ended, if the node acknowledged it. */
  private acknowledgedAt = -Infinity;
  private opensFrom = 0;
  private idle?: NodeJS.Timeout;

  /** `method` is Append or Operate. */
  constructor(private readonly node: Node, private readonly method: Method<R, Answer>, private readonly login?: Login) {
    this.encoded = { ...method, requestSerialize: (bytes) => bytes };
  }

  /** Makes one attempt of an append. It ends as a call of the method does. All attempts must have the same metadata. */
  async send(request: R, limitMs: number, metadata: Metadata, onStart: OnStart): Promise<Answer> {
    const bytes = this.method.requestSerialize(request);
    const shared = bytes.length <= BYTES_MAX && this.share(metadata);
    this.running += 1;
    try {
      const answer = await (shared
        ? shared.send(bytes, limitMs, onStart)
        : unary(this.node, this.encoded, bytes, limitMs, metadata, onStart));
      this.acknowledgedAt = performance.now();
      return answer;
    } catch (error) {
      if (ENDING.includes(Object(error).code)) this.close();
      throw error;
    } finally {
      this.running -= 1;
      if (this.running === 0) this.idle?.refresh();
    }
  }

  /** Ends the shared call. Its appends still get their answers. */
  close(): void {
    this.acknowledgedAt = -Infinity;
    // A node or a proxy that does not accept the call is left alone for a while.
    if (this.shared?.hasFailedToOpen()) this.opensFrom = performance.now() + USED_FOR_MS;
    this.shared?.retire();
    clearTimeout(this.idle);
    this.shared = this.idle = undefined;
  }

  /** Returns the shared call if it takes an append now. Begins to open one if the client is busy. */
  private share(metadata: Metadata): SharedCall | undefined {
    const now = performance.now();
    const { shared } = this;
    if (shared) {
      const token = this.token();
      if (shared.hasEnded || now - shared.since >= USED_FOR_MS || token === undefined || token !== shared.token) this.close();
      else if (shared.isOpen) return shared;
    } else if ((this.running > 0 || now - this.acknowledgedAt < IDLE_MS) && now >= this.opensFrom) {
      this.shared = new SharedCall(this.node, `${this.method.path}Many`, metadata.clone(), this.token());
      this.idle = setTimeout(() => this.running === 0 && this.close(), IDLE_MS).unref();
    }
    return undefined;
  }

  /** Returns the present token of the log-in, or undefined if the application fails to give one. */
  private token(): string | undefined {
    try {
      return this.login && "token" in this.login ? this.login.token() : "";
    } catch {
      return undefined;
    }
  }
}

interface Waiting {
  resolve(answer: Answer): void;
  reject(error: Error): void;
  timer: NodeJS.Timeout;
}

/** One call of AppendMany or OperateMany. */
class SharedCall {
  readonly since = performance.now();
  isOpen = false;
  hasEnded = false;
  private isRetired = false;
  /** True if the node may still owe an answer that nobody waits for. */
  private hasAbandoned = false;
  private number = 0;
  private readonly waiting = new Map<number, Waiting>();
  private readonly call: ClientDuplexStream<Numbered, AppendManyResponse__Output>;

  constructor(node: Node, path: string, metadata: Metadata, readonly token?: string) {
    const { responseDeserialize } = Events.AppendMany;
    this.call = node.makeBidiStreamRequest(path, NumberedAppend.serialize, responseDeserialize, metadata);
    this.call.on("metadata", () => (this.isOpen = true));
    this.call.on("data", (answer) => this.deliver(answer));
    this.call.on("error", (error) => this.ended(error.message));
    this.call.on("end", () => this.ended("the node ended the call"));
  }

  hasFailedToOpen(): boolean {
    return this.hasEnded && !this.isOpen;
  }

  send(append: Buffer, limitMs: number, onStart: OnStart): Promise<Answer> {
    const number = ++this.number;
    const withinMs = Math.min(Math.max(Math.ceil(limitMs), 1), TIMER_MS_MAX);
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => this.abandon(number, Code.DEADLINE_EXCEEDED, `no answer in ${withinMs} ms`), withinMs);
      this.waiting.set(number, { resolve, reject, timer });
      this.call.write({ number, withinMs, append });
      onStart({ cancel: () => this.abandon(number, Code.CANCELLED, "the client no longer waits") });
    });
  }

  /** Ends the call once no append waits. */
  retire(): void {
    this.isRetired = true;
    if (this.waiting.size > 0 || this.hasEnded) return;
    if (this.isOpen && !this.hasAbandoned) this.call.end();
    else this.call.cancel();
  }

  private deliver({ number, appended, failed }: AppendManyResponse__Output): void {
    const waiting = this.take(number);
    if (appended) waiting?.resolve(appended);
    else waiting?.reject(toError(failed ?? { code: Code.UNKNOWN, message: "the answer has no outcome" }));
  }

  private abandon(number: number, code: Code, message: string): void {
    this.hasAbandoned = true;
    this.take(number)?.reject(toError({ code, message }));
  }

  /** Leaves the outcome of the waiting appends unknown. The status of the call says nothing about any of them. */
  private ended(why: string): void {
    this.hasEnded = true;
    for (const number of this.waiting.keys()) this.abandon(number, Code.UNAVAILABLE, `the append got no answer: ${why}`);
  }

  private take(number: number): Waiting | undefined {
    const waiting = this.waiting.get(number);
    clearTimeout(waiting?.timer);
    if (this.waiting.delete(number) && this.isRetired) this.retire();
    return waiting;
  }
}

/** Returns the error that a call of Append would have ended with. */
function toError({ code, message, details }: Pick<Failed, "code" | "message"> & Partial<Failed>): Error {
  const metadata = new Metadata();
  if (details?.length) metadata.set(STATUS_DETAILS, details);
  return Object.assign(new Error(message), { code, details: message, metadata });
}
