// Tells the waiters of this process that a projection has committed, so that they need not wait for their next look.

/** Functions to call at the next commit, by the name of the projection. A commit in another database only costs a look. */
const listeners = new Map<string, Set<() => void>>();

export function announceCommit(name: string): void {
  for (const listener of listeners.get(name) ?? []) listener();
}

/** Calls `listener` at each commit. Returns the function that ends this. */
export function onCommit(name: string, listener: () => void): () => void {
  const all = listeners.get(name) ?? new Set();
  listeners.set(name, all.add(listener));
  return () => {
    if (all.delete(listener) && all.size === 0) listeners.delete(name);
  };
}
