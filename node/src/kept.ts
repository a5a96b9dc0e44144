/** The results that a cache keeps decoded. See "Reading a cache" in docs/internals/clients.md. */

import { Buffer } from "node:buffer";
import { markAsUntransferable } from "node:worker_threads";
import type { KeyValue, Opened } from "./generated/messages.js";

/** Says whether a result may be kept, and until when it is current. */
export type Stamp = Pick<Opened, "slot" | "generation" | "round">;

interface Kept<T> {
  readonly slot: number;
  readonly generation: bigint;
  readonly result: T;
}

/** The results of one kind of read, by an ID of what was read. */
export class KeptResults<T> {
  readonly #generations: BigUint64Array;
  readonly #results = new Map<string, Kept<T>>();
  #round = 0n;

  /** With no generations, it keeps nothing. */
  constructor(generations: BigUint64Array) {
    this.#generations = generations;
  }

  /** The result for an ID, if there is one that is still current. */
  get(id: string): T | undefined {
    const kept = this.#results.get(id);
    // A plain load could be hoisted out of the caller's loop.
    return kept !== undefined && Atomics.load(this.#generations, kept.slot) === kept.generation
      ? kept.result
      : undefined;
  }

  /** Whether the result with this stamp is worth keeping. */
  wants(stamp: Stamp): boolean {
    return stamp.generation !== 0n && this.#generations.length !== 0;
  }

  /** Drops all results if the stamp begins a new round. This bounds the memory, so each read must call it. */
  follow(stamp: Stamp): void {
    if (stamp.round === this.#round) return;
    this.#round = stamp.round;
    this.clear();
  }

  set(id: string, { slot, generation }: Stamp, result: T): void {
    this.#results.set(id, { slot, generation, result });
  }

  clear(): void {
    this.#results.clear();
  }
}

/** A key-value pair that the application never sees. Buffers are mutable, so it gets copies. */
export interface Entry {
  /** The value, and from `keyAt` on the key. */
  readonly bytes: Uint8Array;
  readonly valueSize: number;
  readonly keyAt: number;
  readonly keySize: number;
  readonly createRevision: bigint;
  readonly modRevision: bigint;
  readonly version: bigint;
  readonly lease: bigint;
}

/** Buffers begin at a multiple of 8, as those of Node.js do, so that any typed array can view them. */
const aligned = (size: number): number => (size + 7) & ~7;

/** Copies key-value pairs into memory of their own. In a pool, they would keep unrelated garbage alive. */
export function toEntries(kvs: readonly KeyValue[]): Entry[] {
  const memory = new ArrayBuffer(kvs.reduce((size, kv) => size + aligned(kv.value.length) + kv.key.length, 0));
  let at = 0;
  return kvs.map(({ key, value, createRevision, modRevision, version, lease }) => {
    const keyAt = aligned(value.length);
    const bytes = new Uint8Array(memory, at, keyAt + key.length);
    bytes.set(value);
    bytes.set(key, keyAt);
    at += bytes.length;
    return { bytes, valueSize: value.length, keyAt, keySize: key.length, createRevision, modRevision, version, lease };
  });
}

/** Creating an `ArrayBuffer` costs as much as a dozen copies, so this is four times the size of the pool of `Buffer`. */
const POOL_BYTES = 32 << 10;
const POOLED_BYTES_MAX = 4 << 10;

/** The constructor by which `subarray` creates a `Buffer`. It lacks the native type check of `Buffer.from`. */
const BufferView: new (memory: ArrayBuffer, at: number, size: number) => Buffer = Reflect.get(Buffer, Symbol.species);

let poolMemory = new ArrayBuffer(0);
let pool = new Uint8Array(poolMemory);
let poolUsed = 0;

function renewPool(): void {
  pool = Buffer.allocUnsafeSlow(POOL_BYTES);
  poolMemory = pool.buffer;
  poolUsed = 0;
  try {
    // Transferring one value to a worker thread would otherwise empty all others.
    markAsUntransferable(poolMemory);
  } catch {
    // Not all runtimes implement it.
  }
}

/** Returns a copy that shares no bytes with the entry or with another copy. */
export function toKeyValue(entry: Entry): KeyValue {
  const { bytes, valueSize, keyAt, keySize, createRevision, modRevision, version, lease } = entry;
  let key: Buffer;
  let value: Buffer;
  if (keyAt + keySize < POOLED_BYTES_MAX) {
    // The length is 0 if the application has detached the pool, which a runtime without `markAsUntransferable` allows.
    if (poolUsed + keyAt + keySize >= pool.length) renewPool();
    pool.set(bytes, poolUsed);
    key = new BufferView(poolMemory, poolUsed + keyAt, keySize);
    value = new BufferView(poolMemory, poolUsed, valueSize);
    poolUsed += keyAt + aligned(keySize);
  } else {
    key = Buffer.from(bytes.subarray(keyAt));
    value = Buffer.from(bytes.subarray(0, valueSize));
  }
  return { key, value, createRevision, modRevision, version, lease };
}
