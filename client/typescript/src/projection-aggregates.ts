// A copy that keeps tables equal to the aggregates of a category.
import type { Connection, Steps } from "./database.js";
import { Unavailable } from "./errors.js";
import type { AggregateProjectionOptions } from "./projection.js";
import { Copy, NO_NODE, type Tables } from "./projection-copy.js";
import { decoded } from "./projection-rows.js";
import type { Monitor } from "./projection-status.js";
import type { ChangePage } from "./types.js";

/** Longest wait for a changed aggregate, and most aggregates in one transaction. */
const PAGE = { waitMs: 1000, limit: 1000 };

export class AggregateCopy<C extends Connection> extends Copy<C> {
  constructor(tables: Tables<C>, private readonly apply: AggregateProjectionOptions<C>["apply"], monitor: Monitor, stop: AbortSignal) {
    super(tables, monitor, stop);
  }

  protected async follow(): Promise<boolean> {
    let after: Uint8Array = decoded(this.place.cursor);
    while (!this.stop.aborted) {
      let page;
      try {
        page = await this.tables.client.changes(this.tables.category, { cursor: after, ...PAGE });
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error;
        if (error.missing.length === 0) {
          this.monitor.show(NO_NODE, error.message);
          break;
        }
        after = Buffer.alloc(0);
        continue;
      }
      after = page.cursor;
      if (!(await this.take(page))) break;
    }
    return false;
  }

  /** Returns false if another copy has moved the cursor. */
  private async take(page: ChangePage): Promise<boolean> {
    // An aggregate has no timestamp, so the lag counts from its arrival.
    if (page.aggregates.length > 0) this.monitor.behindSinceMs ??= Date.now();
    const work = this.applyAll(page, this.place.cursor !== "");
    let isAhead = await this.advance(page.cursor, page.aggregates.length > 0 || page.reset ? work : undefined);
    if (page.caughtUp || !isAhead) this.monitor.behindSinceMs = undefined;
    isAhead &&= !page.caughtUp || (await this.switch());
    this.monitor.clear();
    return isAhead;
  }

  private *applyAll({ aggregates, reset }: ChangePage, hasRows: boolean): Steps {
    if (reset && hasRows) yield* this.call("reset", this.tables.reset);
    for (const each of aggregates) yield* this.call("apply", (db) => this.apply(db, each), `the aggregate ${each.stream}`);
  }
}
