// Generated from bindings/bridge/messages.proto by `make generate`; change it there.

import type { Buffer } from "node:buffer";
import { type Bytes, EMPTY, type Reader, type Writer } from "../wire.js";

export type CompareRelation = "equal" | "notEqual" | "less" | "greater";
export const CompareRelation = {
  equal: 0,
  notEqual: 1,
  less: 2,
  greater: 3,
} as const;

export type Consistency = "linearizable" | "lease" | "eventual";
export const Consistency = {
  linearizable: 1,
  lease: 2,
  eventual: 3,
} as const;

export type MemberRole = "voter" | "learner";
export const MemberRole = {
  voter: 1,
  learner: 2,
} as const;

export type NodeRole = "leader" | "follower" | "candidate" | "learner";
export const NodeRole = {
  leader: 1,
  follower: 2,
  candidate: 3,
  learner: 4,
} as const;

export type NoticeKind = "other" | "leader" | "watchResumed" | "leaseLost" | "registration";
export const NoticeKind = {
  other: 0,
  leader: 1,
  watchResumed: 2,
  leaseLost: 3,
  registration: 4,
} as const;

export type Outcome = "notApplied" | "applied" | "unknown";
export const Outcome = {
  notApplied: 1,
  applied: 2,
  unknown: 3,
} as const;

export type RangeOrder = "ascending" | "descending";
export const RangeOrder = {
  ascending: 0,
  descending: 1,
} as const;

export type UpdateAction = "keep" | "put" | "delete";
export const UpdateAction = {
  keep: 0,
  put: 1,
  delete: 2,
} as const;

export type WatchEventKind = "put" | "delete";
export const WatchEventKind = {
  put: 1,
  delete: 2,
} as const;

export type WorkEnd = "none" | "returned" | "failed" | "cancelled" | "stopped";
export const WorkEnd = {
  none: 0,
  returned: 1,
  failed: 2,
  cancelled: 3,
  stopped: 4,
} as const;

export const AnswerField = {
  id: 1,
  error: 4,
} as const;

export const AnswersField = {
  answers: 1,
} as const;

export interface BeginUpdate {
  readonly key: Bytes;
  readonly ttlMs?: number | undefined;
}

export function writeBeginUpdate(w: Writer, m: BeginUpdate): void {
  w.bytes(1, m.key, "key");
  if (m.ttlMs !== undefined) w.number(2, m.ttlMs, "ttlMs");
}

export interface Claim {
  readonly name: Bytes;
  readonly value: Bytes;
  readonly ttlMs?: number | undefined;
  readonly now?: boolean | undefined;
  readonly permits?: number | undefined;
  readonly label: Bytes;
}

export function writeClaim(w: Writer, m: Claim): void {
  w.bytes(1, m.name, "name");
  w.bytes(2, m.value, "value");
  if (m.ttlMs !== undefined) w.number(3, m.ttlMs, "ttlMs");
  if (m.now !== undefined) w.flag(5, m.now, "now");
  if (m.permits !== undefined) w.number(6, m.permits, "permits");
  w.bytes(7, m.label, "label");
}

export interface ClaimRun {
  readonly name: Bytes;
  readonly scheduledMs?: number | undefined;
  readonly ttlMs?: number | undefined;
  readonly label: Bytes;
  readonly overlap?: boolean | undefined;
  readonly takeover?: boolean | undefined;
  readonly nextMs?: number | undefined;
  readonly retentionMs?: number | undefined;
  readonly manual?: boolean | undefined;
}

export function writeClaimRun(w: Writer, m: ClaimRun): void {
  w.bytes(1, m.name, "name");
  if (m.scheduledMs !== undefined) w.number(2, m.scheduledMs, "scheduledMs");
  if (m.ttlMs !== undefined) w.number(3, m.ttlMs, "ttlMs");
  w.bytes(4, m.label, "label");
  if (m.overlap !== undefined) w.flag(5, m.overlap, "overlap");
  if (m.takeover !== undefined) w.flag(6, m.takeover, "takeover");
  if (m.nextMs !== undefined) w.number(7, m.nextMs, "nextMs");
  if (m.retentionMs !== undefined) w.number(8, m.retentionMs, "retentionMs");
  if (m.manual !== undefined) w.flag(9, m.manual, "manual");
}

export interface ClientOptions {
  readonly endpoints?: readonly Bytes[] | undefined;
  readonly onlyEndpoints?: boolean | undefined;
  readonly callTimeoutMs?: number | undefined;
  readonly connectTimeoutMs?: number | undefined;
  readonly tlsCaFile: Bytes;
  readonly tlsCertFile: Bytes;
  readonly tlsKeyFile: Bytes;
  readonly tlsCaPem?: Bytes | undefined;
  readonly tlsCertPem?: Bytes | undefined;
  readonly tlsKeyPem?: Bytes | undefined;
  readonly tlsServerName: Bytes;
  readonly user: Bytes;
  readonly password: Bytes;
  readonly passwordFile?: Bytes | undefined;
  readonly consistency?: Consistency | undefined;
  readonly withoutSession?: boolean | undefined;
  readonly monotonicReads?: boolean | undefined;
  readonly followRestore?: boolean | undefined;
  readonly callsInFlightMax?: number | undefined;
  readonly bytesInFlightMax?: number | undefined;
  readonly ignoreEnvironment?: boolean | undefined;
}

export function writeClientOptions(w: Writer, m: ClientOptions): void {
  for (const one of w.list(m.endpoints, "endpoints")) w.bytes(1, one, "endpoints");
  if (m.onlyEndpoints !== undefined) w.flag(2, m.onlyEndpoints, "onlyEndpoints");
  if (m.callTimeoutMs !== undefined) w.number(3, m.callTimeoutMs, "callTimeoutMs");
  if (m.connectTimeoutMs !== undefined) w.number(4, m.connectTimeoutMs, "connectTimeoutMs");
  w.bytes(5, m.tlsCaFile, "tlsCaFile");
  w.bytes(6, m.tlsCertFile, "tlsCertFile");
  w.bytes(7, m.tlsKeyFile, "tlsKeyFile");
  if (m.tlsCaPem !== undefined) w.bytes(8, m.tlsCaPem, "tlsCaPem");
  if (m.tlsCertPem !== undefined) w.bytes(9, m.tlsCertPem, "tlsCertPem");
  if (m.tlsKeyPem !== undefined) w.bytes(10, m.tlsKeyPem, "tlsKeyPem");
  w.bytes(11, m.tlsServerName, "tlsServerName");
  w.bytes(12, m.user, "user");
  w.bytes(13, m.password, "password");
  if (m.passwordFile !== undefined) w.bytes(14, m.passwordFile, "passwordFile");
  if (m.consistency !== undefined) w.choice(15, m.consistency, Consistency, "consistency");
  if (m.withoutSession !== undefined) w.flag(16, m.withoutSession, "withoutSession");
  if (m.monotonicReads !== undefined) w.flag(17, m.monotonicReads, "monotonicReads");
  if (m.followRestore !== undefined) w.flag(18, m.followRestore, "followRestore");
  if (m.callsInFlightMax !== undefined) w.number(19, m.callsInFlightMax, "callsInFlightMax");
  if (m.bytesInFlightMax !== undefined) w.number(20, m.bytesInFlightMax, "bytesInFlightMax");
  if (m.ignoreEnvironment !== undefined) w.flag(21, m.ignoreEnvironment, "ignoreEnvironment");
}

export interface Close {
  readonly timeoutMs?: number | undefined;
  readonly inside?: readonly Handle[] | undefined;
}

export function writeClose(w: Writer, m: Close): void {
  if (m.timeoutMs !== undefined) w.number(1, m.timeoutMs, "timeoutMs");
  for (const one of w.list(m.inside, "inside")) w.message(2, one, writeHandle);
}

/** The result of a close. */
export interface Closed {
  /** Whether all blocks and requests have finished. */
  finished: boolean;
}

export function readClosed(r: Reader, end: number): Closed {
  const m: Closed = {
    finished: false,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.finished = r.number() !== 0; break;
      default: r.skip();
    }
  }
  return m;
}

export interface CommitUpdate {
  readonly handle?: number | undefined;
  readonly action?: UpdateAction | undefined;
  readonly value: Bytes;
}

export function writeCommitUpdate(w: Writer, m: CommitUpdate): void {
  if (m.handle !== undefined) w.number(1, m.handle, "handle");
  if (m.action !== undefined) w.choice(2, m.action, UpdateAction, "action");
  w.bytes(3, m.value, "value");
}

export interface Compare {
  readonly key: Bytes;
  readonly relation?: CompareRelation | undefined;
  readonly value?: Bytes | undefined;
  readonly version?: bigint | undefined;
  readonly createRevision?: bigint | undefined;
  readonly modRevision?: bigint | undefined;
  readonly lease?: bigint | undefined;
}

export function writeCompare(w: Writer, m: Compare): void {
  w.bytes(1, m.key, "key");
  if (m.relation !== undefined) w.choice(2, m.relation, CompareRelation, "relation");
  if (m.value !== undefined) w.bytes(3, m.value, "value");
  if (m.version !== undefined) w.number(4, m.version, "version");
  if (m.createRevision !== undefined) w.number(5, m.createRevision, "createRevision");
  if (m.modRevision !== undefined) w.number(6, m.modRevision, "modRevision");
  if (m.lease !== undefined) w.number(7, m.lease, "lease");
}

export interface CompareAndSwapRequest {
  readonly key: Bytes;
  readonly expected?: Bytes | undefined;
  readonly value: Bytes;
  readonly lease?: bigint | undefined;
}

export function writeCompareAndSwapRequest(w: Writer, m: CompareAndSwapRequest): void {
  w.bytes(1, m.key, "key");
  if (m.expected !== undefined) w.bytes(2, m.expected, "expected");
  w.bytes(3, m.value, "value");
  if (m.lease !== undefined) w.number(4, m.lease, "lease");
}

export interface CompareAndSwapResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  succeeded: boolean;
  /** The current key and value if the comparison failed; absent if the key does not exist. */
  current: KeyValue | undefined;
}

export function readCompareAndSwapResponse(r: Reader, end: number): CompareAndSwapResponse {
  const m: CompareAndSwapResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    succeeded: false,
    current: undefined,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 16: m.succeeded = r.number() !== 0; break;
      case 26: m.current = readKeyValue(r, r.end()); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface DeleteRangeRequest {
  readonly range?: KeyRange | undefined;
  readonly returnPrevious?: boolean | undefined;
}

export function writeDeleteRangeRequest(w: Writer, m: DeleteRangeRequest): void {
  if (m.range !== undefined) w.message(1, m.range, writeKeyRange);
  if (m.returnPrevious !== undefined) w.flag(2, m.returnPrevious, "returnPrevious");
}

export interface DeleteRangeResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  /** The number of deleted keys. */
  deleted: number;
  previous: KeyValue[];
}

export function readDeleteRangeResponse(r: Reader, end: number): DeleteRangeResponse {
  const m: DeleteRangeResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    deleted: 0,
    previous: [],
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 16: m.deleted = r.number(); break;
      case 26: m.previous.push(readKeyValue(r, r.end())); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface DeleteRequest {
  readonly key: Bytes;
  readonly returnPrevious?: boolean | undefined;
}

export function writeDeleteRequest(w: Writer, m: DeleteRequest): void {
  w.bytes(1, m.key, "key");
  if (m.returnPrevious !== undefined) w.flag(2, m.returnPrevious, "returnPrevious");
}

export interface DeleteResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  /** Whether the key existed. */
  deleted: boolean;
  previous: KeyValue | undefined;
}

export function readDeleteResponse(r: Reader, end: number): DeleteResponse {
  const m: DeleteResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    deleted: false,
    previous: undefined,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 16: m.deleted = r.number() !== 0; break;
      case 26: m.previous = readKeyValue(r, r.end()); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface EndBlock {
  readonly handle?: number | undefined;
  readonly end?: WorkEnd | undefined;
  readonly error: Bytes;
  readonly candidate?: number | undefined;
}

export function writeEndBlock(w: Writer, m: EndBlock): void {
  if (m.handle !== undefined) w.number(1, m.handle, "handle");
  if (m.end !== undefined) w.choice(2, m.end, WorkEnd, "end");
  w.bytes(3, m.error, "error");
  if (m.candidate !== undefined) w.number(4, m.candidate, "candidate");
}

/** Machine-readable details of an error: the only entry of google.rpc.Status.details in `grpc-status-details-bin`. */
export interface ErrorDetail {
  code: number;
  outcome: Outcome | "unknown";
  /** Whether the identical request can be retried without the risk of applying it twice. */
  retrySafe: boolean;
  /** The suggested delay before a retry, in milliseconds; 0 if there is no suggestion. */
  backoffMs: number;
  /** Set with NOT_LEADER if a leader is known. */
  leader: LeaderHint | undefined;
  /** With COMPACTED, the oldest available revision. With BEHIND and FUTURE_REVISION, the node's applied revision. */
  revision: bigint;
  /** With FAILED_PRECONDITION: the caller lacks a permission, by its roles or by `tls.access_file`. */
  permissionDenied: boolean;
  /** Tells apart errors with the same code. Most errors have no cause. Treat a number that you do not know as none. */
  errorCause: number;
}

export function readErrorDetail(r: Reader, end: number): ErrorDetail {
  const m: ErrorDetail = {
    code: 0,
    outcome: "unknown",
    retrySafe: false,
    backoffMs: 0,
    leader: undefined,
    revision: 0n,
    permissionDenied: false,
    errorCause: 0,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.code = r.number(); break;
      case 16: m.outcome = r.choice(Outcome); break;
      case 24: m.retrySafe = r.number() !== 0; break;
      case 32: m.backoffMs = r.number(); break;
      case 42: m.leader = readLeaderHint(r, r.end()); break;
      case 48: m.revision = r.bigint(); break;
      case 56: m.permissionDenied = r.number() !== 0; break;
      case 64: m.errorCause = r.number(); break;
      default: r.skip();
    }
  }
  return m;
}

export interface FinishRun {
  readonly handle?: number | undefined;
  readonly failed?: boolean | undefined;
  readonly error: Bytes;
}

export function writeFinishRun(w: Writer, m: FinishRun): void {
  if (m.handle !== undefined) w.number(1, m.handle, "handle");
  if (m.failed !== undefined) w.flag(2, m.failed, "failed");
  w.bytes(3, m.error, "error");
}

/** What was found for a key. */
export interface Found {
  /** The key and its value; none if the key does not exist. */
  kv: KeyValue | undefined;
}

export function readFound(r: Reader, end: number): Found {
  const m: Found = {
    kv: undefined,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.kv = readKeyValue(r, r.end()); break;
      default: r.skip();
    }
  }
  return m;
}

export interface GetManyRequest {
  readonly keys?: readonly Bytes[] | undefined;
  readonly read?: ReadOptions | undefined;
}

export function writeGetManyRequest(w: Writer, m: GetManyRequest): void {
  for (const one of w.list(m.keys, "keys")) w.bytes(1, one, "keys");
  if (m.read !== undefined) w.message(2, m.read, writeReadOptions);
}

export interface GetManyResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  /** The keys that exist, in request order. The request is rejected if they exceed answer_bytes_max. */
  kvs: KeyValue[];
}

export function readGetManyResponse(r: Reader, end: number): GetManyResponse {
  const m: GetManyResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    kvs: [],
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 18: m.kvs.push(readKeyValue(r, r.end())); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface GetRequest {
  readonly key: Bytes;
  readonly read?: ReadOptions | undefined;
}

export function writeGetRequest(w: Writer, m: GetRequest): void {
  w.bytes(1, m.key, "key");
  if (m.read !== undefined) w.message(2, m.read, writeReadOptions);
}

export interface GetResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  /** Absent if the key does not exist. */
  kv: KeyValue | undefined;
}

export function readGetResponse(r: Reader, end: number): GetResponse {
  const m: GetResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    kv: undefined,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 18: m.kv = readKeyValue(r, r.end()); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface Handle {
  readonly handle?: number | undefined;
}

export function writeHandle(w: Writer, m: Handle): void {
  if (m.handle !== undefined) w.number(1, m.handle, "handle");
}

/** Where the history of some keys begins. */
export interface HistoryBegin {
  /** No change after this revision is missing; 0 if none is missing at all. Some older changes may be returned too. */
  revision: bigint;
  /** Every change after this time is present and has its time, as Unix time in milliseconds. A change without a time is older. 0 if no rule covers all of the keys. */
  timeUnixMs: number;
}

export function readHistoryBegin(r: Reader, end: number): HistoryBegin {
  const m: HistoryBegin = {
    revision: 0n,
    timeUnixMs: 0,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.revision = r.bigint(); break;
      case 16: m.timeUnixMs = r.number(); break;
      default: r.skip();
    }
  }
  return m;
}

/** One page of a history. */
export interface HistoryPage {
  /** The responding node, and the revision up to which the history is read. */
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  /** The changes, newest first. Unlike in the protocol, `kv` and `previous` have their key. */
  changes: KeyChange[];
  /** Where the history begins. That of the last page holds for all pages together. */
  begin: HistoryBegin | undefined;
  /** Where the next page begins, as opaque text that is safe in a URL; empty if this page is the last. */
  cursor: string;
}

export function readHistoryPage(r: Reader, end: number): HistoryPage {
  const m: HistoryPage = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    changes: [],
    begin: undefined,
    cursor: "",
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 18: m.changes.push(readKeyChange(r, r.end())); break;
      case 26: m.begin = readHistoryBegin(r, r.end()); break;
      case 34: m.cursor = r.text(); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface IncrementRequest {
  readonly key: Bytes;
  readonly delta?: bigint | number | undefined;
  readonly min?: bigint | number | undefined;
  readonly max?: bigint | number | undefined;
  readonly ttlMs?: number | undefined;
}

export function writeIncrementRequest(w: Writer, m: IncrementRequest): void {
  w.bytes(1, m.key, "key");
  if (m.delta !== undefined) w.signed(2, m.delta, "delta");
  if (m.min !== undefined) w.signed(3, m.min, "min");
  if (m.max !== undefined) w.signed(4, m.max, "max");
  if (m.ttlMs !== undefined) w.number(5, m.ttlMs, "ttlMs");
}

export interface IncrementResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  /** The value after the increment. */
  value: bigint;
  /** The remaining TTL of the key in milliseconds: 0 if the key has no TTL or lease, and otherwise at least 1. Absent in a transaction, and from a member that is not the leader. */
  remainingMs: number | undefined;
}

export function readIncrementResponse(r: Reader, end: number): IncrementResponse {
  const m: IncrementResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    value: 0n,
    remainingMs: undefined,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 16: m.value = r.signed(); break;
      case 24: m.remainingMs = r.number(); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

/** A job that has run. */
export interface Job {
  /** Its name. */
  name: string;
  /** Its last run, without `skip_reason` and `warning`. */
  lastRun: LastRun | undefined;
  /** When a run last finished without an error; 0 if none has. */
  lastSuccessMs: number;
  /** Its latest ten scheduled times without a result, oldest first. */
  missed: MissedRun[];
}

export function readJob(r: Reader, end: number): Job {
  const m: Job = {
    name: "",
    lastRun: undefined,
    lastSuccessMs: 0,
    missed: [],
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.name = r.text(); break;
      case 18: m.lastRun = readLastRun(r, r.end()); break;
      case 24: m.lastSuccessMs = r.number(); break;
      case 34: m.missed.push(readMissedRun(r, r.end())); break;
      default: r.skip();
    }
  }
  return m;
}

/** The last runs of jobs. */
export interface Jobs {
  /** The jobs, ordered by name. */
  jobs: Job[];
}

export function readJobs(r: Reader, end: number): Jobs {
  const m: Jobs = {
    jobs: [],
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.jobs.push(readJob(r, r.end())); break;
      default: r.skip();
    }
  }
  return m;
}

/** One change of one key. */
export interface KeyChange {
  key: Buffer;
  revision: bigint;
  /** The version that a put wrote; absent for a deletion. Its `key` is empty. Its `lease` is not 0 if it had a lease or a TTL. */
  kv: KeyValue | undefined;
  /** The version before the change, likewise; absent if the key did not exist. */
  previous: KeyValue | undefined;
  /** The cluster's wall clock, as Unix time in milliseconds. It never decreases from one revision to the next. 0 if no rule kept the change. */
  timeUnixMs: number;
  /** The user, or else the name in the client's certificate. Empty if there was neither, for an expiry, and if no rule kept the change. */
  author: string;
  /** Whether the key was deleted because its lease or TTL expired. False if no rule kept the change. */
  expired: boolean;
}

export function readKeyChange(r: Reader, end: number): KeyChange {
  const m: KeyChange = {
    key: EMPTY,
    revision: 0n,
    kv: undefined,
    previous: undefined,
    timeUnixMs: 0,
    author: "",
    expired: false,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.key = r.bytes(); break;
      case 16: m.revision = r.bigint(); break;
      case 26: m.kv = readKeyValue(r, r.end()); break;
      case 34: m.previous = readKeyValue(r, r.end()); break;
      case 40: m.timeUnixMs = r.number(); break;
      case 50: m.author = r.text(); break;
      case 56: m.expired = r.number() !== 0; break;
      default: r.skip();
    }
  }
  return m;
}

export interface KeyRange {
  readonly start: Bytes;
  readonly end: Bytes;
}

export function writeKeyRange(w: Writer, m: KeyRange): void {
  w.bytes(1, m.start, "start");
  w.bytes(2, m.end, "end");
}

/** A key and its value at one revision. */
export interface KeyValue {
  key: Buffer;
  value: Buffer;
  /** The revision that created the key. A put after a deletion creates the key again. */
  createRevision: bigint;
  /** The revision that last modified the key. */
  modRevision: bigint;
  /** The number of writes since the key was created; 1 for a new key. */
  version: bigint;
  /** The lease that the key is attached to; 0 if none. */
  lease: bigint;
}

export function readKeyValue(r: Reader, end: number): KeyValue {
  const m: KeyValue = {
    key: EMPTY,
    value: EMPTY,
    createRevision: 0n,
    modRevision: 0n,
    version: 0n,
    lease: 0n,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.key = r.bytes(); break;
      case 18: m.value = r.bytes(); break;
      case 24: m.createRevision = r.bigint(); break;
      case 32: m.modRevision = r.bigint(); break;
      case 40: m.version = r.bigint(); break;
      case 48: m.lease = r.bigint(); break;
      default: r.skip();
    }
  }
  return m;
}

/** The last run of a job. */
export interface LastRun {
  /** The time for which it was scheduled. */
  scheduledMs: number;
  /** The description of its winner. */
  holder: string;
  /** The epoch of the winner's fencing token. */
  epoch: bigint;
  /** The revision of the winner's fencing token. */
  revision: bigint;
  /** 1, plus the number of takeovers. */
  attempt: number;
  /** When it started. */
  startedMs: number;
  /** When it finished; 0 if it has not. */
  endedMs: number;
  /** `running`, `succeeded`, `failed` or `abandoned`. */
  status: string;
  /** Why it failed. */
  error: string;
  /** Why the caller did not win: `taken`, `superseded` or `running`. Empty if this run is the caller's. */
  skipReason: string;
  /** The warning that the client has logged about this claim, if any. */
  warning: string;
}

export function readLastRun(r: Reader, end: number): LastRun {
  const m: LastRun = {
    scheduledMs: 0,
    holder: "",
    epoch: 0n,
    revision: 0n,
    attempt: 0,
    startedMs: 0,
    endedMs: 0,
    status: "",
    error: "",
    skipReason: "",
    warning: "",
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.scheduledMs = r.number(); break;
      case 18: m.holder = r.text(); break;
      case 24: m.epoch = r.bigint(); break;
      case 32: m.revision = r.bigint(); break;
      case 40: m.attempt = r.number(); break;
      case 48: m.startedMs = r.number(); break;
      case 56: m.endedMs = r.number(); break;
      case 66: m.status = r.text(); break;
      case 74: m.error = r.text(); break;
      case 82: m.skipReason = r.text(); break;
      case 90: m.warning = r.text(); break;
      default: r.skip();
    }
  }
  return m;
}

/** The leader of an election. */
export interface Leader {
  /** Whether there is one. */
  present: boolean;
  /** The value that the leader published. */
  value: Buffer;
  /** The epoch of the leader's fencing token. */
  epoch: bigint;
  /** The revision of the leader's fencing token. */
  revision: bigint;
}

export function readLeader(r: Reader, end: number): Leader {
  const m: Leader = {
    present: false,
    value: EMPTY,
    epoch: 0n,
    revision: 0n,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.present = r.number() !== 0; break;
      case 18: m.value = r.bytes(); break;
      case 24: m.epoch = r.bigint(); break;
      case 32: m.revision = r.bigint(); break;
      default: r.skip();
    }
  }
  return m;
}

/** The leader, as known to the responding node. */
export interface LeaderHint {
  nodeId: number;
  /** The address that clients connect to, as host:port. */
  clientAddress: string;
  /** The free-form address of the application that embeds the node; may be empty. */
  applicationAddress: string;
  term: bigint;
}

export function readLeaderHint(r: Reader, end: number): LeaderHint {
  const m: LeaderHint = {
    nodeId: 0,
    clientAddress: "",
    applicationAddress: "",
    term: 0n,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.nodeId = r.number(); break;
      case 18: m.clientAddress = r.text(); break;
      case 26: m.applicationAddress = r.text(); break;
      case 32: m.term = r.bigint(); break;
      default: r.skip();
    }
  }
  return m;
}

export interface LeaseGrantRequest {
  readonly ttlMs?: number | undefined;
  readonly lease?: bigint | undefined;
}

export function writeLeaseGrantRequest(w: Writer, m: LeaseGrantRequest): void {
  if (m.ttlMs !== undefined) w.number(1, m.ttlMs, "ttlMs");
  if (m.lease !== undefined) w.number(2, m.lease, "lease");
}

export interface LeaseGrantResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  lease: bigint;
  ttlMs: number;
}

export function readLeaseGrantResponse(r: Reader, end: number): LeaseGrantResponse {
  const m: LeaseGrantResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    lease: 0n,
    ttlMs: 0,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 16: m.lease = r.bigint(); break;
      case 24: m.ttlMs = r.number(); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface LeaseListRequest {
  readonly limit?: number | undefined;
  readonly after?: bigint | undefined;
  readonly read?: ReadOptions | undefined;
}

export function writeLeaseListRequest(w: Writer, m: LeaseListRequest): void {
  if (m.limit !== undefined) w.number(1, m.limit, "limit");
  if (m.after !== undefined) w.number(2, m.after, "after");
  if (m.read !== undefined) w.message(3, m.read, writeReadOptions);
}

export interface LeaseListResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  leases: LeaseSummary[];
  /** Whether more leases remain. To continue, set `after` to the last id. */
  more: boolean;
}

export function readLeaseListResponse(r: Reader, end: number): LeaseListResponse {
  const m: LeaseListResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    leases: [],
    more: false,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 18: m.leases.push(readLeaseSummary(r, r.end())); break;
      case 24: m.more = r.number() !== 0; break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface LeasePage {
  readonly request?: LeaseListRequest | undefined;
  readonly cursor: Bytes;
}

export function writeLeasePage(w: Writer, m: LeasePage): void {
  if (m.request !== undefined) w.message(1, m.request, writeLeaseListRequest);
  w.bytes(2, m.cursor, "cursor");
}

export interface LeaseRenewRequest {
  readonly lease?: bigint | undefined;
}

export function writeLeaseRenewRequest(w: Writer, m: LeaseRenewRequest): void {
  if (m.lease !== undefined) w.number(1, m.lease, "lease");
}

export interface LeaseRenewResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  lease: bigint;
  /** The TTL, counted from when the server accepted the request. On a KeepAlive stream, 0 means that the lease does not exist. */
  ttlMs: number;
}

export function readLeaseRenewResponse(r: Reader, end: number): LeaseRenewResponse {
  const m: LeaseRenewResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    lease: 0n,
    ttlMs: 0,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 16: m.lease = r.bigint(); break;
      case 24: m.ttlMs = r.number(); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface LeaseRevokeRequest {
  readonly lease?: bigint | undefined;
}

export function writeLeaseRevokeRequest(w: Writer, m: LeaseRevokeRequest): void {
  if (m.lease !== undefined) w.number(1, m.lease, "lease");
}

export interface LeaseRevokeResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  /** The number of deleted keys. */
  deleted: number;
}

export function readLeaseRevokeResponse(r: Reader, end: number): LeaseRevokeResponse {
  const m: LeaseRevokeResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    deleted: 0,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 16: m.deleted = r.number(); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface LeaseSummary {
  lease: bigint;
  ttlMs: number;
  /** The remaining TTL in milliseconds, as in LeaseTimeToLiveResponse. */
  remainingMs: number;
  keyCount: number;
}

export function readLeaseSummary(r: Reader, end: number): LeaseSummary {
  const m: LeaseSummary = {
    lease: 0n,
    ttlMs: 0,
    remainingMs: 0,
    keyCount: 0,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.lease = r.bigint(); break;
      case 16: m.ttlMs = r.number(); break;
      case 24: m.remainingMs = r.number(); break;
      case 32: m.keyCount = r.number(); break;
      default: r.skip();
    }
  }
  return m;
}

export interface LeaseTimeToLiveRequest {
  readonly lease?: bigint | undefined;
  readonly keys?: boolean | undefined;
  readonly read?: ReadOptions | undefined;
}

export function writeLeaseTimeToLiveRequest(w: Writer, m: LeaseTimeToLiveRequest): void {
  if (m.lease !== undefined) w.number(1, m.lease, "lease");
  if (m.keys !== undefined) w.flag(2, m.keys, "keys");
  if (m.read !== undefined) w.message(3, m.read, writeReadOptions);
}

export interface LeaseTimeToLiveResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  lease: bigint;
  ttlMs: number;
  /** The remaining TTL in milliseconds. A follower may report less, because it learns of renewals late. */
  remainingMs: number;
  keyCount: number;
  /** The attached keys in byte order. The request is rejected if they exceed answer_bytes_max. */
  keys: Buffer[];
}

export function readLeaseTimeToLiveResponse(r: Reader, end: number): LeaseTimeToLiveResponse {
  const m: LeaseTimeToLiveResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    lease: 0n,
    ttlMs: 0,
    remainingMs: 0,
    keyCount: 0,
    keys: [],
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 16: m.lease = r.bigint(); break;
      case 24: m.ttlMs = r.number(); break;
      case 32: m.remainingMs = r.number(); break;
      case 40: m.keyCount = r.number(); break;
      case 50: m.keys.push(r.bytes()); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface ListJobs {
  readonly prefix: Bytes;
}

export function writeListJobs(w: Writer, m: ListJobs): void {
  w.bytes(1, m.prefix, "prefix");
}

/** A holder or a waiter. */
export interface LockClaimant {
  /** Its key in the store. */
  key: Buffer;
  /** The lease of that key; 0 if none. */
  lease: bigint;
  /** The epoch of its fencing token. */
  epoch: bigint;
  /** The revision of its fencing token. */
  revision: bigint;
  /** The number of permits with which it asked: 1 for a lock or an election. */
  permits: number;
  /** How it identifies itself, or the value that it has set. Bytes that are not UTF-8 are replaced. */
  description: string;
}

export function readLockClaimant(r: Reader, end: number): LockClaimant {
  const m: LockClaimant = {
    key: EMPTY,
    lease: 0n,
    epoch: 0n,
    revision: 0n,
    permits: 0,
    description: "",
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.key = r.bytes(); break;
      case 16: m.lease = r.bigint(); break;
      case 24: m.epoch = r.bigint(); break;
      case 32: m.revision = r.bigint(); break;
      case 40: m.permits = r.number(); break;
      case 50: m.description = r.text(); break;
      default: r.skip();
    }
  }
  return m;
}

/** The holders and the waiters of a lock, a semaphore or an election. */
export interface LockStatus {
  /** The holders, in the order of their requests. */
  holders: LockClaimant[];
  /** The waiters, in the order in which they will acquire it. */
  waiters: LockClaimant[];
}

export function readLockStatus(r: Reader, end: number): LockStatus {
  const m: LockStatus = {
    holders: [],
    waiters: [],
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.holders.push(readLockClaimant(r, r.end())); break;
      case 18: m.waiters.push(readLockClaimant(r, r.end())); break;
      default: r.skip();
    }
  }
  return m;
}

export interface Member {
  id: number;
  role: MemberRole | "unknown";
  /** The address that peers connect to, as host:port. */
  peerAddress: string;
  /** The address that clients connect to, as host:port. */
  clientAddress: string;
  /** The free-form address of the application that embeds the member; may be empty. */
  applicationAddress: string;
  /** Whether this is a learner that the leader promotes to voter once it has caught up. */
  promotable: boolean;
}

export function readMember(r: Reader, end: number): Member {
  const m: Member = {
    id: 0,
    role: "unknown",
    peerAddress: "",
    clientAddress: "",
    applicationAddress: "",
    promotable: false,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.id = r.number(); break;
      case 16: m.role = r.choice(MemberRole); break;
      case 26: m.peerAddress = r.text(); break;
      case 34: m.clientAddress = r.text(); break;
      case 42: m.applicationAddress = r.text(); break;
      case 48: m.promotable = r.number() !== 0; break;
      default: r.skip();
    }
  }
  return m;
}

export interface MembersResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  members: Member[];
  /** Absent while no leader is known. */
  leader: LeaderHint | undefined;
  /** The median of the voters' wall clocks, as Unix time in milliseconds; 0 until the responding node has heard the clocks of a quorum. Absent from a node with a custom state machine. */
  unixTimeMs: number | undefined;
}

export function readMembersResponse(r: Reader, end: number): MembersResponse {
  const m: MembersResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    members: [],
    leader: undefined,
    unixTimeMs: undefined,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 18: m.members.push(readMember(r, r.end())); break;
      case 26: m.leader = readLeaderHint(r, r.end()); break;
      case 32: m.unixTimeMs = r.number(); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

/** A scheduled time that has no result. */
export interface MissedRun {
  /** The time, as Unix time in milliseconds. */
  scheduledMs: number;
  /** `abandoned`, `blocked` or `unclaimed`. */
  reason: string;
}

export function readMissedRun(r: Reader, end: number): MissedRun {
  const m: MissedRun = {
    scheduledMs: 0,
    reason: "",
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.scheduledMs = r.number(); break;
      case 18: m.reason = r.text(); break;
      default: r.skip();
    }
  }
  return m;
}

export interface NextState {
  readonly handle?: number | undefined;
  readonly known?: number | undefined;
}

export function writeNextState(w: Writer, m: NextState): void {
  if (m.handle !== undefined) w.number(1, m.handle, "handle");
  if (m.known !== undefined) w.number(2, m.known, "known");
}

/** A line of the client's log. */
export interface Noticed {
  /** What happened. */
  kind: NoticeKind | "unknown";
  /** The new leader. */
  node: number;
  /** The leader's address for clients. */
  address: string;
  /** The leader's term. */
  term: bigint;
  /** The lease that was lost. */
  lease: bigint;
  /** The whole line. */
  text: string;
  /** The level: warning, or else info. */
  warning: boolean;
}

export function readNoticed(r: Reader, end: number): Noticed {
  const m: Noticed = {
    kind: "other",
    node: 0,
    address: "",
    term: 0n,
    lease: 0n,
    text: "",
    warning: false,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.kind = r.choice(NoticeKind); break;
      case 16: m.node = r.number(); break;
      case 26: m.address = r.text(); break;
      case 32: m.term = r.bigint(); break;
      case 40: m.lease = r.bigint(); break;
      case 50: m.text = r.text(); break;
      case 56: m.warning = r.number() !== 0; break;
      default: r.skip();
    }
  }
  return m;
}

export interface OpenWatch {
  readonly range?: KeyRange | undefined;
  readonly fromRevision?: bigint | undefined;
  readonly previous?: boolean | undefined;
  readonly noPuts?: boolean | undefined;
  readonly noDeletes?: boolean | undefined;
  readonly keysOnly?: boolean | undefined;
  readonly progress?: boolean | undefined;
}

export function writeOpenWatch(w: Writer, m: OpenWatch): void {
  if (m.range !== undefined) w.message(1, m.range, writeKeyRange);
  if (m.fromRevision !== undefined) w.number(2, m.fromRevision, "fromRevision");
  if (m.previous !== undefined) w.flag(3, m.previous, "previous");
  if (m.noPuts !== undefined) w.flag(4, m.noPuts, "noPuts");
  if (m.noDeletes !== undefined) w.flag(5, m.noDeletes, "noDeletes");
  if (m.keysOnly !== undefined) w.flag(6, m.keysOnly, "keysOnly");
  if (m.progress !== undefined) w.flag(100, m.progress, "progress");
}

/** A resource that was opened. */
export interface Opened {
  /** The handle, or 0 if another client has won the scheduled time of a job. */
  handle: number;
  /** For a watch, the revision after which it starts. For a lock or a leadership, the revision of its fencing token. */
  revision: bigint;
  /** The epoch of the fencing token. */
  epoch: bigint;
  /** The lease that is kept alive for it. */
  lease: bigint;
  /** TTL of that lease, if the request was `KeepLease`. */
  ttlMs: number;
  /** The keys of a snapshot, as of `revision`. */
  kvs: KeyValue[];
  /** For a lock or a leadership, the holder's key, which was created at `revision`. */
  key: Buffer;
  /** For a read of a cache, its error. The read then has no keys. */
  failure: OperationError | undefined;
  /** For a claim of a scheduled time, the job's last run, whether or not the caller has won. */
  lastRun: LastRun | undefined;
  /** For a read of a cache, its slot in the cache's generations. */
  slot: number;
  /** The result of the read is current while its slot has this generation. 0: the host must not keep the result. */
  generation: bigint;
  /** When this changes, the host drops the results that it has kept. Keys and ranges have separate rounds. */
  round: bigint;
}

export function readOpened(r: Reader, end: number): Opened {
  const m: Opened = {
    handle: 0,
    revision: 0n,
    epoch: 0n,
    lease: 0n,
    ttlMs: 0,
    kvs: [],
    key: EMPTY,
    failure: undefined,
    lastRun: undefined,
    slot: 0,
    generation: 0n,
    round: 0n,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.handle = r.number(); break;
      case 16: m.revision = r.bigint(); break;
      case 24: m.epoch = r.bigint(); break;
      case 32: m.lease = r.bigint(); break;
      case 40: m.ttlMs = r.number(); break;
      case 50: m.kvs.push(readKeyValue(r, r.end())); break;
      case 58: m.key = r.bytes(); break;
      case 66: m.failure = readOperationError(r, r.end()); break;
      case 74: m.lastRun = readLastRun(r, r.end()); break;
      case 80: m.slot = r.number(); break;
      case 88: m.generation = r.bigint(); break;
      case 96: m.round = r.bigint(); break;
      default: r.skip();
    }
  }
  return m;
}

export const OperationField = {
  id: 1,
  timeoutUs: 2,
  trace: 3,
  traceparent: 98,
  namespace: 99,
} as const;

export const requests = {
  cancel: (w: Writer): void => w.bytes(4, EMPTY, "cancel"),
  put: (w: Writer, m: PutRequest): void => w.message(5, m, writePutRequest),
  get: (w: Writer, m: GetRequest): void => w.message(6, m, writeGetRequest),
  getMany: (w: Writer, m: GetManyRequest): void => w.message(7, m, writeGetManyRequest),
  range: (w: Writer, m: RangeRequest): void => w.message(8, m, writeRangeRequest),
  delete: (w: Writer, m: DeleteRequest): void => w.message(9, m, writeDeleteRequest),
  deleteRange: (w: Writer, m: DeleteRangeRequest): void => w.message(10, m, writeDeleteRangeRequest),
  compareAndSwap: (w: Writer, m: CompareAndSwapRequest): void => w.message(11, m, writeCompareAndSwapRequest),
  txn: (w: Writer, m: TxnRequest): void => w.message(12, m, writeTxnRequest),
  leaseGrant: (w: Writer, m: LeaseGrantRequest): void => w.message(13, m, writeLeaseGrantRequest),
  leaseRevoke: (w: Writer, m: LeaseRevokeRequest): void => w.message(14, m, writeLeaseRevokeRequest),
  leaseRenew: (w: Writer, m: LeaseRenewRequest): void => w.message(15, m, writeLeaseRenewRequest),
  leaseTimeToLive: (w: Writer, m: LeaseTimeToLiveRequest): void => w.message(16, m, writeLeaseTimeToLiveRequest),
  leaseList: (w: Writer, m: LeaseListRequest): void => w.message(17, m, writeLeaseListRequest),
  members: (w: Writer): void => w.bytes(22, EMPTY, "members"),
  increment: (w: Writer, m: IncrementRequest): void => w.message(30, m, writeIncrementRequest),
  watch: (w: Writer, m: OpenWatch): void => w.message(100, m, writeOpenWatch),
  nextUpdate: (w: Writer, m: Handle): void => w.message(101, m, writeHandle),
  keepLease: (w: Writer, m: LeaseGrantRequest): void => w.message(102, m, writeLeaseGrantRequest),
  lock: (w: Writer, m: Claim): void => w.message(103, m, writeClaim),
  campaign: (w: Writer, m: Claim): void => w.message(104, m, writeClaim),
  lost: (w: Writer, m: Handle): void => w.message(105, m, writeHandle),
  proclaim: (w: Writer, m: Proclaim): void => w.message(106, m, writeProclaim),
  release: (w: Writer, m: Handle): void => w.message(107, m, writeHandle),
  forget: (w: Writer, m: Handle): void => w.message(108, m, writeHandle),
  observe: (w: Writer, m: Claim): void => w.message(109, m, writeClaim),
  nextLeader: (w: Writer, m: Handle): void => w.message(110, m, writeHandle),
  askLeader: (w: Writer, m: Claim): void => w.message(111, m, writeClaim),
  watchFromSnapshot: (w: Writer, m: OpenWatch): void => w.message(112, m, writeOpenWatch),
  cache: (w: Writer, m: KeyRange): void => w.message(113, m, writeKeyRange),
  reach: (w: Writer, m: Reach): void => w.message(114, m, writeReach),
  status: (w: Writer, m: string): void => w.bytes(115, m, "status"),
  nextNotice: (w: Writer): void => w.bytes(116, EMPTY, "nextNotice"),
  getValues: (w: Writer, m: GetManyRequest): void => w.message(117, m, writeGetManyRequest),
  watchCache: (w: Writer, m: Handle): void => w.message(118, m, writeHandle),
  once: (w: Writer, m: ClaimRun): void => w.message(119, m, writeClaimRun),
  finish: (w: Writer, m: FinishRun): void => w.message(120, m, writeFinishRun),
  register: (w: Writer, m: Register): void => w.message(121, m, writeRegister),
  waitRegistered: (w: Writer, m: Handle): void => w.message(122, m, writeHandle),
  nextState: (w: Writer, m: NextState): void => w.message(123, m, writeNextState),
  lazyCache: (w: Writer, m: KeyRange): void => w.message(124, m, writeKeyRange),
  candidate: (w: Writer, m: Claim): void => w.message(125, m, writeClaim),
  nextTerm: (w: Writer, m: Handle): void => w.message(126, m, writeHandle),
  endBlock: (w: Writer, m: EndBlock): void => w.message(127, m, writeEndBlock),
  rangePage: (w: Writer, m: RangePage): void => w.message(128, m, writeRangePage),
  leasePage: (w: Writer, m: LeasePage): void => w.message(129, m, writeLeasePage),
  close: (w: Writer, m: Close): void => w.message(130, m, writeClose),
  beginUpdate: (w: Writer, m: BeginUpdate): void => w.message(131, m, writeBeginUpdate),
  commitUpdate: (w: Writer, m: CommitUpdate): void => w.message(132, m, writeCommitUpdate),
  writeIf: (w: Writer, m: WriteIf): void => w.message(133, m, writeWriteIf),
  readiness: (w: Writer): void => w.bytes(134, EMPTY, "readiness"),
  lockStatus: (w: Writer, m: Claim): void => w.message(135, m, writeClaim),
  jobs: (w: Writer, m: ListJobs): void => w.message(136, m, writeListJobs),
  historyPage: (w: Writer, m: ReadHistory): void => w.message(137, m, writeReadHistory),
};

/** The error of an operation, equivalent to the status of a unary request. */
export interface OperationError {
  detail: ErrorDetail;
  /** A human-readable error message. */
  message: string;
}

export function readOperationError(r: Reader, end: number): OperationError {
  const m: OperationError = {
    detail: readErrorDetail(r, 0),
    message: "",
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.detail = readErrorDetail(r, r.end()); break;
      case 18: m.message = r.text(); break;
      default: r.skip();
    }
  }
  return m;
}

export const OperationsField = {
  operations: 1,
} as const;

/** One page of a range, or of the list of leases. */
export interface Page {
  /** The responding node, and the revision that the page reflects. */
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  /** The keys of a range. */
  kvs: KeyValue[];
  /** The leases of a list. */
  leases: LeaseSummary[];
  /** Where the next page begins, as opaque text that is safe in a URL; empty if this page is the last. */
  cursor: string;
}

export function readPage(r: Reader, end: number): Page {
  const m: Page = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    kvs: [],
    leases: [],
    cursor: "",
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 18: m.kvs.push(readKeyValue(r, r.end())); break;
      case 26: m.leases.push(readLeaseSummary(r, r.end())); break;
      case 34: m.cursor = r.text(); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface Proclaim {
  readonly handle?: number | undefined;
  readonly value: Bytes;
}

export function writeProclaim(w: Writer, m: Proclaim): void {
  if (m.handle !== undefined) w.number(1, m.handle, "handle");
  w.bytes(2, m.value, "value");
}

export interface PutRequest {
  readonly key: Bytes;
  readonly value: Bytes;
  readonly lease?: bigint | undefined;
  readonly returnPrevious?: boolean | undefined;
  readonly ttlMs?: number | undefined;
}

export function writePutRequest(w: Writer, m: PutRequest): void {
  w.bytes(1, m.key, "key");
  w.bytes(2, m.value, "value");
  if (m.lease !== undefined) w.number(3, m.lease, "lease");
  if (m.returnPrevious !== undefined) w.flag(4, m.returnPrevious, "returnPrevious");
  if (m.ttlMs !== undefined) w.number(5, m.ttlMs, "ttlMs");
}

export interface PutResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  previous: KeyValue | undefined;
  /** The lease that the key is now attached to, including one created by `ttl_ms`; 0 if none. */
  lease: bigint;
}

export function readPutResponse(r: Reader, end: number): PutResponse {
  const m: PutResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    previous: undefined,
    lease: 0n,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 18: m.previous = readKeyValue(r, r.end()); break;
      case 24: m.lease = r.bigint(); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface RangePage {
  readonly request?: RangeRequest | undefined;
  readonly cursor: Bytes;
  readonly limitPerPage?: boolean | undefined;
  readonly throughCompaction?: boolean | undefined;
}

export function writeRangePage(w: Writer, m: RangePage): void {
  if (m.request !== undefined) w.message(1, m.request, writeRangeRequest);
  w.bytes(2, m.cursor, "cursor");
  if (m.limitPerPage !== undefined) w.flag(3, m.limitPerPage, "limitPerPage");
  if (m.throughCompaction !== undefined) w.flag(4, m.throughCompaction, "throughCompaction");
}

export interface RangeRequest {
  readonly range?: KeyRange | undefined;
  readonly read?: ReadOptions | undefined;
  readonly limit?: number | undefined;
  readonly order?: RangeOrder | undefined;
  readonly keysOnly?: boolean | undefined;
  readonly countOnly?: boolean | undefined;
}

export function writeRangeRequest(w: Writer, m: RangeRequest): void {
  if (m.range !== undefined) w.message(1, m.range, writeKeyRange);
  if (m.read !== undefined) w.message(2, m.read, writeReadOptions);
  if (m.limit !== undefined) w.number(3, m.limit, "limit");
  if (m.order !== undefined) w.choice(4, m.order, RangeOrder, "order");
  if (m.keysOnly !== undefined) w.flag(5, m.keysOnly, "keysOnly");
  if (m.countOnly !== undefined) w.flag(6, m.countOnly, "countOnly");
}

export interface RangeResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  kvs: KeyValue[];
  /** The number of keys in the requested range. Absent if `more` is set, because counting the remaining keys costs as much as reading them; use `count_only` to count them. */
  count: number | undefined;
  /** Whether more keys remain. For a consistent result, request the next page at header.revision with `next` as the new bound. */
  more: boolean;
  /** If `more` is set, the `start` of the next page in ascending order, or its `end` in descending order. */
  next: Buffer;
}

export function readRangeResponse(r: Reader, end: number): RangeResponse {
  const m: RangeResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    kvs: [],
    count: undefined,
    more: false,
    next: EMPTY,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 18: m.kvs.push(readKeyValue(r, r.end())); break;
      case 24: m.count = r.number(); break;
      case 32: m.more = r.number() !== 0; break;
      case 42: m.next = r.bytes(); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface Reach {
  readonly handle?: number | undefined;
  readonly revision?: bigint | undefined;
}

export function writeReach(w: Writer, m: Reach): void {
  if (m.handle !== undefined) w.number(1, m.handle, "handle");
  if (m.revision !== undefined) w.number(2, m.revision, "revision");
}

export interface ReadHistory {
  readonly range?: KeyRange | undefined;
  readonly read?: ReadOptions | undefined;
  readonly afterRevision?: bigint | undefined;
  readonly limit?: number | undefined;
  readonly cursor: Bytes;
  readonly limitPerPage?: boolean | undefined;
}

export function writeReadHistory(w: Writer, m: ReadHistory): void {
  if (m.range !== undefined) w.message(1, m.range, writeKeyRange);
  if (m.read !== undefined) w.message(2, m.read, writeReadOptions);
  if (m.afterRevision !== undefined) w.number(3, m.afterRevision, "afterRevision");
  if (m.limit !== undefined) w.number(4, m.limit, "limit");
  w.bytes(5, m.cursor, "cursor");
  if (m.limitPerPage !== undefined) w.flag(6, m.limitPerPage, "limitPerPage");
}

export interface ReadOptions {
  readonly consistency?: Consistency | undefined;
  readonly minRevision?: bigint | undefined;
  readonly revision?: bigint | undefined;
}

export function writeReadOptions(w: Writer, m: ReadOptions): void {
  if (m.consistency !== undefined) w.choice(1, m.consistency, Consistency, "consistency");
  if (m.minRevision !== undefined) w.number(2, m.minRevision, "minRevision");
  if (m.revision !== undefined) w.number(3, m.revision, "revision");
}

/** Whether the cluster can serve a client. */
export interface Readiness {
  /** Whether a quorum has confirmed a read of this client within the timeout. */
  ready: boolean;
  /** Why not, in one line; empty if it is ready. */
  reason: string;
}

export function readReadiness(r: Reader, end: number): Readiness {
  const m: Readiness = {
    ready: false,
    reason: "",
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.ready = r.number() !== 0; break;
      case 18: m.reason = r.text(); break;
      default: r.skip();
    }
  }
  return m;
}

export interface Register {
  readonly key: Bytes;
  readonly value: Bytes;
  readonly ttlMs?: number | undefined;
}

export function writeRegister(w: Writer, m: Register): void {
  w.bytes(1, m.key, "key");
  w.bytes(2, m.value, "value");
  if (m.ttlMs !== undefined) w.number(3, m.ttlMs, "ttlMs");
}

/** The header of every response: the responding node, its cluster and the revision. */
export interface ResponseHeader {
  /** The cluster id. A client rejects a response in which it has changed. */
  clusterId: bigint;
  /** The restore epoch: 0 at first, and greater after each restore from a snapshot. A client rejects a response in which it has changed. */
  epoch: bigint;
  /** The store revision that the response reflects. For a write, it is the revision of that write. */
  revision: bigint;
  /** The id of the responding node. */
  nodeId: number;
  /** The current Raft term of the responding node. */
  term: bigint;
}

export function readResponseHeader(r: Reader, end: number): ResponseHeader {
  const m: ResponseHeader = {
    clusterId: 0n,
    epoch: 0n,
    revision: 0n,
    nodeId: 0,
    term: 0n,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 9: m.clusterId = r.fixed(); break;
      case 16: m.epoch = r.bigint(); break;
      case 24: m.revision = r.bigint(); break;
      case 32: m.nodeId = r.number(); break;
      case 40: m.term = r.bigint(); break;
      default: r.skip();
    }
  }
  return m;
}

/** The state of a registration. */
export interface StateChange {
  /** 1 is registered, 2 pending, 3 superseded, 4 failed and 5 closed. */
  state: number;
}

export function readStateChange(r: Reader, end: number): StateChange {
  const m: StateChange = {
    state: 0,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.state = r.number(); break;
      default: r.skip();
    }
  }
  return m;
}

export interface StatusResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  role: NodeRole | "unknown";
  leader: LeaderHint | undefined;
  /** The index of the last log entry. This and the next two indexes are 0 if there is no such entry yet. */
  lastLogIndex: bigint;
  committedIndex: bigint;
  appliedIndex: bigint;
  keys: number;
  /** The size of the data directory in bytes. */
  diskBytes: number;
  /** Version of the server software. */
  version: string;
  /** Whether the node is ready: it is initialized, knows a leader, is not far behind that leader, and has not failed. */
  ready: boolean;
  /** Why the node is not ready; empty if it is ready. */
  problem: string;
  uptimeMs: number;
  /** A condition that needs an operator's attention although the node is ready, such as a diverged member; empty if none. */
  alarm: string;
}

export function readStatusResponse(r: Reader, end: number): StatusResponse {
  const m: StatusResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    role: "unknown",
    leader: undefined,
    lastLogIndex: 0n,
    committedIndex: 0n,
    appliedIndex: 0n,
    keys: 0,
    diskBytes: 0,
    version: "",
    ready: false,
    problem: "",
    uptimeMs: 0,
    alarm: "",
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 16: m.role = r.choice(NodeRole); break;
      case 26: m.leader = readLeaderHint(r, r.end()); break;
      case 32: m.lastLogIndex = r.bigint(); break;
      case 40: m.committedIndex = r.bigint(); break;
      case 48: m.appliedIndex = r.bigint(); break;
      case 56: m.keys = r.number(); break;
      case 64: m.diskBytes = r.number(); break;
      case 74: m.version = r.text(); break;
      case 80: m.ready = r.number() !== 0; break;
      case 90: m.problem = r.text(); break;
      case 96: m.uptimeMs = r.number(); break;
      case 106: m.alarm = r.text(); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

export interface TraceContext {
  readonly traceId: Bytes;
  readonly spanId: Bytes;
  readonly flags?: number | undefined;
}

export function writeTraceContext(w: Writer, m: TraceContext): void {
  w.bytes(1, m.traceId, "traceId");
  w.bytes(2, m.spanId, "spanId");
  if (m.flags !== undefined) w.number(3, m.flags, "flags");
}

export interface TxnOperation {
  readonly put?: PutRequest | undefined;
  readonly get?: GetRequest | undefined;
  readonly range?: RangeRequest | undefined;
  readonly delete?: DeleteRequest | undefined;
  readonly deleteRange?: DeleteRangeRequest | undefined;
  readonly txn?: TxnRequest | undefined;
  readonly increment?: IncrementRequest | undefined;
}

export function writeTxnOperation(w: Writer, m: TxnOperation): void {
  if (m.put !== undefined) w.message(1, m.put, writePutRequest);
  if (m.get !== undefined) w.message(2, m.get, writeGetRequest);
  if (m.range !== undefined) w.message(3, m.range, writeRangeRequest);
  if (m.delete !== undefined) w.message(4, m.delete, writeDeleteRequest);
  if (m.deleteRange !== undefined) w.message(5, m.deleteRange, writeDeleteRangeRequest);
  if (m.txn !== undefined) w.message(6, m.txn, writeTxnRequest);
  if (m.increment !== undefined) w.message(7, m.increment, writeIncrementRequest);
}

export interface TxnRequest {
  readonly compare?: readonly Compare[] | undefined;
  readonly then?: readonly TxnOperation[] | undefined;
  readonly otherwise?: readonly TxnOperation[] | undefined;
  readonly read?: ReadOptions | undefined;
}

export function writeTxnRequest(w: Writer, m: TxnRequest): void {
  for (const one of w.list(m.compare, "compare")) w.message(1, one, writeCompare);
  for (const one of w.list(m.then, "then")) w.message(2, one, writeTxnOperation);
  for (const one of w.list(m.otherwise, "otherwise")) w.message(3, one, writeTxnOperation);
  if (m.read !== undefined) w.message(4, m.read, writeReadOptions);
}

export interface TxnResponse {
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  /** Whether all comparisons were true. */
  succeeded: boolean;
  /** One result for each operation of the branch that was applied. */
  results: TxnResult[];
}

export function readTxnResponse(r: Reader, end: number): TxnResponse {
  const m: TxnResponse = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    succeeded: false,
    results: [],
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 16: m.succeeded = r.number() !== 0; break;
      case 26: m.results.push(readTxnResult(r, r.end())); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

/** The result of one operation. */
export interface TxnResult {
  put?: PutResponse;
  get?: GetResponse;
  range?: RangeResponse;
  delete?: DeleteResponse;
  deleteRange?: DeleteRangeResponse;
  txn?: TxnResponse;
  increment?: IncrementResponse;
}

export function readTxnResult(r: Reader, end: number): TxnResult {
  const m: TxnResult = {
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.put = readPutResponse(r, r.end()); break;
      case 18: m.get = readGetResponse(r, r.end()); break;
      case 26: m.range = readRangeResponse(r, r.end()); break;
      case 34: m.delete = readDeleteResponse(r, r.end()); break;
      case 42: m.deleteRange = readDeleteRangeResponse(r, r.end()); break;
      case 50: m.txn = readTxnResponse(r, r.end()); break;
      case 58: m.increment = readIncrementResponse(r, r.end()); break;
      default: r.skip();
    }
  }
  return m;
}

/** One or more complete revisions of a watch. */
export interface Update {
  /** All changes up to this revision were delivered. The maximum value means that the host had no room for the next changes. */
  revision: bigint;
  /** The changes; none if only the revision advanced, see `OpenWatch.progress`. */
  events: WatchEvent[];
}

export function readUpdate(r: Reader, end: number): Update {
  const m: Update = {
    revision: 0n,
    events: [],
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.revision = r.bigint(); break;
      case 18: m.events.push(readWatchEvent(r, r.end())); break;
      default: r.skip();
    }
  }
  return m;
}

/** The result of one attempt of an update. */
export interface Updated {
  /** The responding node, and the revision of the write, or else of the read. */
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  /** The key has changed meanwhile: call the function with `kv`, and commit again. */
  again: boolean;
  /** Whether the update has written or deleted the key. */
  changed: boolean;
  /** The key as it is now; none if it does not exist. */
  kv: KeyValue | undefined;
}

export function readUpdated(r: Reader, end: number): Updated {
  const m: Updated = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    again: false,
    changed: false,
    kv: undefined,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 16: m.again = r.number() !== 0; break;
      case 24: m.changed = r.number() !== 0; break;
      case 34: m.kv = readKeyValue(r, r.end()); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

/** The keys asked for by `GetValues`, at one revision. */
export interface Values {
  /** The responding node, and the revision. */
  header: ResponseHeader;
  /** The revision of the header. */
  revision: bigint;
  /** One entry for each key, in the order asked for. */
  entries: Found[];
}

export function readValues(r: Reader, end: number): Values {
  const m: Values = {
    header: readResponseHeader(r, 0),
    revision: 0n,
    entries: [],
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.header = readResponseHeader(r, r.end()); break;
      case 18: m.entries.push(readFound(r, r.end())); break;
      default: r.skip();
    }
  }
  m.revision = m.header.revision;
  return m;
}

/** What a block reports to its caller. */
export interface Verdict {
  /** The error with which the block fails instead. An exception of the work is its cause. Never set for a term. */
  error: OperationError | undefined;
  /** Only for a term: ignore the result or the exception of the work, and ask for the next term. */
  campaignAgain: boolean;
  /** Only for a term: the work has failed without having been told to stop. */
  workFailed: boolean;
}

export function readVerdict(r: Reader, end: number): Verdict {
  const m: Verdict = {
    error: undefined,
    campaignAgain: false,
    workFailed: false,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 10: m.error = readOperationError(r, r.end()); break;
      case 16: m.campaignAgain = r.number() !== 0; break;
      case 24: m.workFailed = r.number() !== 0; break;
      default: r.skip();
    }
  }
  return m;
}

export interface WatchEvent {
  kind: WatchEventKind | "unknown";
  /** The key and its new value. For a deletion, only the key and mod_revision, the revision of the deletion, are set. */
  kv: KeyValue;
  /** The previous value of the key, if it was requested and the key existed. */
  previous: KeyValue | undefined;
}

export function readWatchEvent(r: Reader, end: number): WatchEvent {
  const m: WatchEvent = {
    kind: "unknown",
    kv: readKeyValue(r, 0),
    previous: undefined,
  };
  while (r.at < end) {
    switch (r.tag()) {
      case 8: m.kind = r.choice(WatchEventKind); break;
      case 18: m.kv = readKeyValue(r, r.end()); break;
      case 26: m.previous = readKeyValue(r, r.end()); break;
      default: r.skip();
    }
  }
  return m;
}

export interface WriteIf {
  readonly key: Bytes;
  readonly ifRevision?: bigint | undefined;
  readonly ifAbsent?: boolean | undefined;
  readonly ifValue?: Bytes | undefined;
  readonly value?: Bytes | undefined;
  readonly lease?: bigint | undefined;
  readonly ttlMs?: number | undefined;
}

export function writeWriteIf(w: Writer, m: WriteIf): void {
  w.bytes(1, m.key, "key");
  if (m.ifRevision !== undefined) w.number(2, m.ifRevision, "ifRevision");
  if (m.ifAbsent !== undefined) w.flag(3, m.ifAbsent, "ifAbsent");
  if (m.ifValue !== undefined) w.bytes(4, m.ifValue, "ifValue");
  if (m.value !== undefined) w.bytes(5, m.value, "value");
  if (m.lease !== undefined) w.number(6, m.lease, "lease");
  if (m.ttlMs !== undefined) w.number(7, m.ttlMs, "ttlMs");
}
