/** Reads of a cache, which reuse what earlier reads have decoded. */

import type { Buffer } from "node:buffer";
import { failed } from "./error.js";
import * as pb from "./generated/messages.js";
import { type Entry, KeptResults, toEntries, toKeyValue } from "./kept.js";
import { bounds, type Keys } from "./keys.js";
import { decode } from "./queue.js";
import type { Resource } from "./scope.js";
import { type Bytes, EMPTY, toBuffer } from "./wire.js";

interface Range {
  readonly id: string;
  readonly start: Buffer;
  readonly end: Buffer;
}

const ALL: Range = { id: "0:", start: EMPTY, end: EMPTY };

function rangeOf(keys: Keys | undefined): Range {
  if (keys === undefined) return ALL;
  const { start, end } = bounds(keys);
  return { id: `${start.length}:${start.toString("latin1")}${end.toString("latin1")}`, start, end };
}

/** Implements the reads of `Cache`. */
export class CacheReader {
  readonly #resource: Resource;
  /** `null` stands for a key that does not exist. */
  readonly #byText: KeptResults<Entry | null>;
  /** By the key as Latin-1, which can equal the text of another key. */
  readonly #byBytes: KeptResults<Entry | null>;
  readonly #ranges: KeptResults<readonly Entry[]>;

  constructor(resource: Resource) {
    const generations = new BigUint64Array(resource.native.cacheGenerations(resource.handle) ?? new ArrayBuffer(0));
    this.#resource = resource;
    this.#byText = new KeptResults(generations);
    this.#byBytes = new KeptResults(generations);
    this.#ranges = new KeptResults(generations);
  }

  get(key: Bytes): pb.KeyValue | undefined {
    const isText = typeof key === "string";
    const given = isText ? key : toBuffer(key, "key");
    const entry = isText ? this.#byText.get(key) : this.#byBytes.get(given.toString("latin1"));
    if (entry === undefined) return this.#readKey(given);
    return entry === null ? undefined : toKeyValue(entry);
  }

  #readKey(key: string | Buffer): pb.KeyValue | undefined {
    const isText = typeof key === "string";
    const bytes = isText ? toBuffer(key, "key") : key;
    const read = decoded(this.#resource.native.cacheGet(this.#resource.handle, bytes));
    this.#byText.follow(read);
    this.#byBytes.follow(read);
    const results = isText ? this.#byText : this.#byBytes;
    // The ID is a new string, because the caller's could be a slice that keeps a far larger one alive.
    if (results.wants(read))
      results.set(bytes.toString(isText ? "utf8" : "latin1"), read, toEntries(read.kvs)[0] ?? null);
    return read.kvs[0];
  }

  range(keys: Keys | undefined): pb.KeyValue[] {
    const { id, start, end } = rangeOf(keys);
    const kept = this.#ranges.get(id);
    if (kept !== undefined) return kept.map(toKeyValue);
    const read = decoded(this.#resource.native.cacheRange(this.#resource.handle, start, end));
    this.#ranges.follow(read);
    if (this.#ranges.wants(read)) this.#ranges.set(id, read, toEntries(read.kvs));
    return read.kvs;
  }

  /** The same as `range`, but no step decodes or copies more than a page. */
  *scan(keys: Keys | undefined): Generator<pb.KeyValue, void, undefined> {
    const { id, start, end } = rangeOf(keys);
    const kept = this.#ranges.get(id);
    if (kept !== undefined) {
      for (const entry of kept) yield toKeyValue(entry);
      return;
    }
    const pages = this.#resource.native.cacheScan(this.#resource.handle, start, end);
    try {
      const first = decoded(pages.nextPage());
      this.#ranges.follow(first);
      const entries: Entry[] | undefined = this.#ranges.wants(first) ? [] : undefined;
      for (let { kvs } = first; kvs.length > 0; { kvs } = decoded(pages.nextPage())) {
        entries?.push(...toEntries(kvs));
        yield* kvs;
      }
      if (entries !== undefined) this.#ranges.set(id, first, entries);
    } finally {
      pages.close();
    }
  }

  /** Frees the kept results. */
  clear(): void {
    for (const results of [this.#byText, this.#byBytes, this.#ranges]) results.clear();
  }
}

/** The result of a native read, or else its error. */
function decoded(encoded: Buffer): pb.Opened {
  const read = decode(encoded, pb.readOpened);
  if (read.failure !== undefined) throw failed(read.failure);
  return read;
}
