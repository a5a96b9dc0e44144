/** Scheduled jobs that run once, although several replicas start them. */

import { invalid } from "./error.js";
import * as pb from "./generated/messages.js";
import { during, FencingToken, Lock, type Work } from "./held.js";
import { checked } from "./names.js";
import { type CallOptions, forRelease, whole } from "./options.js";
import { done } from "./queue.js";
import type { Resource, Scope } from "./scope.js";

/** The options of `once`. */
export interface OnceOptions extends CallOptions {
  /** How long after this process dies its run counts as abandoned. Default: 10 seconds. */
  readonly ttlMs?: number | undefined;
  /** Text of up to 256 bytes that other clients see beside the winner's host and process ID. */
  readonly label?: string | undefined;
  /** Start even while a run for an earlier time is in progress. */
  readonly overlap?: boolean | undefined;
  /** Wait while the winner of this time is running, and take over if it ends without a result. */
  readonly takeover?: boolean | undefined;
  /** A user has started this run outside the schedule, so it waits for its turn instead of being skipped. */
  readonly manual?: boolean | undefined;
  /** The job's next scheduled time, which is recorded as missed if no caller claims it. */
  readonly nextTime?: Date | undefined;
  /** The TTL of the keys of a job that does not recur. After that, its time can be won again. */
  readonly retentionMs?: number | undefined;
}

/** The last run of a job. Its start and end are measured by the cluster's clock. */
export interface RunRecord {
  /** The time for which it was scheduled. */
  readonly scheduled: Date;
  /** The user, host, process and label of its winner. */
  readonly holder: string;
  /** The winner's fencing token. */
  readonly token: FencingToken;
  /** 1, plus the number of takeovers. */
  readonly attempt: number;
  /** When this attempt started. */
  readonly started: Date;
  /** When it finished, or `undefined` if it is running or was abandoned. */
  readonly ended: Date | undefined;
  /** A run is abandoned if its winner died, lost its lease or released it without a result. */
  readonly status: "running" | "succeeded" | "failed" | "abandoned";
  /** Why it failed, cut after 400 characters. Empty unless it failed. */
  readonly error: string;
  /** What the caller of `once` should log: an earlier time was missed, or its own was skipped and has no success. */
  readonly warning?: string | undefined;
}

/** The result of `once` for a caller that must not run the job. */
export interface Skipped {
  readonly won: false;
  /** This time was already won, a later time was, or a run for an earlier time is in progress. */
  readonly reason: "taken" | "superseded" | "running";
  /** The job's last run, which names the winner. */
  readonly record: RunRecord;
}

/** A run that this process has won. It is held like a lock until it finishes. Releasing it instead abandons it. */
export class JobRun extends Lock {
  readonly won = true;
  /** The record of this run as it started. */
  readonly record: RunRecord;
  readonly #resource: Resource;
  #isFinished = false;

  /** @internal */
  constructor(resource: Resource, opened: pb.Opened, record: RunRecord) {
    super(resource, opened);
    this.#resource = resource;
    this.record = record;
  }

  /**
   * Runs `work`, and finishes the run with its result. If the run is lost meanwhile, its `signal` aborts, and this fails
   * with `LeaseNotFound` once the work has ended. It also fails if a success could not be recorded.
   */
  async execute<T>(work: Work<JobRun, T>): Promise<T> {
    return await during(this, async () => {
      this.signal.throwIfAborted();
      let result: T;
      try {
        result = await work(this);
      } catch (error) {
        // The error of the work says more.
        await this.finish(error ?? "").catch(() => {});
        throw error;
      }
      await this.finish();
      return result;
    });
  }

  /**
   * Records that the run has succeeded, or failed with `error`, and releases it. Only the first call records. It fails
   * with `LeaseNotFound` if the run was lost. After any error, the run is no longer held.
   * With takeover, the default timeout is an hour. After a timeout, the client keeps trying to record the result.
   */
  async finish(error?: unknown, options: CallOptions = {}): Promise<void> {
    if (this.#isFinished) return;
    const { scope, handle } = this.#resource;
    const failed = error !== undefined && error !== null;
    const request = { handle, failed, error: failed ? String(error).toWellFormed() : "" };
    await this.endWith(() => scope.call(pb.requests.finish, request, done, checked(forRelease(options))));
    this.#isFinished = true;
  }
}

/** See `Client.once`. */
export async function once(scope: Scope, name: string, time: Date, options: OnceOptions): Promise<JobRun | Skipped> {
  const { ttlMs, label = "", overlap, takeover, manual, nextTime, retentionMs } = checked(options, "once");
  const times = { scheduledMs: unixMs(time, "scheduled"), nextMs: nextTime && unixMs(nextTime, "nextTime") };
  const durations = { ttlMs: whole(ttlMs, "ttlMs"), retentionMs: whole(retentionMs, "retentionMs") };
  const request = { name, ...times, ...durations, label, overlap, takeover, manual };
  const [resource, opened] = await scope.open(pb.requests.once, request, options);
  const last = opened.lastRun as pb.LastRun;
  const record: RunRecord = {
    scheduled: new Date(last.scheduledMs),
    holder: last.holder,
    token: new FencingToken(last.epoch, last.revision),
    attempt: last.attempt,
    started: new Date(last.startedMs),
    ended: last.endedMs === 0 ? undefined : new Date(last.endedMs),
    status: last.status as RunRecord["status"],
    error: last.error,
    warning: last.warning || undefined,
  };
  if (opened.handle === 0) return { won: false, reason: last.skipReason as Skipped["reason"], record };
  return new JobRun(resource, opened, record);
}

function unixMs(time: Date, name: string): number {
  // `instanceof` would reject the dates of another realm, such as that of a test runner.
  const ms = time?.getTime?.();
  if (!(ms > 0)) throw invalid(name, "a valid Date after the start of 1970", time);
  return ms;
}
