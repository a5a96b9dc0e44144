/** Registrations: keys that the client keeps present. */

import type { DEngineError } from "./error.js";
import * as pb from "./generated/messages.js";
import { stoppable } from "./iteration.js";
import { checked } from "./names.js";
import { type CallOptions, forRelease } from "./options.js";
import { decodeError, done } from "./queue.js";
import type { Scope } from "./scope.js";
import { onAbort } from "./signals.js";
import type { Bytes } from "./wire.js";

/** In the order of the library's numbers, which start at 1. */
const STATES = ["registered", "pending", "superseded", "failed", "closed"] as const;

/**
 * The state of a registration. Only `"closed"` is final.
 *
 * - `"registered"`: the key exists and belongs to this registration.
 * - `"pending"`: the key may be missing, and the client is writing it again.
 * - `"superseded"`: another client has written the key. The registration resumes once the key is deleted.
 * - `"failed"`: an error needs an operator, such as a missing permission. The client keeps retrying.
 */
export type RegistrationState = (typeof STATES)[number];

/** The options of a registration. The timeout and the signal apply only to its first write. */
export interface RegisterOptions extends CallOptions {
  /** How long after this process dies the key is deleted. Default: 10 seconds. */
  readonly ttlMs?: number | undefined;
}

/**
 * Keeps a key present, and writes it again after an outage, a pause of the process or a deletion. It lasts, and keeps
 * the process alive, until it or its client is closed.
 */
export class Registration implements AsyncDisposable {
  readonly #scope: Scope;
  readonly #handle: number;
  #keepsAlive = true;

  /** @internal */
  constructor(scope: Scope, { handle }: pb.Opened) {
    this.#scope = scope;
    this.#handle = handle;
    scope.queue.ref();
  }

  /** The current state. It sends no request. */
  get state(): RegistrationState {
    return stateOf(this.#scope.queue.native.registrationState(this.#handle));
  }

  /** Why the state is `"superseded"` or `"failed"`. It is `undefined` in the other states. */
  get error(): DEngineError | undefined {
    return decodeError(this.#scope.queue.native.holdError(this.#handle));
  }

  /**
   * Yields the current state and then each new one, ending with `"closed"`. A brief state may be skipped. The timeout
   * applies to each wait, and the signal to the whole loop. Leaving the loop does not close the registration.
   */
  states(options: CallOptions = {}): AsyncGenerator<RegistrationState, void, undefined> {
    const stop = new AbortController();
    return stoppable(this.#states(options, stop), () => stop.abort());
  }

  async *#states(options: CallOptions, stop: AbortController): AsyncGenerator<RegistrationState, void, undefined> {
    const { signal, timeoutMs } = checked(options);
    const stopListening = signal && onAbort(signal, () => stop.abort(signal.reason));
    if (signal?.aborted) stop.abort(signal.reason);
    const wait = { timeoutMs, signal: stop.signal };
    try {
      for (let state = this.state; state !== "closed"; state = await this.#next(state, wait)) {
        yield state;
      }
    } catch (error) {
      if (stop.signal.aborted && !signal?.aborted) return;
      if ((error as DEngineError).code !== "Closed") throw error;
    } finally {
      stopListening?.();
    }
    yield "closed";
  }

  async #next(known: RegistrationState, options: CallOptions): Promise<RegistrationState> {
    const request = { handle: this.#handle, known: STATES.indexOf(known) + 1 };
    return stateOf((await this.#scope.call(pb.requests.nextState, request, pb.readStateChange, options)).state);
  }

  /**
   * Sets a new value and resolves at once, also during an outage. `waitRegistered` waits for the write. Await each
   * update: concurrent updates take effect in any order.
   */
  update(value: Bytes): Promise<void>;
  async update(value: Bytes, options: object = {}): Promise<void> {
    checked(options, "this method");
    await this.#scope.call(pb.requests.proclaim, { handle: this.#handle, value }, done, {});
  }

  /**
   * Waits until the key exists with the latest value, by default without a timeout. It fails with `error` if the
   * registration is superseded or has failed, and with `Closed` if it is closed.
   */
  async waitRegistered(options: CallOptions = {}): Promise<void> {
    await this.#scope.call(pb.requests.waitRegistered, { handle: this.#handle }, done, checked(options));
  }

  /**
   * Deletes the key, unless another client has taken it over, and waits for that, by default for 5 seconds. Even after
   * an error, the registration is closed, and the deletion continues in the background.
   */
  async close(options: CallOptions = {}): Promise<void> {
    checked(options);
    try {
      await this.#scope.call(pb.requests.release, { handle: this.#handle }, done, forRelease(options));
    } catch (error) {
      // Closing the client has closed the registration.
      if ((error as DEngineError).code !== "Closed") throw error;
    } finally {
      this.#scope.queue.native.forget(this.#handle);
      if (this.#keepsAlive) this.#scope.queue.unref();
      this.#keepsAlive = false;
    }
  }

  /** Closes the registration. It does not fail if no node is reachable: the key then expires. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.close().catch(() => {});
  }
}

function stateOf(number: number): RegistrationState {
  return STATES[number - 1] ?? "closed";
}
