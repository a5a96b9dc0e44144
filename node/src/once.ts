/** Scheduled jobs that run once, although several replicas start them. */

import { DEngineError, describe, invalid } from "./error.js";
import * as pb from "./generated/messages.js";
import { checkWork, FencingToken, Leased, type Work } from "./held.js";
import { checked } from "./names.js";
import { type CallOptions, whole } from "./options.js";
import type { Resource, Scope } from "./scope.js";
import { Condition } from "./txn.js";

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
  /** A run is abandoned if its winner died, lost its lease or called `abandon`. */
  readonly status: "running" | "succeeded" | "failed" | "abandoned";
  /** Why it failed, cut after 400 characters. Empty unless it failed. */
  readonly error: string;
  /** What the client has logged: an earlier time was missed, or this one was skipped and has no success. */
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

/**
 * A run that this process has won. It is held like a lock until `execute` or `finish` records its result. It does not
 * work with `await using`, which cannot tell a success from a failure.
 */
export class JobRun extends Leased {
  readonly won = true;
  /** The record of this run as it started. */
  readonly record: RunRecord;
  /** The fencing token, which is greater than that of every earlier run. */
  readonly token: FencingToken;
  /** Holds while this is held. With it, a transaction in the same namespace rejects the writes of a lost run. */
  readonly stillHeld: Condition;
  readonly #handle: number;
  #isExecuted = false;
  #isFinished = false;

  /** @internal */
  constructor(resource: Resource, opened: pb.Opened, record: RunRecord) {
    super(resource, opened);
    this.record = record;
    this.token = new FencingToken(opened.epoch, opened.revision);
    this.stillHeld = Condition.createRevision(opened.key, "equal", opened.revision);
    this.#handle = resource.handle;
  }

  /**
   * Runs `work`, and finishes the run with its result. If the run is lost meanwhile, its `signal` aborts, and this fails
   * with `LeaseNotFound` once the work has ended. A closing client does the same, and abandons the run. It also fails if
   * a success could not be recorded. A run can be executed only once.
   */
  execute<T>(work: Work<JobRun, T>): Promise<T>;
  async execute<T>(work: Work<JobRun, T>, options: object = {}): Promise<T> {
    checked(options, "this method");
    checkWork(work);
    // The first work to end would release the run under the other.
    if (this.#isExecuted) {
      const message = "the run was already executed: call `once` for each run, and retry inside the work";
      throw new DEngineError("Closed", "notApplied", message);
    }
    this.#isExecuted = true;
    const result = await this.runBlock(work);
    this.#isFinished = true;
    return result;
  }

  /**
   * Records that the run has succeeded, and releases it. Only the first call records. It fails with `LeaseNotFound` if the
   * run was lost. After an error of the request, the run is no longer held.
   * With takeover, the default timeout is an hour. After a timeout, the client keeps trying to record the result.
   */
  finish(options?: CallOptions): Promise<void>;
  /**
   * The same for a run that has failed with `error`, unless that is `undefined` or `null`. A plain object counts as the
   * error only if `options` follow. Alone, one with other properties than the options abandons the run, and throws.
   */
  finish(error: unknown, options?: CallOptions): Promise<void>;
  async finish(first?: unknown, second?: CallOptions): Promise<void> {
    const isOptions = second === undefined && isPlainObject(first);
    const [error, options = {}] = isOptions ? [undefined, this.#loneOptions(first)] : [first, second];
    checked(options, "finish");
    if (this.#isFinished) return;
    const failed = error !== undefined && error !== null;
    await this.endWith(
      pb.requests.finish,
      { handle: this.#handle, failed, error: failed ? describe(error) : "" },
      options,
    );
    this.#isFinished = true;
  }

  /** Releases the run without a result, so that a caller with `takeover` repeats it. It fails as `Lock.release` does. */
  async abandon(options: CallOptions = {}): Promise<void> {
    await this.giveUp(options);
  }

  /** @internal The caller will not end this run in another way, and it would block all later runs of this job. */
  get [Symbol.asyncDispose](): never {
    this.endInBackground();
    throw new TypeError(
      "the run of a job does not support `await using`: call `execute` or `finish`, which record the result, or else `abandon`",
    );
  }

  /** The only argument of `finish` may also be what the work has thrown, and then the caller will not try again. */
  #loneOptions(options: object): CallOptions {
    try {
      return checked(options, "finish");
    } catch (error) {
      if (!this.#isExecuted) this.endInBackground();
      const message = `${(error as Error).message}; to record an object as the failure, call \`finish(object, {})\``;
      throw new DEngineError("InvalidArgument", "notApplied", message);
    }
  }
}

/** Also true for the objects of another realm, such as that of a test runner. */
function isPlainObject(value: unknown): value is object {
  if (typeof value !== "object" || value === null) return false;
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

/** See `Client.once`. */
export async function once(scope: Scope, name: string, time: Date, options: OnceOptions): Promise<JobRun | Skipped> {
  const { ttlMs, label = "", overlap, takeover, manual, nextTime, retentionMs } = checked(options, "once");
  const times = { scheduledMs: unixMs(time, "scheduled"), nextMs: nextTime && unixMs(nextTime, "nextTime") };
  const durations = { ttlMs: whole(ttlMs, "ttlMs"), retentionMs: whole(retentionMs, "retentionMs") };
  const request = { name, ...times, ...durations, label, overlap, takeover, manual };
  const [resource, opened] = await scope.open(pb.requests.once, request, options);
  const last = opened.lastRun as pb.LastRun;
  const record = runRecord(last);
  if (opened.handle === 0) return { won: false, reason: last.skipReason as Skipped["reason"], record };
  return new JobRun(resource, opened, record);
}

/** Converts the bridge's record of a run. */
export function runRecord(last: pb.LastRun): RunRecord {
  return {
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
}

function unixMs(time: Date, name: string): number {
  // `instanceof` would reject the dates of another realm, such as that of a test runner.
  const ms = time?.getTime?.();
  if (!(ms > 0)) throw invalid(name, "a valid Date after the start of 1970", time);
  return ms;
}
