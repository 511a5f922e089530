// The regions of a client, and the one in which its calls begin.
import { Nodes } from "./nodes.js";
import type { ClientOptions } from "./types.js";

/** Calls that may move begin in `present`, and all others in `own`. A region may fail for `patienceMs`. */
export class Regions {
  present: Nodes;
  /** True while a check of the own region runs. */
  checking = false;

  constructor(readonly all: Nodes[], readonly own: Nodes, readonly patienceMs: number) {
    this.present = own;
  }

  after(region: Nodes): Nodes {
    return this.all[(this.all.indexOf(region) + 1) % this.all.length];
  }

  /** Lets calls begin in another region, unless they have left the failed one before. */
  leave(failed: Nodes, to: Nodes): void {
    if (this.present === failed) this.present = to;
  }

  /** Returns the same regions with another own region. */
  basedIn(name: string): Regions {
    const own = this.all.find((each) => each.name === name);
    if (own) return new Regions(this.all, own, this.patienceMs);
    throw new TypeError(`this client has no region "${name}", only ${this.all.map((each) => `"${each.name}"`)}`);
  }
}

export function connect(endpoints: string[], options: ClientOptions): Regions {
  const patienceMs = options.regionPatienceMs ?? 3000;
  const own = new Nodes(options.region ?? "", endpoints, options, patienceMs);
  const fallbacks = Object.entries(options.fallbackRegions ?? {}).map(([name, nodes]) => {
    if (name === own.name) throw new TypeError(`"${name}" is the own region, and cannot be a fallback region`);
    return new Nodes(name, nodes, options, patienceMs);
  });
  return new Regions([own, ...fallbacks], own, patienceMs);
}
