/** Ranges of keys. */

import { Buffer } from "node:buffer";
import { isUint8Array } from "node:util/types";
import { DEngineError, invalid } from "./error.js";
import { type Bytes, EMPTY, toBuffer } from "./wire.js";

/**
 * The keys with a prefix, the keys from `start` (inclusive) to `end` (exclusive) in byte order, one key, or all keys.
 * Without `end`, the range has no upper bound. In a read, an empty prefix, start or end is no bound either.
 */
export type Keys =
  | { readonly prefix: Bytes }
  | { readonly start: Bytes; readonly end?: Bytes }
  | { readonly key: Bytes }
  | { readonly all: true };

interface Bounds {
  readonly start: Buffer;
  readonly end: Buffer;
}

/** The Rust client rejects a deletion with an empty bound. These bounds tell it that the caller has asked for none. */
const OPEN: Bounds = { start: Buffer.from("\0"), end: Buffer.from("\0open") };
const UNBOUNDED: Bounds = { start: EMPTY, end: EMPTY };
const SLASH = 0x2f;

/** The bounds of a range, with those of `open` where it deliberately has none. A bound that is `undefined` is an error. */
export function bounds(keys: Keys, open = UNBOUNDED): Bounds {
  if (isBytes(keys)) throw ambiguous();
  const names = Object.keys(keys ?? {})
    .sort()
    .join();
  if (names === "prefix" && "prefix" in keys) {
    const start = toBuffer(keys.prefix, "prefix");
    // The prefix up to its last byte below 0xff, which is incremented. Without such a byte, there is no bound.
    const last = start.findLastIndex((byte) => byte < 0xff);
    if (last < 0) return { start, end: start.length === 0 ? EMPTY : open.end };
    return { start, end: Buffer.from(start.subarray(0, last + 1).map((byte, at) => (at === last ? byte + 1 : byte))) };
  }
  if ((names === "start" || names === "end,start") && "start" in keys) {
    return { start: toBuffer(keys.start, "start"), end: "end" in keys ? toBuffer(keys.end, "end") : open.end };
  }
  if (names === "key" && "key" in keys) {
    const start = toBuffer(keys.key, "key");
    return { start, end: Buffer.concat([start], start.length + 1) };
  }
  if (names === "all" && "all" in keys && keys.all === true) return open;
  throw invalid("the range", "{ prefix }, { start, end }, { start }, { key } or { all: true }", keys);
}

/** The bounds of a range to delete. */
export function deletedBounds(keys: Keys): Bounds {
  return bounds(keys, OPEN);
}

/** The bounds of a watch, a cache or a history, often of one key. A key that looks like a prefix would find nothing. */
export function followedBounds(keys: Keys | Bytes): Bounds {
  if (!isBytes(keys)) return bounds(keys);
  const key = toBuffer(keys, "key");
  if (key.at(-1) === SLASH) throw ambiguous();
  return bounds({ key });
}

function ambiguous(): DEngineError {
  const message =
    "the range is a plain key: pass { prefix } for the keys that begin with it, or { key } for that one key";
  return new DEngineError("InvalidArgument", "notApplied", message);
}

function isBytes(keys: Keys | Bytes): keys is Bytes {
  return typeof keys === "string" || isUint8Array(keys);
}
