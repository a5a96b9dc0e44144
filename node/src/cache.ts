/** Caches: local copies of ranges of keys. */

import { setImmediate } from "node:timers/promises";
import { CacheReader } from "./cache-reader.js";
import { type DEngineError, invalid } from "./error.js";
import * as pb from "./generated/messages.js";
import type { Keys } from "./keys.js";
import { checked, unlessIndex } from "./names.js";
import type { CacheState } from "./native.js";
import type { CallOptions } from "./options.js";
import { decodeError, done } from "./queue.js";
import type { Resource } from "./scope.js";
import { SnapshotWatch } from "./watch.js";
import type { Bytes } from "./wire.js";

/** `scan` lets the event loop run once it has delivered this many keys or bytes. */
const TURN_KEYS = 1000;
const TURN_BYTES = 1 << 20;

/** The options of a cache. The timeout and the signal apply only to opening it. */
export interface CacheOptions extends CallOptions {
  /** Open without waiting for the cluster, and load in the background. Reads throw `Unavailable` until then. */
  readonly lazy?: boolean | undefined;
}

/**
 * A local copy of a range of keys, which other threads keep up to date. Reads are synchronous and send no request, even
 * while no node is reachable. Each read returns copies, which the caller may change. A cache does not keep the process
 * alive.
 *
 * A read throws what keeps the cache from knowing the result: `InvalidArgument` for keys outside the cached range,
 * `Unavailable` before a lazy cache has loaded, and `Closed` once the cache or its client is closed. An error such as a
 * revoked permission stops the updates until its cause is gone, and reads throw that error meanwhile.
 */
export class Cache implements AsyncDisposable {
  readonly #resource: Resource;
  readonly #reader: CacheReader;

  /** @internal */
  constructor(resource: Resource) {
    this.#resource = resource;
    this.#reader = new CacheReader(resource);
  }

  /** The key with its value, if it exists. */
  get(key: Bytes): pb.KeyValue | undefined;
  get(key: Bytes, options?: object): pb.KeyValue | undefined {
    if (options !== undefined) checked(unlessIndex(options), "this method");
    return this.#reader.get(key);
  }

  /**
   * The keys in a range, by default all that are cached, in byte order and as of one revision. It copies them all at
   * once, so use `scan` for tens of thousands of keys.
   */
  range(keys?: Keys): pb.KeyValue[];
  range(keys?: Keys, options?: object): pb.KeyValue[] {
    if (options !== undefined) checked(options, "this method");
    return this.#reader.range(keys);
  }

  /**
   * Yields the same keys as `range`, and lets the event loop run after each thousand keys or megabyte. All are from the
   * revision at which the loop began, even if the cache changes or is closed meanwhile.
   */
  scan(keys?: Keys): AsyncGenerator<pb.KeyValue, void, undefined>;
  async *scan(keys?: Keys, options?: object): AsyncGenerator<pb.KeyValue, void, undefined> {
    if (options !== undefined) checked(options, "this method");
    let count = 0;
    let bytes = 0;
    for (const kv of this.#reader.scan(keys)) {
      if (count >= TURN_KEYS || bytes >= TURN_BYTES) {
        await setImmediate();
        count = 0;
        bytes = 0;
      }
      count++;
      bytes += kv.key.length + kv.value.length;
      yield kv;
    }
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
    this.#reader.clear();
  }

  /** Ends the cache. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }
}
