/** Caches: local copies of ranges of keys. */

import { DEngineError, failed, invalid } from "./error.js";
import * as pb from "./generated/messages.js";
import { bounds, type Keys } from "./keys.js";
import { checked } from "./names.js";
import type { CacheState } from "./native.js";
import type { CallOptions } from "./options.js";
import { done } from "./queue.js";
import type { Resource } from "./scope.js";
import { SnapshotWatch } from "./watch.js";
import { type Bytes, Reader, toBuffer } from "./wire.js";

/** The options of a cache. The timeout and the signal apply only to opening it. */
export interface CacheOptions extends CallOptions {
  /** Open without waiting for the cluster, and load in the background. Reads throw `Unavailable` until then. */
  readonly lazy?: boolean | undefined;
}

/**
 * A local copy of a range of keys, which other threads keep up to date. Reads are synchronous and send no request, even
 * while no node is reachable. A cache does not keep the process alive.
 *
 * An error such as a revoked permission stops the updates until its cause is gone. Meanwhile, `get` and
 * `range` throw that error. They also throw before a lazy cache has loaded, and after `close`.
 */
export class Cache implements AsyncDisposable {
  readonly #resource: Resource;
  #isClosed = false;

  /** @internal */
  constructor(resource: Resource) {
    this.#resource = resource;
  }

  /** The key with its value, if it exists. */
  get(key: Bytes): pb.KeyValue | undefined {
    return this.range(toBuffer(key, "key"))[0];
  }

  /** The keys in a range, by default all, in byte order and as of one revision. */
  range(keys: Keys = { prefix: "" }): pb.KeyValue[] {
    if (this.#isClosed) throw new DEngineError("Closed", "notApplied", "the cache was closed");
    const { kvs, failure } = this.#read(keys);
    if (failure !== undefined) throw failed(failure);
    return kvs;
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
    return this.#read("").revision;
  }

  /** Whether the cache receives changes at the moment. */
  get state(): CacheState {
    return this.#resource.native.cacheState(this.#resource.handle);
  }

  /**
   * The error that has ended the cache, or that says that it has not loaded. A loaded cache has none during an outage, or
   * after it or its client was closed.
   */
  get error(): DEngineError | undefined {
    const { failure } = this.#read("");
    return failure && failed(failure);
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
   * no request, but waits until the cache has loaded. The signal also closes the watch.
   *
   * After a compaction or a restore, or if its reader falls far behind, the watch delivers the difference to the new
   * contents. Once the cache has ended, the watch fails with its `error`, or else with `Closed`.
   */
  async watch(options: CallOptions = {}): Promise<SnapshotWatch> {
    checked(options, "the watch of a cache");
    const opened = await this.#resource.scope.open(pb.requests.watchCache, this.#resource, options);
    return new SnapshotWatch(...opened, options.signal);
  }

  /** Ends the cache. Reads then throw `Closed`. */
  close(): void {
    this.#isClosed = true;
    this.#resource.close();
  }

  /** Ends the cache. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }

  #read(keys: Keys): pb.Opened {
    const { start, end } = bounds(keys);
    const encoded = this.#resource.native.cached(this.#resource.handle, start, end);
    return pb.readOpened(new Reader(encoded), encoded.length);
  }
}
