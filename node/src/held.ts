/** What a process holds until it releases it: a kept lease, a lock or a leadership. */

import { inBlock } from "./blocks.js";
import { DEngineError, failed, invalid } from "./error.js";
import * as pb from "./generated/messages.js";
import { checked } from "./names.js";
import type { HoldState, LossReason } from "./native.js";
import { type CallOptions, forRelease, whole } from "./options.js";
import { done, whenAccepted } from "./queue.js";
import type { Resource } from "./scope.js";
import { Condition } from "./txn.js";
import { type Bytes, Reader } from "./wire.js";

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
  /** What other clients see about the holder, in place of its host, process ID and label. */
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
 * `<`, `<=`, `>` and `>=` order two tokens. To compare a token with text, `parse` the text first.
 */
export class FencingToken {
  constructor(
    /** The restore epoch of the cluster. */
    readonly epoch: bigint,
    /** The revision at which the lock or the leadership was claimed. */
    readonly revision: bigint,
  ) {}

  /** Reads the result of `toString`. It throws `InvalidArgument` for any other text. */
  static parse(text: string): FencingToken {
    // As a number, 1.10 would be 1.1.
    const isValid = typeof text === "string" && /^\d+\.\d+$/.test(text);
    const [epoch, revision] = isValid ? text.split(".").map(BigInt) : [];
    if (epoch === undefined || revision === undefined || (epoch | revision) >> 64n !== 0n) {
      throw invalid("a fencing token", 'a string with an epoch and a revision, such as "1.42"', text);
    }
    return new FencingToken(epoch, revision);
  }

  /** Whether both tokens are of the same holder. `===` compares only the identity of objects. */
  equals(other: FencingToken): boolean {
    return this.compare(other) === 0;
  }

  /** A `bigint` in the order of the tokens for the relational operators, and otherwise the same as `toString`. */
  [Symbol.toPrimitive](hint: string): bigint | string {
    return hint === "number" ? (this.epoch << 64n) | this.revision : this.toString();
  }

  /** Negative if this token is older than `other`, 0 if they are equal, and positive if it is newer. */
  compare(other: FencingToken): number {
    return Math.sign(Number(this.epoch - other.epoch || this.revision - other.revision));
  }

  /** The token in the CLI's format, such as "1.42". Do not compare these strings. */
  toString(): string {
    return `${this.epoch}.${this.revision}`;
  }

  /** The same as `toString`. */
  toJSON(): string {
    return this.toString();
  }
}

/**
 * A kept lease, a lock or a leadership. Other threads renew it, however busy the event loop is. It keeps the process
 * alive until it is released or lost, or its client is closed.
 */
export class Held implements AsyncDisposable {
  readonly #resource: Resource;
  readonly #ended = new AbortController();

  /** @internal */
  constructor(resource: Resource) {
    this.#resource = resource;
    // This wait aborts the signal, and keeps the process alive. Without it, the holder would not learn of a loss.
    whenAccepted(() => this.lost()).catch(() => this.#endWork());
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
    try {
      if (this.isHeld) await this.#ask(pb.requests.lost, options);
    } catch (error) {
      if ((error as DEngineError).code !== "Closed") throw error;
      await this.#resource.scope.queue.closed;
    }
    this.#refresh();
  }

  /**
   * Releases a lock, resigns a leadership or revokes a lease, and returns once other clients can take over. It fails with
   * `LeaseNotFound` if this was lost, but not if a closing client has only told its work to stop. The default timeout is 5
   * seconds. Even after another error, this is no longer held; call it again to retry. A signal that has already aborted
   * is ignored.
   */
  async release(options: CallOptions = {}): Promise<void> {
    const wasHeld = this.isHeld;
    try {
      await this.endWith(() => this.#ask(pb.requests.release, forRelease(options)));
    } catch (error) {
      // After the client was closed, the end of the work has released this instead.
      if (wasHeld || (error as DEngineError).code !== "Closed") throw error;
    }
  }

  /** @internal Sends a request that releases this. */
  protected async endWith(request: () => Promise<void>): Promise<void> {
    // The work must be told to stop before another client can take over.
    this.stopWork(endError(undefined));
    try {
      await request();
    } catch (error) {
      throw this.#endWork() ?? error;
    }
    this.#endWork();
  }

  /** @internal Aborts the signal while this is still held. */
  stopWork(reason: DEngineError): void {
    if (this.isHeld) this.#ended.abort(reason);
  }

  /** @internal Makes closing the client wait until this is released. It throws if this is no longer held. */
  beginWork(): void {
    if (this.#tryBeginWork()) return;
    this.#endWork();
    throw this.signal.reason;
  }

  /** @internal Runs the body of a block. The caller releases this afterwards. */
  async runWork<T>(work: Work<this, T>): Promise<T> {
    this.beginWork();
    return await inBlock(this.#resource, () => work(this));
  }

  /**
   * Releases this at the end of an `await using` block. It fails with `LeaseNotFound` if this was lost. It does not fail
   * if no node is reachable: the lease then expires. Closing the client waits for that block.
   */
  get [Symbol.asyncDispose](): () => Promise<void> {
    // `await using` reads this property when its scope begins, and gives no other sign of that.
    this.#tryBeginWork();
    return this.dispose;
  }

  /** @internal Ends a block. */
  async dispose(): Promise<void> {
    if (this.state !== "released") await this.release().catch(() => {});
    const loss = this.#endWork();
    if (loss === undefined) return;
    // The signal does not tell of a loss that only the release has found, or that came after the client began to close.
    throw this.signal.reason.code === "LeaseNotFound" && this.lossReason !== "clientClosed" ? this.signal.reason : loss;
  }

  #ask(write: typeof pb.requests.lost, options: CallOptions): Promise<void> {
    return this.#resource.scope.call(write, this.#resource, done, checked(options));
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

  #tryBeginWork(): boolean {
    const { native, handle, scope } = this.#resource;
    const hasBegun = native.beginWork(handle);
    if (hasBegun) scope.queue.blocks.add(handle);
    return hasBegun;
  }

  /** Ends the block, and releases this in the background if no request has done so. Returns the error of a true loss. */
  #endWork(): DEngineError | undefined {
    const { native, handle, scope } = this.#resource;
    scope.queue.blocks.delete(handle);
    const loss = native.endWork(handle);
    this.#refresh();
    return loss === null ? undefined : failed(pb.readOperationError(new Reader(loss), loss.length));
  }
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
  return new DEngineError("LeaseNotFound", "unknown", message);
}

/** Work that runs while something is held. It should stop when the `signal` of its argument aborts. */
export type Work<H, T> = (held: H) => T | PromiseLike<T>;

/**
 * Runs `work`, and then releases `held`. A loss replaces an error of the work, and has it as its cause. So does the close of
 * the client, which has probably caused that error.
 */
export async function during<H extends Held, T>(held: H, work: Work<H, T>): Promise<T> {
  let result: T;
  try {
    result = await held.runWork(work);
  } catch (cause) {
    const loss = await held.dispose().then(
      (): DEngineError | undefined => held.lossReason && endError(held.lossReason),
      (error: DEngineError) => error,
    );
    throw loss === undefined ? cause : new DEngineError(loss.code, loss.outcome, loss.message, { cause });
  }
  await held.dispose();
  return result;
}

/** A lease that is renewed in the background. `release` revokes it, which deletes its keys. */
export class KeptLease extends Held {
  /** The ID of the lease, for the `lease` option of a put. */
  readonly id: bigint;
  /** How long the lease lasts without a renewal. */
  readonly ttlMs: number;

  /** @internal */
  constructor(resource: Resource, opened: pb.Opened) {
    super(resource);
    this.id = opened.lease;
    this.ttlMs = opened.ttlMs;
  }
}

/** A lock, or a permit of a semaphore, that this process holds. */
export class Lock extends Held {
  /** The fencing token, which is greater than that of every earlier holder. */
  readonly token: FencingToken;
  /** The lease behind the lock. Keys attached to it are deleted when the lock ends. */
  readonly lease: bigint;
  /** Holds while this is held. With it, a transaction in the same namespace rejects the writes of a former holder. */
  readonly stillHeld: Condition;

  /** @internal */
  constructor(resource: Resource, { epoch, revision, lease, key }: pb.Opened) {
    super(resource);
    this.token = new FencingToken(epoch, revision);
    this.lease = lease;
    this.stillHeld = Condition.createRevision(key, "equal", revision);
  }
}
