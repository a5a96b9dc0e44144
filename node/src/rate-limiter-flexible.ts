/** A store for rate-limiter-flexible, which the application has to install. */

import { type IRateLimiterStoreOptions, RateLimiterRes, type RateLimiterStoreAbstract } from "rate-limiter-flexible";
import { Client } from "./client.js";
import { DEngineError, invalid } from "./error.js";
import type { KeyValue } from "./generated/messages.js";
import { Operation } from "./txn.js";

// The package declares this class in its types, but its index does not export it.
const Store: typeof RateLimiterStoreAbstract = require("rate-limiter-flexible/lib/RateLimiterStoreAbstract");

/** The library's `msBeforeNext` of a key that does not expire. */
const NEVER = -1;

interface Counter {
  readonly points: number;
  readonly remainingMs: number;
}

/**
 * A rate limiter whose counters are the keys `keyPrefix:KEY` of `storeClient`. Each change is applied exactly once.
 *
 * Points must be integers, and durations from 0.1 seconds to a year, or 0 for no expiry. Otherwise, and in an outage,
 * the methods reject with a `DEngineError`, or use the `insuranceLimiter`.
 */
export class RateLimiterDEngine extends Store {
  readonly #client: Client;

  constructor(options: Omit<IRateLimiterStoreOptions, "storeClient"> & { readonly storeClient: Client }) {
    super(options);
    if (!(options.storeClient instanceof Client)) throw invalid("storeClient", "a Client", options.storeClient);
    this.#client = options.storeClient;
  }

  /** @internal */
  async _upsert(key: string, points: number | string, durationMs: number, replace = false): Promise<Counter> {
    const ttlMs = durationMs > 0 ? Math.round(durationMs) : undefined;
    const delta = Number(points);
    if (!Number.isSafeInteger(delta)) throw invalid("points", "an integer", points);
    const write = replace ? Operation.put(key, String(delta), { ttlMs }) : Operation.increment(key, delta, { ttlMs });
    const { results } = await this.#client.txn({ then: [write, Operation.get(key)] });
    const kv = results[1]?.get?.kv as KeyValue;
    // The request that starts a window knows when it ends.
    return replace || kv.version === 1n ? { points: delta, remainingMs: ttlMs ?? NEVER } : await this.#counter(kv);
  }

  /** @internal */
  async _get(key: string): Promise<Counter | null> {
    const { kv } = await this.#client.get(key);
    return kv === undefined ? null : await this.#counter(kv);
  }

  /** @internal */
  async _delete(key: string): Promise<boolean> {
    return (await this.#client.delete(key)).deleted;
  }

  /** @internal */
  _getRateLimiterRes(_key: string, changedPoints: number, { points, remainingMs }: Counter): RateLimiterRes {
    return new RateLimiterRes(Math.max(this.points - points, 0), remainingMs, points, points === changedPoints);
  }

  async #counter({ value, lease }: KeyValue): Promise<Counter> {
    const points = Number(value.toString());
    try {
      return { points, remainingMs: lease === 0n ? NEVER : (await this.#client.leaseTimeToLive(lease)).remainingMs };
    } catch (error) {
      // The window has ended since the counter was read.
      if (error instanceof DEngineError && error.code === "LeaseNotFound") return { points, remainingMs: 0 };
      throw error;
    }
  }
}
