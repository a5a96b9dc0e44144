/** Tracks which blocks, such as that of `withLock`, the running code is in. `close` must not wait for those. */

import { AsyncLocalStorage } from "node:async_hooks";
import type { NativeClient } from "./native.js";
import type { Resource } from "./scope.js";

const enclosing = new AsyncLocalStorage<Resource[]>();
const running = new Set<Resource>();

/** A timer that a block has started may outlive it, and start the next one. */
const current = (): Resource[] => enclosing.getStore()?.filter((resource) => running.has(resource)) ?? [];

/** Runs `body` as the block of a resource. */
export async function inBlock<T>(resource: Resource, body: () => T | PromiseLike<T>): Promise<T> {
  running.add(resource);
  try {
    return await enclosing.run([...current(), resource], body);
  } finally {
    running.delete(resource);
  }
}

/** The handles of a client's blocks that the caller is in. */
export function enclosingBlocks(client: NativeClient): number[] {
  return current().flatMap(({ native, handle }) => (native === client ? [handle] : []));
}
