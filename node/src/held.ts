/** What a process holds until it releases it: a kept lease, a lock, a leadership or the run of a job. */

import { isGeneratorFunction } from "node:util/types";
import { inBlock } from "./blocks.js";
import { cancelled, DEngineError, describe, failed, invalid } from "./error.js";
import { CAUSE_NUMBERS } from "./generated/codes.js";
import * as pb from "./generated/messages.js";
import { checked } from "./names.js";
import type { HoldState, LossReason } from "./native.js";
import { type CallOptions, forRelease, whole } from "./options.js";
import { decode, decodeError, done, type Write } from "./queue.js";
import type { Resource } from "./scope.js";
import { onAbort } from "./signals.js";
import { Condition } from "./txn.js";
import type { Bytes } from "./wire.js";

/** The options of a campaign. */
export interface CampaignOptions extends CallOptions {
  /** How long after this process dies the next client takes over. Default: 10 seconds. */
  readonly ttlMs?: number | undefined;
}

/** The options of a lock. */
export interface LockOptions extends CampaignOptions {
  /** The maximum number of holders, from 1 to 1000. More than the default of 1 makes the lock a semaphore. */
  readonly permits?: number | undefined;
  /** Text of up to 256 bytes that other clients see beside the holder's host and process ID. */
  readonly label?: string | undefined;
  /** What other clients see about the holder, in place of its host and process ID. Excludes `label`. */
  readonly value?: Bytes | undefined;
}

/** The request for a lock or a leadership. */
export function claim(name: Bytes, value: Bytes, { ttlMs, permits, label = "" }: LockOptions): pb.Claim {
  return { name, value, ttlMs: whole(ttlMs, "ttlMs"), permits, label };
}

/**
 * Each holder of a lock, or leader of an election, has a greater fencing token than earlier ones. A process cannot be
 * certain that it still holds a lock when its request reaches another system. Send the token along, so that this system
 * can reject smaller tokens than it has seen.
 *
 * `<`, `<=`, `>` and `>=` order a token and another token, its text or a `bigint`.
 */
export class FencingToken {
  constructor(
    /** The restore epoch of the cluster. Comparisons ignore it, and it is 0 in a token parsed from one integer. */
    readonly epoch: bigint,
    /** The revision at which the lock or the leadership was claimed. */
    readonly revision: bigint,
  ) {}

  /**
   * Reads the result of `toString`, and the form `epoch.revision` of releases up to 0.8.0. It throws `InvalidArgument`
   * for any other text.
   */
  static parse(text: string): FencingToken {
    // As a number, 1.10 would be 1.1.
    const isValid = typeof text === "string" && /^(\d+\.)?\d+$/.test(text);
    const [epoch, revision] = isValid ? ["0", ...text.split(".")].slice(-2).map(BigInt) : [];
    if (epoch === undefined || revision === undefined || (epoch | revision) >> 64n !== 0n) {
      throw invalid("a fencing token", 'a string with an integer, such as "42"', text);
    }
    return new FencingToken(epoch, revision);
  }

  /** Whether both tokens are of the same holder. `===` compares only the identity of objects. */
  equals(other: FencingToken): boolean {
    return this.compare(other) === 0;
  }

  /** The revision for the relational operators, and otherwise the same as `toString`. */
  [Symbol.toPrimitive](hint: string): bigint | string {
    return hint === "number" ? this.revision : this.toString();
  }

  /** Negative if this token is older than `other`, 0 if they are equal, and positive if it is newer. */
  compare(other: FencingToken): number {
    return Math.sign(Number(this.revision - other.revision));
  }

  /** The token as one integer, its revision, which fits a signed 64-bit column. */
  toString(): string {
    return this.revision.toString();
  }

  /** The same as `toString`. */
  toJSON(): string {
    return this.toString();
  }
}

/** Work that runs while something is held. It should stop when the `signal` of its argument aborts. */
export type Work<H, T> = (held: H) => T | PromiseLike<T>;

/** Rejects work that cannot run in a block. The body of a generator would run only after the release. */
export function checkWork(work: unknown): void {
  if (typeof work !== "function" || isGeneratorFunction(work))
    throw invalid("work", "a function, and no generator", work);
}

/** How the work of a block has ended. */
type Ending<T> =
  | { readonly end: "returned" | "stopped"; readonly result: T }
  | { readonly end: "failed" | "cancelled"; readonly error: unknown };

/**
 * A kept lease, a lock, a leadership or the run of a job. Other threads renew its lease, however busy the event loop is.
 * It keeps the process alive until it is released or lost, or its client is closed.
 */
export class Leased {
  /** The ID of the lease. Keys attached to it are deleted when this ends. */
  readonly lease: bigint;
  readonly #resource: Resource;
  readonly #ended = new AbortController();

  /** @internal */
  constructor(resource: Resource, { lease }: pb.Opened) {
    this.lease = lease;
    this.#resource = resource;
    // This wait aborts the signal, and keeps the process alive. Without it, the holder would not learn of a loss.
    this.lost().catch(() => this.endInBackground());
  }

  /** Aborts once this is no longer held. Its reason is a `DEngineError`: `LeaseNotFound` if lost, or else `Closed`. */
  get signal(): AbortSignal {
    this.#refresh();
    return this.#ended.signal;
  }

  /** Whether this is still held, as far as this process knows. It is current even in synchronous code. */
  get isHeld(): boolean {
    return !this.signal.aborted;
  }

  /** Whether this is held, was released or was lost. It is current even in synchronous code. */
  get state(): HoldState {
    if (this.isHeld) return "held";
    return this.lossReason === undefined ? "released" : "lost";
  }

  /** Why this was lost, or `undefined` if it is held or was released. */
  get lossReason(): LossReason | undefined {
    return this.#refresh();
  }

  /** Waits until this is no longer held, for any reason. */
  async lost(options: CallOptions = {}): Promise<void> {
    checked(options);
    try {
      if (this.isHeld) await this.#resource.scope.call(pb.requests.lost, this.#resource, done, options);
    } catch (error) {
      if ((error as DEngineError).code !== "Closed") throw error;
      await this.#resource.scope.queue.closed;
    }
    this.#refresh();
  }

  /** @internal Makes closing the client wait until this is released. Returns an error if this is no longer held. */
  beginWork(): DEngineError | undefined {
    const { native, handle, scope } = this.#resource;
    const error = decodeError(native.beginWork(handle));
    if (error === undefined) scope.queue.blocks.add(handle);
    return error;
  }

  /** @internal Runs `work`, and then releases this. A loss replaces an error of the work, and has it as its cause. */
  async runBlock<T>(work: Work<this, T>): Promise<T> {
    const ending = await this.#runWork(work);
    const { error } = await this.endBlock(ending);
    if (error !== undefined) throw failed(error, "error" in ending ? ending.error : undefined);
    if ("error" in ending) throw ending.error;
    return ending.result;
  }

  /** @internal Runs `work` as a term of `candidate`, which `stop` cancels. Returns its result if the work is finished. */
  async runTerm<T>(work: Work<this, T>, candidate: Resource, stop?: AbortSignal): Promise<{ result: T } | undefined> {
    const stopListening = stop && onAbort(stop, () => this.#stopWork(cancelled(stop)));
    // The election may have overtaken the abort.
    const ran = stop?.aborted ? undefined : await this.#runWork(work);
    stopListening?.();
    const ending: Ending<T> = ran === undefined || stop?.aborted ? { end: "cancelled", error: stop?.reason } : ran;
    const { campaignAgain } = await this.endBlock(ending, candidate.handle);
    return campaignAgain || "error" in ending ? undefined : ending;
  }

  /** @internal Tells the Rust client how the work has ended. It releases this, and decides what the block reports. */
  protected async endBlock(ending: Ending<unknown>, candidate = 0): Promise<pb.Verdict> {
    const { handle, scope } = this.#resource;
    const [end, error] = [ending.end, ending.end === "failed" ? describe(ending.error) : ""];
    this.#stopWork(endError(undefined));
    try {
      return await scope.call(pb.requests.endBlock, { handle, end, error, candidate }, pb.readVerdict, {});
    } catch {
      // The client is closed.
      return this.endInBackground(end, error, candidate);
    } finally {
      scope.queue.blocks.delete(handle);
    }
  }

  /** @internal As `endBlock`, but it does not wait for the release. It does nothing more after a release. */
  protected endInBackground(end: pb.WorkEnd = "none", error = "", candidate = 0): pb.Verdict {
    const { native, handle, scope } = this.#resource;
    this.#stopWork(endError(undefined));
    scope.queue.blocks.delete(handle);
    return decode(native.endBlock(handle, pb.WorkEnd[end], error, candidate), pb.readVerdict);
  }

  /** @internal Sends a request that releases this. A loss replaces its error. */
  protected async endWith<M>(write: Write<M>, message: M, options: CallOptions): Promise<void> {
    this.#stopWork(endError(undefined));
    try {
      await this.#resource.scope.call(write, message, done, forRelease(options));
    } catch (error) {
      const loss = this.endInBackground().error;
      throw loss === undefined ? error : failed(loss);
    }
    this.endInBackground();
  }

  /** @internal Releases this without a result. */
  protected async giveUp(options: CallOptions): Promise<void> {
    checked(options);
    const wasHeld = this.isHeld;
    try {
      await this.endWith(pb.requests.release, this.#resource, options);
    } catch (error) {
      // After the client was closed, this was released in the background instead.
      if (wasHeld || (error as DEngineError).code !== "Closed") throw error;
    }
  }

  async #runWork<T>(work: Work<this, T>): Promise<Ending<T>> {
    const notHeld = this.beginWork();
    if (notHeld !== undefined) return { end: "cancelled", error: notHeld };
    try {
      const result = await inBlock(this.#resource, () => work(this));
      return { end: this.#ended.signal.aborted ? "stopped" : "returned", result };
    } catch (error) {
      return { end: "failed", error };
    }
  }

  /** Aborts the signal while this is still held. The work must be told to stop before another client can take over. */
  #stopWork(reason: DEngineError): void {
    if (this.isHeld) this.#ended.abort(reason);
  }

  /** Asks the Rust client for the state, and aborts the signal if that is due. Returns the reason of a loss. */
  #refresh(): LossReason | undefined {
    const name = this.#resource.native.holdState(this.#resource.handle);
    if (name === "held") return undefined;
    const camelCase = name.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
    const reason = name === "released" ? undefined : (camelCase as LossReason);
    if (!this.#ended.signal.aborted) this.#ended.abort(endError(reason));
    return reason;
  }
}

/** A kept lease, a lock or a leadership, which `release` or `await using` ends. */
export class Held extends Leased implements AsyncDisposable {
  #isDisposed = false;

  /**
   * Releases a lock, resigns a leadership or revokes a lease, and returns once other clients can take over. It fails with
   * `LeaseNotFound` if this was lost, but not if a closing client has only told its work to stop. The default timeout is 5
   * seconds. Even after another error, this is no longer held; call it again to retry. A signal that has already aborted
   * is ignored.
   */
  async release(options: CallOptions = {}): Promise<void> {
    await this.giveUp(options);
  }

  /**
   * Releases this at the end of an `await using` block. It fails with `LeaseNotFound` if this was lost. It does not fail
   * if no node is reachable: the lease then expires. Closing the client waits for that block.
   *
   * This is one acquisition, for one block. A block cannot begin after a release. If blocks share this, the first
   * one to end releases it, and the others fail with `Closed`.
   */
  get [Symbol.asyncDispose](): () => Promise<void> {
    // `await using` reads this property when its scope begins, and gives no other sign of that.
    if (this.state === "released") throw alreadyUsed("notApplied");
    // After a loss, the signal has aborted, and the end of the scope fails.
    this.beginWork();
    return async () => {
      // A second read of the property is no error, because libraries test for the method before they call it.
      if (this.#isDisposed) throw alreadyUsed("unknown");
      this.#isDisposed = true;
      // It does not tell how its scope has ended either, and keeps an error of the scope by itself.
      const { error } = await this.endBlock({ end: "returned", result: undefined });
      if (error !== undefined) throw failed(error);
    };
  }
}

function alreadyUsed(outcome: pb.Outcome): DEngineError {
  const message =
    "the lock, leadership or lease is one acquisition, and was already released: " +
    "call `lock`, `campaign` or `keepLease` for each `await using`, or use `withLock`";
  return new DEngineError("Closed", outcome, message);
}

/** The error for the work under a lock that was lost or released. The client cannot know the outcome of that work. */
function endError(reason: LossReason | undefined): DEngineError {
  const subject = "the lock, leadership or lease";
  if (reason === undefined)
    return new DEngineError("Closed", "unknown", `${subject} is no longer held: it was released`);
  const message =
    reason === "clientClosed"
      ? `the client was closed, which stops the work under ${subject} (${reason})`
      : `${subject} was lost (${reason}): another client may have held it`;
  return new DEngineError("LeaseNotFound", "unknown", message, { errorCause: CAUSE_NUMBERS.HoldLost });
}

/** A lease that is renewed in the background. `release` revokes it, which deletes its keys. */
export class KeptLease extends Held {
  /** The ID of the lease, for the `lease` option of a put. It is the same as `lease`. */
  readonly id: bigint;
  /** How long the lease lasts without a renewal. */
  readonly ttlMs: number;

  /** @internal */
  constructor(resource: Resource, opened: pb.Opened) {
    super(resource, opened);
    this.id = opened.lease;
    this.ttlMs = opened.ttlMs;
  }
}

/** A lock, or a permit of a semaphore, that this process holds. */
export class Lock extends Held {
  /** The fencing token, which is greater than that of every earlier holder. */
  readonly token: FencingToken;
  /** Holds while this is held. With it, a transaction in the same namespace rejects the writes of a former holder. */
  readonly stillHeld: Condition;

  /** @internal */
  constructor(resource: Resource, opened: pb.Opened) {
    super(resource, opened);
    this.token = new FencingToken(opened.epoch, opened.revision);
    this.stillHeld = Condition.createRevision(opened.key, "equal", opened.revision);
  }
}
