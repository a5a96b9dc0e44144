/** A store for rate-limiter-flexible, which the application has to install. */

import { type IRateLimiterStoreOptions, RateLimiterRes, type RateLimiterStoreAbstract } from "rate-limiter-flexible";
import { unlessDown } from "./circuit-breaker.js";
import { Client } from "./client.js";
import { DEngineError, invalid } from "./error.js";
import type { KeyValue } from "./generated/messages.js";

// The package declares this class in its types, but its index does not export it.
const Store: typeof RateLimiterStoreAbstract = require("rate-limiter-flexible/lib/RateLimiterStoreAbstract");

/** The library's `msBeforeNext` of a key that does not expire. */
const NEVER = -1;
const TTL_MS_MIN = 100;
const TTL_MS_MAX = 365 * 86_400_000;

interface Counter {
  readonly points: number;
  readonly remainingMs: number;
}

/**
 * A rate limiter whose counters are the keys `keyPrefix:KEY` of `storeClient`. Each change is applied exactly once.
 *
 * Points must be integers, and durations at least 0.1 seconds, or 0 for no expiry. Otherwise, and in an outage, the
 * methods reject with a `DEngineError`, or use the `insuranceLimiter`. After a timeout, they do so at once until the
 * cluster responds again. A duration of more than a year counts as a year, and a short `blockDuration` as 0.1 seconds.
 */
export class RateLimiterDEngine extends Store {
  readonly #client: Client;

  constructor(options: Omit<IRateLimiterStoreOptions, "storeClient"> & { readonly storeClient: Client }) {
    super(options);
    if (!(options.storeClient instanceof Client)) throw invalid("storeClient", "a Client", options.storeClient);
    this.#client = options.storeClient;
    // Otherwise a short block would fail only once a client exceeds the limit.
    if (this.blockDuration > 0) this.blockDuration = Math.max(this.blockDuration, TTL_MS_MIN / 1000);
  }

  /** @internal */
  _getStoredMsDuration(durationMs: number): number {
    return Math.min(Math.round(durationMs), TTL_MS_MAX);
  }

  /** @internal */
  async _upsert(key: string, points: number | string, durationMs: number, replace = false): Promise<Counter> {
    const ttlMs = durationMs > 0 ? this._getStoredMsDuration(durationMs) : undefined;
    const delta = Number(points);
    if (!Number.isSafeInteger(delta)) throw invalid("points", "an integer", points);
    if (replace) {
      await this.#send(key, (client) => client.put(key, String(delta), { ttlMs }));
      return { points: delta, remainingMs: ttlMs ?? NEVER };
    }
    const { value, remainingMs } = await this.#send(key, (client) => client.increment(key, delta, { ttlMs }));
    // Only the leader reports the TTL.
    if (remainingMs === undefined)
      return { points: Number(value), remainingMs: (await this._get(key))?.remainingMs ?? 0 };
    return { points: Number(value), remainingMs: Number(remainingMs) || NEVER };
  }

  /** @internal */
  async _get(key: string): Promise<Counter | null> {
    const { kv } = await this.#send(key, (client) => client.get(key));
    return kv === undefined ? null : await this.#counter(key, kv);
  }

  /** @internal */
  async _delete(key: string): Promise<boolean> {
    return (await this.#send(key, (client) => client.delete(key))).deleted;
  }

  /** @internal */
  _getRateLimiterRes(_key: string, changedPoints: number, { points, remainingMs }: Counter): RateLimiterRes {
    return new RateLimiterRes(Math.max(this.points - points, 0), remainingMs, points, points === changedPoints);
  }

  #send<T>(key: string, request: (client: Client) => Promise<T>): Promise<T> {
    return unlessDown(this.#client, key, () => request(this.#client));
  }

  async #counter(key: string, { value, lease }: KeyValue): Promise<Counter> {
    const points = Number(value.toString());
    if (lease === 0n) return { points, remainingMs: NEVER };
    try {
      return { points, remainingMs: (await this.#send(key, (client) => client.leaseTimeToLive(lease))).remainingMs };
    } catch (error) {
      // The window has ended since the counter was read.
      if (error instanceof DEngineError && error.code === "LeaseNotFound") return { points, remainingMs: 0 };
      throw error;
    }
  }
}
