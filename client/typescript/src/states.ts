// States of streams that are kept between updates, so that an update reads only the new events.
import * as check from "./checks.js";
import type { Event } from "./types.js";

/**
 * State with the first event of each origin, and the last event. Every deletion begins with one of those.
 * So while a region shows them in their places, it has the same events between them.
 */
export interface Folded<S> {
  state: S;
  firsts: Event[];
  last?: Event;
  /** A subject can be forgotten at any time, and an outcome can change. The end of the stream would not show it. */
  mayChange?: boolean;
}

/** Returns true if the event has a rival under a conflict policy, so that a later event can change its outcome. */
export function isContested({ outcome }: Event): boolean {
  return outcome != null && outcome !== "kept";
}

/** Folds the events of streams into states for `Client.update`, and keeps those that were used last. */
export class StateCache<S> {
  /** States that no update uses now, by stream, with the stream that was used last at the end. */
  private readonly idle = new Map<string, Folded<S>[]>();
  private room: number;

  /**
   * `initial` makes the state of an empty stream. `evolve` returns the state after an event. It may change the given
   * state, because updates that run at the same time each have their own. The default `capacity` is 1,000 states.
   */
  constructor(
    private readonly initial: () => S,
    private readonly evolve: (state: S, event: Event) => S,
    options: { capacity?: number } = {},
  ) {
    check.callable("initial", initial);
    check.callable("evolve", evolve);
    check.cacheOptions("options", options);
    this.room = options.capacity ?? 1000;
  }

  /** @internal */
  fold(events: Event[], folded: Folded<S> = { state: this.initial(), firsts: [] }): Folded<S> {
    for (const each of events) {
      if (each.outcome !== "lost") folded.state = this.evolve(folded.state, each);
      const isKnown = folded.firsts.some(({ dot }) => dot!.region === each.dot!.region && dot!.incarnation === each.dot!.incarnation);
      if (!isKnown) folded.firsts.push(each);
      folded.last = each;
      folded.mayChange ||= "$subject" in each.metadata || isContested(each);
    }
    return folded;
  }

  /** @internal */
  take(stream: string): Folded<S> | undefined {
    const states = this.idle.get(stream);
    if (!states) return undefined;
    if (states.length === 1) this.idle.delete(stream);
    this.room += 1;
    return states.pop();
  }

  /** @internal */
  keep(folded: Folded<S>): void {
    if (!folded.last || folded.mayChange) return;
    // A payload may keep a whole answer of the node in memory.
    const detached = (one: Event) => ({ ...one, payload: new Uint8Array(one.payload), json: () => null });
    const { stream } = folded.last;
    const states = this.idle.get(stream) ?? [];
    this.idle.delete(stream);
    this.idle.set(stream, [...states, { ...folded, firsts: folded.firsts.map(detached), last: detached(folded.last) }]);
    this.room -= 1;
    if (this.room < 0) this.take(this.idle.keys().next().value!);
  }
}
