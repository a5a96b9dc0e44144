/** Caches: local copies of ranges of keys. */

import type { Buffer } from "node:buffer";
import { type DEngineError, failed, invalid } from "./error.js";
import * as pb from "./generated/messages.js";
import { bounds, type Keys } from "./keys.js";
import { checked, unlessIndex } from "./names.js";
import type { CacheState } from "./native.js";
import type { CallOptions } from "./options.js";
import { decode, decodeError, done } from "./queue.js";
import type { Resource } from "./scope.js";
import { SnapshotWatch } from "./watch.js";
import { type Bytes, toBuffer } from "./wire.js";

/** The options of a cache. The timeout and the signal apply only to opening it. */
export interface CacheOptions extends CallOptions {
  /** Open without waiting for the cluster, and load in the background. Reads throw `Unavailable` until then. */
  readonly lazy?: boolean | undefined;
}

/**
 * A local copy of a range of keys, which other threads keep up to date. Reads are synchronous and send no request, even
 * while no node is reachable. A cache does not keep the process alive.
 *
 * A read throws what keeps the cache from knowing the result: `InvalidArgument` for keys outside the cached range,
 * `Unavailable` before a lazy cache has loaded, and `Closed` once the cache or its client is closed. An error such as a
 * revoked permission stops the updates until its cause is gone, and reads throw that error meanwhile.
 */
export class Cache implements AsyncDisposable {
  readonly #resource: Resource;

  /** @internal */
  constructor(resource: Resource) {
    this.#resource = resource;
  }

  /** The key with its value, if it exists. */
  get(key: Bytes): pb.KeyValue | undefined;
  get(key: Bytes, options?: object): pb.KeyValue | undefined {
    if (options !== undefined) checked(unlessIndex(options), "this method");
    return keysOf(this.#resource.native.cacheGet(this.#resource.handle, toBuffer(key, "key")))[0];
  }

  /** The keys in a range, by default all that are cached, in byte order and as of one revision. */
  range(keys?: Keys): pb.KeyValue[];
  range(keys: Keys = { all: true }, options: object = {}): pb.KeyValue[] {
    checked(options, "this method");
    const { start, end } = bounds(keys);
    return keysOf(this.#resource.native.cacheRange(this.#resource.handle, start, end));
  }

  /** Whether the cache has loaded, which only a lazy one may not have. It stays true until `close`, also in an outage. */
  get isLoaded(): boolean {
    return this.#resource.native.isCacheLoaded(this.#resource.handle);
  }

  /**
   * Waits until the cache has loaded, by default without a timeout. An error that needs an operator, such as a missing
   * permission, fails it at once, and the cache keeps trying.
   */
  async waitLoaded(options: CallOptions = {}): Promise<void> {
    await this.waitFor(0n, options);
  }

  /** The revision that the cache has reached; 0 once it is closed. */
  get revision(): bigint {
    return this.#resource.native.cacheRevision(this.#resource.handle);
  }

  /** Whether the cache receives changes at the moment. */
  get state(): CacheState {
    return this.#resource.native.cacheState(this.#resource.handle);
  }

  /** Why the state is `"ended"`: an error that needs an operator, or `Closed`. It is `undefined` in the other states. */
  get error(): DEngineError | undefined {
    return decodeError(this.#resource.native.cacheError(this.#resource.handle));
  }

  /** Waits until the cache has all changes up to `revision`, such as that of a write. It has no default timeout. */
  async waitFor(revision: bigint, options: CallOptions = {}): Promise<void> {
    // It would be encoded as 0, which every cache has reached.
    if (revision === undefined) throw invalid("revision", "a bigint", revision);
    await this.#resource.scope.call(
      pb.requests.reach,
      { handle: this.#resource.handle, revision },
      done,
      checked(options),
    );
  }

  /**
   * Returns the current keys, as `kvs`, and a watch of the cache's later changes. Events have previous values. It sends
   * no request, but waits until the cache can be read. The signal also closes the watch.
   *
   * After a compaction, a restore or an `error` of the cache, or if its reader falls far behind, the watch delivers the
   * difference to the new contents. It fails with `Closed` once the cache or its client is closed.
   */
  async watch(options: CallOptions = {}): Promise<SnapshotWatch> {
    checked(options);
    const opened = await this.#resource.scope.open(pb.requests.watchCache, this.#resource, options);
    return new SnapshotWatch(...opened, options.signal);
  }

  /** Ends the cache. Reads then throw `Closed`. */
  close(): void {
    this.#resource.close();
  }

  /** Ends the cache. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }
}

/** The keys in the result of a read, or else its error. */
function keysOf(encoded: Buffer): pb.KeyValue[] {
  const { kvs, failure } = decode(encoded, pb.readOpened);
  if (failure !== undefined) throw failed(failure);
  return kvs;
}
