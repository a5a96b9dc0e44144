/** What a probe or an admin page asks: readiness, the holders of a lock, and the last runs of jobs. */

import type { Buffer } from "node:buffer";
import type { DEngineError } from "./error.js";
import * as pb from "./generated/messages.js";
import { claim, FencingToken } from "./held.js";
import { checked } from "./names.js";
import { type RunRecord, runRecord } from "./once.js";
import type { CallOptions } from "./options.js";
import type { Scope } from "./scope.js";
import type { Bytes } from "./wire.js";

/** A holder of a lock, a permit or a leadership, or a client that waits for one. */
export interface LockClaimant {
  /** Its key in the store. */
  readonly key: Buffer;
  /** The lease of that key, or 0 if it has none. */
  readonly lease: bigint;
  /** The fencing token that it has, or will have. */
  readonly token: FencingToken;
  /** The number of permits with which it asked: 1 for a lock or an election. */
  readonly permits: number;
  /** Its user, host, process and label, or the value that it has set. */
  readonly description: string;
}

/** The holders and the waiters of a lock, a semaphore or an election, as of one revision. */
export interface LockStatus {
  /** The holders, in the order of their requests. */
  readonly holders: LockClaimant[];
  /** The waiters, in the order in which they will acquire it. */
  readonly waiters: LockClaimant[];
}

/** A scheduled time of a job that has no result. */
export interface MissedRun {
  readonly scheduled: Date;
  /** Its winner did not finish, an earlier run was still in progress, or no caller claimed it. */
  readonly reason: "abandoned" | "blocked" | "unclaimed";
}

/** A job that `once` has run. */
export interface Job {
  readonly name: string;
  readonly lastRun: RunRecord;
  /** When a run last finished without an error, or `undefined` if none has. */
  readonly lastSuccess: Date | undefined;
  /** Its latest ten scheduled times without a result, oldest first. */
  readonly missed: MissedRun[];
}

/** See `Client.readiness`. */
export async function readiness(scope: Scope, options: CallOptions): Promise<pb.Readiness> {
  checked(options);
  try {
    return await scope.call(pb.requests.readiness, undefined, pb.readReadiness, options);
  } catch (error) {
    const { code, message } = error as DEngineError;
    if (code !== "Closed" && code !== "QueueFull") throw error;
    return { ready: false, reason: code === "Closed" ? "the client was closed" : message };
  }
}

/** See `Client.lockStatus`. */
export async function lockStatus(scope: Scope, name: Bytes, options: CallOptions): Promise<LockStatus> {
  const status = await scope.call(pb.requests.lockStatus, claim(name, "", {}), pb.readLockStatus, checked(options));
  return { holders: status.holders.map(claimant), waiters: status.waiters.map(claimant) };
}

function claimant({ epoch, revision, ...rest }: pb.LockClaimant): LockClaimant {
  return { ...rest, token: new FencingToken(epoch, revision) };
}

/** See `Client.jobs`. */
export async function jobs(scope: Scope, prefix: string, options: CallOptions): Promise<Job[]> {
  const found = await scope.call(pb.requests.jobs, { prefix }, pb.readJobs, checked(options));
  return found.jobs.map(({ name, lastRun, lastSuccessMs, missed }) => ({
    name,
    lastRun: runRecord(lastRun as pb.LastRun),
    lastSuccess: lastSuccessMs === 0 ? undefined : new Date(lastSuccessMs),
    missed: missed.map((run) => ({ scheduled: new Date(run.scheduledMs), reason: run.reason as MissedRun["reason"] })),
  }));
}
