/** The parts of a transaction. The client's own writes use the same requests. */

import { DEngineError, invalid } from "./error.js";
import type * as pb from "./generated/messages.js";
import { bounds, deletedBounds, type Keys } from "./keys.js";
import { checked, unlessIndex } from "./names.js";
import { whole } from "./options.js";
import type { Bytes } from "./wire.js";

/** The options of a deletion. */
export interface DeleteOptions {
  /** Returns the previous keys and values. */
  readonly returnPrevious?: boolean | undefined;
}

/** The options of a put. */
export interface PutOptions extends DeleteOptions {
  /** Attaches the key to this lease: the key is deleted when the lease ends. */
  readonly lease?: bigint | undefined;
  /** Deletes the key after this time, from 100 ms to one year, unless it is overwritten first. Excludes `lease`. */
  readonly ttlMs?: number | undefined;
}

/** The options of an increment. */
export interface IncrementOptions {
  /** The lowest new value that is allowed. */
  readonly min?: bigint | number | undefined;
  /** The highest new value that is allowed. */
  readonly max?: bigint | number | undefined;
  /** Deletes the key after this time, from 100 ms to one year, if this increment creates it. */
  readonly ttlMs?: number | undefined;
}

/** The options of a range read. */
export interface RangeOptions {
  /** The maximum number of keys. 0, the default, means no limit. */
  readonly limit?: number | undefined;
  /** Begins with the last key. */
  readonly descending?: boolean | undefined;
  /** Leaves the values empty. */
  readonly keysOnly?: boolean | undefined;
}

/** Applies `then` if all conditions in `compare` hold, and `otherwise` if not. */
export interface Txn {
  readonly compare?: readonly Condition[] | undefined;
  readonly then?: readonly Operation[] | undefined;
  readonly otherwise?: readonly Operation[] | undefined;
}

/** How the property of a key must relate to the given value. */
export type Relation = pb.CompareRelation;

/** A condition on the state of a key before the transaction. The numbers of a missing key are 0. */
export type Condition = pb.Compare;
export const Condition = {
  /** Holds if the key exists. */
  exists: (key: Bytes): Condition => ({ key, relation: "greater", version: 0n }),
  /** Holds if the key does not exist. */
  missing: (key: Bytes): Condition => ({ key, relation: "equal", version: 0n }),
  /** Compares the value byte by byte. For a missing key, only `"notEqual"` holds. */
  value: (key: Bytes, relation: Relation, value: Bytes): Condition => ({ key, relation, value }),
  /** Compares the number of writes since the key was created. */
  version: (key: Bytes, relation: Relation, version: bigint): Condition => ({ key, relation, version }),
  /** Compares the revision that created the key. */
  createRevision: (key: Bytes, relation: Relation, to: bigint): Condition => ({ key, relation, createRevision: to }),
  /** Compares the revision that last changed the key. */
  modRevision: (key: Bytes, relation: Relation, to: bigint): Condition => ({ key, relation, modRevision: to }),
  /** Compares the lease that the key is attached to. */
  lease: (key: Bytes, relation: Relation, lease: bigint): Condition => ({ key, relation, lease }),
};

/** The requests that are the same alone and in a transaction. */
export const requestFor = {
  put: (key: Bytes, value: Bytes, { lease, ttlMs, returnPrevious }: PutOptions): pb.PutRequest => ({
    key,
    value,
    lease,
    returnPrevious,
    ttlMs: whole(ttlMs, "ttlMs"),
  }),
  range: (keys: Keys, { limit, descending, keysOnly }: RangeOptions): pb.RangeRequest => ({
    range: bounds(keys),
    limit,
    keysOnly,
    order: descending ? "descending" : "ascending",
  }),
  delete: (key: Bytes, { returnPrevious }: DeleteOptions): pb.DeleteRequest => ({ key, returnPrevious }),
  deleteRange: (keys: Keys, { returnPrevious }: DeleteOptions): pb.DeleteRangeRequest => ({
    range: deletedBounds(keys),
    returnPrevious,
  }),
  increment: (key: Bytes, delta: bigint | number, { min, max, ttlMs }: IncrementOptions): pb.IncrementRequest => ({
    key,
    delta,
    min,
    max,
    ttlMs: whole(ttlMs, "ttlMs"),
  }),
};

/** An operation of a transaction. Its result has a property of the same name. */
export type Operation = pb.TxnOperation;
export const Operation = {
  /** Writes a key. */
  put: (key: Bytes, value: Bytes, options: PutOptions = {}): { put: pb.PutRequest } => ({
    put: requestFor.put(key, value, checked(options, "a put in a transaction")),
  }),
  /** Reads a key. */
  get: ((key: Bytes, options: object = {}) => {
    checked(unlessIndex(options), "this method");
    return { get: { key } };
  }) as (key: Bytes) => Operation,
  /** Reads keys. If they do not fit into about a megabyte, the transaction still applies, and `kvs` of this result throws. */
  range: (keys: Keys, options: RangeOptions = {}): { range: pb.RangeRequest } => ({
    range: requestFor.range(keys, checked(options, "a range in a transaction")),
  }),
  /** Deletes a key. */
  delete: (key: Bytes, options: DeleteOptions = {}): { delete: pb.DeleteRequest } => ({
    delete: requestFor.delete(key, checked(unlessIndex(options), "a deletion in a transaction")),
  }),
  /** Deletes a range of keys, as `Client.deleteRange` does. */
  deleteRange: (keys: Keys, options: DeleteOptions = {}): { deleteRange: pb.DeleteRangeRequest } => ({
    deleteRange: requestFor.deleteRange(keys, checked(options, "a deletion in a transaction")),
  }),
  /** Adds to a counter, as `Client.increment` does. If the increment fails, the whole transaction fails. */
  increment: (
    key: Bytes,
    delta: bigint | number = 1,
    options: IncrementOptions = {},
  ): { increment: pb.IncrementRequest } => ({
    increment: requestFor.increment(key, delta, checked(options, "an increment in a transaction")),
  }),
  /** A nested transaction, up to eight levels deep. */
  txn: ((txn: Txn, options: object = {}) => {
    checked(unlessIndex(options), "this method");
    return { txn };
  }) as (txn: Txn) => { txn: pb.TxnRequest },
};

/** Rejects the mistakes that would encode as a valid transaction with another meaning. The writer finds the others. */
export function checkTxn(outermost: Txn): void {
  // The loop also visits what it adds, and a cycle only once.
  const all = new Set([outermost]);
  for (const txn of all) {
    // With a misspelled `compare`, the writes would be unconditional.
    checked(txn, "a transaction");
    for (const condition of [txn.compare].flat()) if (condition) checked(condition, "a condition");
    for (const operation of [txn.then, txn.otherwise].flat()) {
      if (!operation) continue;
      for (const kind of Object.keys(checked(operation, "an operation")) as (keyof Operation)[]) {
        const request = operation[kind];
        if (request && kind !== "txn") checked(request, `the operation ${kind}`);
      }
      if (operation.txn !== undefined) all.add(operation.txn);
      // To the servers, a missing range means every key.
      const ranged = operation.deleteRange ?? operation.range;
      if (ranged !== undefined && ranged?.range === undefined) {
        throw invalid("the range of an operation", "set by Operation.range or Operation.deleteRange", undefined);
      }
    }
  }
}

/**
 * Gives the results of a transaction its header, which the protocol sends only once. A range that was cut short gets keys
 * that throw, because failing the request would hide that its writes were applied.
 */
export function completeResults({ header, results }: pb.TxnResponse): void {
  for (const result of results) {
    for (const response of Object.values(result)) Object.assign(response, { header, revision: header.revision });
    if (result.range?.more && result.range.kvs.length === 0)
      Object.defineProperty(result.range, "kvs", { get: cutShort });
    if (result.txn !== undefined) completeResults(result.txn);
  }
}

function cutShort(): never {
  const message =
    "the range does not fit into the response of the transaction, whose other results are valid: " +
    "set a smaller limit, or read the range outside the transaction, at its revision";
  throw new DEngineError("InvalidArgument", "applied", message);
}
