/** A read-modify-write of one key. The Rust client decides when to try again; this only calls the function. */

import { isUint8Array } from "node:util/types";
import { invalid } from "./error.js";
import * as pb from "./generated/messages.js";
import { checked } from "./names.js";
import { type CallOptions, whole } from "./options.js";
import type { Scope } from "./scope.js";
import type { Bytes } from "./wire.js";

/** Not a `unique symbol`, which TypeScript widens to `symbol` in the result of an async function. */
type Marker<Name> = symbol & { readonly change: Name };

/** The function of `update` returns this to delete the key. */
export const DELETE = Symbol.for("d-engine.delete") as Marker<"delete">;

/** The function of `update` returns this to leave the key as it is. */
export const KEEP = Symbol.for("d-engine.keep") as Marker<"keep">;

/** What the function of `update` has decided: the new value, `DELETE` or `KEEP`. */
export type Change = Bytes | typeof DELETE | typeof KEEP;

/** Decides on a change of a key, which is `undefined` if it does not exist. It may run several times. */
export type Updater = (current: pb.KeyValue | undefined) => Change | PromiseLike<Change>;

/** The options of `update`. */
export interface UpdateOptions extends CallOptions {
  /** Deletes the key after this time, from 100 ms to one year, if this update creates it. */
  readonly ttlMs?: number | undefined;
}

/** The response to `update`. */
export interface UpdateResponse {
  header: pb.ResponseHeader;
  /** The revision of the write, or of the read if nothing has changed. */
  revision: bigint;
  /** Whether the key was written or deleted. */
  changed: boolean;
  /** The key after the update, or `undefined` if it does not exist. */
  kv: pb.KeyValue | undefined;
}

/** See `Client.update`. */
export async function update(
  scope: Scope,
  key: Bytes,
  updater: Updater,
  options: UpdateOptions,
): Promise<UpdateResponse> {
  const { ttlMs, signal } = checked(options, "update");
  if (typeof updater !== "function") throw invalid("the updater", "a function", updater);
  const [turn, opened] = await scope.open(pb.requests.beginUpdate, { key, ttlMs: whole(ttlMs, "ttlMs") }, options);
  try {
    for (let current = opened.kvs[0]; ;) {
      const request = commit(turn.handle, await updater(current));
      const { again, ...response } = await scope.call(pb.requests.commitUpdate, request, pb.readUpdated, { signal });
      if (!again) return response;
      current = response.kv;
    }
  } finally {
    // The client's other updates of this key wait for it.
    turn.close();
  }
}

function commit(handle: number, change: Change): pb.CommitUpdate {
  if (change === DELETE) return { handle, action: "delete", value: "" };
  if (change === KEEP) return { handle, action: "keep", value: "" };
  if (typeof change === "string" || isUint8Array(change)) return { handle, action: "put", value: change };
  throw invalid("the result of the updater", "a string, a Uint8Array, DELETE or KEEP", change);
}
