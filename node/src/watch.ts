/** Watches. */

import { cancelled, type DEngineError, type ErrorCode } from "./error.js";
import * as pb from "./generated/messages.js";
import { stoppable } from "./iteration.js";
import { checked } from "./names.js";
import type { CallOptions } from "./options.js";
import type { Resource } from "./scope.js";
import { onAbort } from "./signals.js";

/** The errors that end one wait, and leave the watch open. */
const WAIT_ERRORS: readonly ErrorCode[] = ["DeadlineExceeded", "Cancelled", "QueueFull", "InvalidArgument"];

/** The options of a watch that begins with a snapshot. The timeout applies to opening it. The signal also closes it. */
export interface SnapshotWatchOptions extends CallOptions {
  /** Adds the previous value of the key to each event. */
  readonly previous?: boolean | undefined;
  /** Periodically delivers an update without events if only other keys have changed. */
  readonly progress?: boolean | undefined;
}

/** The options of a watch. The timeout applies to opening it. The signal also closes it. */
export interface WatchOptions extends SnapshotWatchOptions {
  /** The first revision to deliver, past or future. After a read, pass its revision plus one. Default: the next. */
  readonly fromRevision?: bigint | undefined;
  /** Omits puts. */
  readonly noPuts?: boolean | undefined;
  /** Omits deletions. */
  readonly noDeletes?: boolean | undefined;
  /** Leaves the values empty. */
  readonly keysOnly?: boolean | undefined;
}

/**
 * Delivers every change of its keys exactly once and in order, in updates of complete revisions, through failovers and
 * outages. Updates are fetched on demand, so a slow consumer loses nothing and does not grow memory. An open watch keeps
 * the process alive.
 */
export class Watch implements AsyncIterable<pb.Update>, AsyncDisposable {
  readonly #resource: Resource;
  readonly #signal: AbortSignal | undefined;
  readonly #stopListening: (() => void) | undefined;
  #delivered: bigint;
  #isClosed = false;
  #keepsAlive = true;

  /** @internal */
  constructor(resource: Resource, opened: pb.Opened, signal: AbortSignal | undefined) {
    this.#resource = resource;
    this.#signal = signal;
    this.#delivered = opened.revision;
    resource.scope.queue.ref();
    this.#stopListening = signal && onAbort(signal, () => this.close());
    if (signal?.aborted) this.close();
  }

  /** The revision up to which all changes were delivered. To resume, even in another process, watch from the next. */
  get cursor(): bigint {
    const idle = this.#resource.native.cursor(this.#resource.handle);
    // biome-ignore lint/complexity/useMathMinMax: Math.max rejects bigints
    return idle > this.#delivered ? idle : this.#delivered;
  }

  /**
   * Waits for the next update, by default without a timeout. A timeout or a cancellation of this wait loses no changes.
   * The watch cannot continue after `Compacted`, `WrongCluster`, `Closed` or a denied permission.
   */
  async next(options: CallOptions = {}): Promise<pb.Update> {
    checked(options);
    try {
      const update = await this.#resource.scope.call(pb.requests.nextUpdate, this.#resource, pb.readUpdate, options);
      this.#delivered = update.revision;
      return update;
    } catch (error) {
      if (!WAIT_ERRORS.includes((error as DEngineError).code)) this.#detach();
      throw this.#signal?.aborted ? cancelled(this.#signal) : error;
    }
  }

  /**
   * Yields updates until `close`. Leaving the loop closes the watch, and so does the iterator's `return`, even during a
   * wait. The watch's signal fails the loop with `Cancelled`.
   */
  [Symbol.asyncIterator](): AsyncGenerator<pb.Update, void, undefined> {
    return stoppable(this.#updates(), () => this.close());
  }

  async *#updates(): AsyncGenerator<pb.Update, void, undefined> {
    try {
      for (;;) yield await this.next();
    } catch (error) {
      if (!this.#isClosed || this.#signal?.aborted) throw error;
    } finally {
      this.close();
    }
  }

  /** Ends the watch. Closing it again does nothing. */
  close(): void {
    this.#delivered = this.cursor;
    this.#isClosed = true;
    this.#resource.close();
    this.#detach();
  }

  /** Ends the watch. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }

  /** Lets the process exit, and the signal forget this watch. */
  #detach(): void {
    this.#stopListening?.();
    if (this.#keepsAlive) this.#resource.scope.queue.unref();
    this.#keepsAlive = false;
  }
}

/** Keys as of one revision, and a watch of the changes after it. */
export class SnapshotWatch extends Watch {
  /** The keys, in byte order. */
  readonly kvs: pb.KeyValue[];
  /** The revision of the keys. */
  readonly revision: bigint;

  /** @internal */
  constructor(resource: Resource, opened: pb.Opened, signal: AbortSignal | undefined) {
    super(resource, opened, signal);
    this.kvs = opened.kvs;
    this.revision = opened.revision;
  }
}
