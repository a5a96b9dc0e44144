/// <reference lib="esnext.disposable" preserve="true" />
/// <reference types="node" preserve="true" />

/**
 * The client for d-engine. It wraps the Rust client, which retries requests, resumes watches and renews leases on its
 * own threads. Start with `Client`.
 */

import { addon } from "./native.js";

export { Cache, type CacheOptions } from "./cache.js";
export {
  Client,
  type GetManyResponse,
  type GetResponse,
  type LeaseGrantResponse,
  type LeaseOptions,
} from "./client.js";
export type { IfAbsent, IfRevision, SwapOptions } from "./conditional.js";
export { Election, type ElectionLeader, type KeepLeadingOptions, Leadership } from "./election.js";
export { DEngineError, type ErrorCause, type ErrorCode } from "./error.js";
export { CAUSE_NUMBERS, ERROR_NUMBERS } from "./generated/codes.js";
export type {
  CompareAndSwapResponse,
  Consistency,
  DeleteRangeResponse,
  DeleteResponse,
  IncrementResponse,
  KeyValue,
  LeaderHint,
  LeaseRenewResponse,
  LeaseRevokeResponse,
  LeaseSummary,
  LeaseTimeToLiveResponse,
  Member,
  MembersResponse,
  Outcome,
  PutResponse,
  RangeResponse,
  Readiness,
  ResponseHeader,
  StatusResponse,
  TxnResponse,
  TxnResult,
  Update,
  WatchEvent,
} from "./generated/messages.js";
export {
  type CampaignOptions,
  FencingToken,
  Held,
  KeptLease,
  Leased,
  Lock,
  type LockOptions,
  type Work,
} from "./held.js";
export {
  History,
  type HistoryBegin,
  type HistoryOptions,
  type HistoryPage,
  type HistoryPageOptions,
  type KeyChange,
} from "./history.js";
export type { Job, LockClaimant, LockStatus, MissedRun } from "./inspect.js";
export type { Keys } from "./keys.js";
export type { CacheState, HoldState, LossReason, Stats } from "./native.js";
export { JobRun, type OnceOptions, type RunRecord, type Skipped } from "./once.js";
export type { CallOptions, ClientOptions, Logger, ReadOptions } from "./options.js";
export { RangePage, type RangePageOptions } from "./page.js";
export { type RegisterOptions, Registration, type RegistrationState } from "./registration.js";
export type { DeleteOptions, IncrementOptions, PutOptions, RangeOptions, Relation, Txn } from "./txn.js";
export { Condition, Operation } from "./txn.js";
export { type Change, DELETE, KEEP, type UpdateOptions, type UpdateResponse, type Updater } from "./update.js";
export { SnapshotWatch, type SnapshotWatchOptions, Watch, type WatchOptions } from "./watch.js";
export type { Bytes } from "./wire.js";

/** The version of the library, such as "0.4.0". */
export const version: string = addon.version();
