/** Writes of one key that depend on its revision, its absence or its value. */

import { invalid } from "./error.js";
import * as pb from "./generated/messages.js";
import { checked } from "./names.js";
import { type CallOptions, whole } from "./options.js";
import type { Scope } from "./scope.js";
import type { PutOptions } from "./txn.js";
import type { Bytes } from "./wire.js";

/** The condition that a key is unchanged. */
export interface IfRevision {
  /** The `modRevision` that the key must have. 0 means that it must not exist. */
  readonly ifRevision: bigint;
}

/** The condition that a key does not exist. */
export interface IfAbsent {
  readonly ifAbsent: true;
}

/** The options of a write with a condition, apart from that condition. */
export type SwapOptions = Pick<PutOptions, "lease" | "ttlMs"> & CallOptions;

/** Whether the options name a condition. One without a value must not become an unconditional write. */
export function isConditional(options: object): boolean {
  return "ifRevision" in options || "ifAbsent" in options;
}

/** Writes `put`, or else deletes the key, if the condition in the options holds. */
export async function writeIf(
  scope: Scope,
  key: Bytes,
  put: { readonly value: Bytes } | undefined,
  options: Partial<IfRevision & IfAbsent> & SwapOptions,
): Promise<pb.CompareAndSwapResponse> {
  const { ifRevision, ifAbsent } = checked(options, put ? "a conditional put" : "a conditional deletion");
  if ("ifRevision" in options && ifRevision === undefined) throw invalid("ifRevision", "a revision", ifRevision);
  if ("ifAbsent" in options && ifAbsent !== true) throw invalid("ifAbsent", "true", ifAbsent);
  return await send(scope, { key, ifRevision, ifAbsent }, put, options);
}

/** See `Client.compareAndSwap`. */
export async function compareAndSwap(
  scope: Scope,
  key: Bytes,
  expected: Bytes | undefined,
  value: Bytes,
  options: SwapOptions,
): Promise<pb.CompareAndSwapResponse> {
  const { lease, ttlMs } = checked(options, "compareAndSwap");
  if (ttlMs !== undefined) {
    return await send(scope, { key, ifValue: expected, ifAbsent: expected === undefined }, { value }, options);
  }
  const request = { key, expected, value, lease };
  return await scope.call(pb.requests.compareAndSwap, request, pb.readCompareAndSwapResponse, options);
}

async function send(
  scope: Scope,
  condition: pb.WriteIf,
  put: { readonly value: Bytes } | undefined,
  options: SwapOptions,
): Promise<pb.CompareAndSwapResponse> {
  // A request without a value deletes the key.
  if (put && put.value === undefined) throw invalid("value", "a string or a Uint8Array", put.value);
  const request = { ...condition, ...put, lease: options.lease, ttlMs: whole(options.ttlMs, "ttlMs") };
  return await scope.call(pb.requests.writeIf, request, pb.readCompareAndSwapResponse, options);
}
