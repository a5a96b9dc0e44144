/**
 * Turns the bridge's queue into promises. Requests that are made together are submitted together, and their
 * responses arrive in batches. Every request gets exactly one response, even if it is cancelled or the client closes.
 */

import type { Buffer } from "node:buffer";
import { MessageChannel } from "node:worker_threads";
import { enclosingBlocks } from "./blocks.js";
import { cancelled, DEngineError, failed, rejected } from "./error.js";
import { ERROR_NUMBERS } from "./generated/codes.js";
import * as pb from "./generated/messages.js";
import { addon, type NativeClient } from "./native.js";
import { type CallOptions, type ClientOptions, encodeOptions, whole } from "./options.js";
import { onAbort } from "./signals.js";
import { activeSpan } from "./trace.js";
import { Reader, Writer } from "./wire.js";

/** The queues that keep the process alive. This also keeps them from being collected. */
const alive = new Set<Queue>();
/** Referenced while there are such queues. It is not a timer, because tests replace those with fakes. */
const keepAlive = new MessageChannel();
// Bun ignores a port once the other end was collected, so this keeps the whole channel.
keepAlive.port1.on("message", () => alive).unref();

/** A batch of this size is submitted without waiting for further requests. */
const BATCH_BYTES = 256 << 10;

/** Writes a request, as one of `pb.requests` does. */
export type Write<M> = (writer: Writer, message: M) => void;
/** Reads a response, as the `pb.read…` functions do. */
export type Read<T> = (reader: Reader, end: number) => T;

/** Reads a response that has no content. */
export function done(): void {}

/** Reads the result of a function of the addon. */
export function decode<T>(encoded: Buffer, read: Read<T>): T {
  return read(new Reader(encoded), encoded.length);
}

/** Reads the error that a function of the addon has returned, if there is one. */
export function decodeError(encoded: Buffer | null): DEngineError | undefined {
  return encoded === null ? undefined : failed(decode(encoded, pb.readOperationError));
}

interface Call {
  readonly read: Read<unknown>;
  resolve(result: unknown): void;
  reject(error: DEngineError): void;
  readonly signal: AbortSignal | undefined;
  readonly stopListening: (() => void) | undefined;
  readonly keepsAlive: boolean;
}

/** The native client, and its requests in flight. */
export class Queue {
  readonly native: NativeClient;
  /** The handles of the running blocks. */
  readonly blocks = new Set<number>();
  readonly #writer = new Writer();
  readonly #calls = new Map<number, Call>();
  #lastId = 0;
  /** The requests with greater IDs are still in the writer. */
  #submittedId = 0;
  #isScheduled = false;
  #reasonsToLive = 0;
  #isClosed = false;
  #closed: Promise<boolean> | undefined;
  #onClosed: ((finished: boolean) => void) | undefined;

  constructor(options: ClientOptions, variables: Record<string, string> = environment()) {
    const encoded = encodeOptions(options);
    try {
      this.native = new addon.NativeClient(encoded, variables, Queue.#receiver(new WeakRef(this)));
    } catch (error) {
      throw rejected(error);
    }
  }

  /** The addon keeps this function for as long as it lives, so a strong reference would keep both forever. */
  static #receiver(weak: WeakRef<Queue>): (answers: Buffer | null) => void {
    return (answers) => {
      const queue = weak.deref();
      if (queue !== undefined) queue.#receive(answers);
    };
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Once `close` was called, resolves when the client is closed. */
  get closed(): Promise<boolean> | undefined {
    return this.#closed;
  }

  /** Sends a request. Unless `keepsAlive` is false, the process stays alive until the response arrives. */
  async call<M, T>(
    namespace: Buffer | undefined,
    write: Write<M>,
    message: M,
    read: Read<T>,
    options: CallOptions,
    keepsAlive = true,
  ): Promise<T> {
    if (this.isClosed) throw new DEngineError("Closed", "notApplied", "the client was closed");
    const { timeoutMs, signal } = options;
    if (signal?.aborted) throw cancelled(signal);
    const trace = activeSpan();
    const id = this.#lastId + 1;
    const writer = this.#writer;
    const before = writer.size;
    try {
      const start = this.#begin(id);
      const timeoutUs = whole(timeoutMs, "timeoutMs", 1000);
      if (timeoutUs !== undefined) writer.number(pb.OperationField.timeoutUs, timeoutUs, "timeoutMs");
      if (trace !== undefined) writer.message(pb.OperationField.trace, trace, pb.writeTraceContext);
      if (namespace !== undefined) writer.bytes(pb.OperationField.namespace, namespace, "namespace");
      write(writer, message);
      writer.end(start);
    } catch (error) {
      writer.truncate(before);
      throw error;
    }
    this.#lastId = id;
    const stopListening = signal && onAbort(signal, () => this.#cancel(id));
    const response = new Promise<T>((resolve, reject) => {
      this.#calls.set(id, { read, resolve, reject, signal, stopListening, keepsAlive });
    });
    if (keepsAlive) this.ref();
    this.#send();
    try {
      return await response;
    } catch (error) {
      // Here the stack leads to the caller.
      Error.captureStackTrace(error as DEngineError);
      throw error;
    }
  }

  /** Adds a reason to keep the process alive. */
  ref(): void {
    if (this.#reasonsToLive++ === 0 && !this.isClosed && alive.add(this).size === 1) keepAlive.port1.ref();
  }

  /** Removes one. */
  unref(): void {
    if (--this.#reasonsToLive === 0) this.#letExit();
  }

  /** Closes the client. A later call can shorten the timeout. */
  close(timeoutMs: number | undefined): Promise<boolean> {
    this.#flush();
    this.ref();
    this.#closed ??= new Promise((resolve) => {
      this.#onClosed = resolve;
    });
    // Blocks may still send requests. Without any, a request must not overtake the library, which closes on its threads.
    this.#isClosed ||= this.blocks.size === 0;
    this.native.close(timeoutMs, enclosingBlocks(this.native));
    return this.#closed;
  }

  #letExit(): void {
    if (alive.delete(this) && alive.size === 0) keepAlive.port1.unref();
  }

  #begin(id: number): number {
    const start = this.#writer.begin(pb.OperationsField.operations);
    this.#writer.number(pb.OperationField.id, id, "id");
    return start;
  }

  #cancel(id: number): void {
    const start = this.#begin(id);
    pb.requests.cancel(this.#writer);
    this.#writer.end(start);
    this.#send();
  }

  #send(): void {
    if (this.#writer.size >= BATCH_BYTES) {
      this.#flush();
    } else if (!this.#isScheduled) {
      this.#isScheduled = true;
      // Runs after the promise callbacks that are due, which send the requests that follow a batch of responses. Fake
      // timers replace `nextTick` and `queueMicrotask`, but not promises.
      void Promise.resolve().then(this.#flush);
    }
  }

  readonly #flush = (): void => {
    this.#isScheduled = false;
    if (this.#writer.size === 0) return;
    try {
      this.native.submit(this.#writer.buffer, this.#writer.size);
    } catch (error) {
      for (let id = this.#submittedId + 1; id <= this.#lastId; id++) this.#take(id)?.reject(rejected(error));
    }
    this.#submittedId = this.#lastId;
    this.#writer.truncate(0);
  };

  #take(id: number): Call | undefined {
    const call = this.#calls.get(id);
    this.#calls.delete(id);
    if (call?.keepsAlive) this.unref();
    call?.stopListening?.();
    return call;
  }

  #receive(answers: Buffer | null): void {
    if (answers === null) {
      this.#isClosed = true;
      this.#letExit();
      this.#onClosed?.(!this.native.interrupted());
      return;
    }
    // The bridge writes the ID of each response, and then one reply.
    for (const reader = new Reader(answers); reader.at < answers.length;) {
      reader.tag();
      const next = reader.end();
      reader.tag();
      const call = this.#take(reader.number());
      if (reader.tag() >> 3 === pb.AnswerField.error) {
        const error = pb.readOperationError(reader, reader.end());
        call?.reject(failed(error, error.detail.code === ERROR_NUMBERS.Cancelled ? call.signal?.reason : undefined));
      } else {
        call?.resolve(call.read(reader, reader.end()));
      }
      reader.at = next;
    }
  }
}

/** The client's variables in `process.env`. Under Jest and in worker threads, that is a copy which Rust cannot see. */
function environment(): Record<string, string> {
  const set = Object.entries(process.env).filter(
    ([name, value]) => name.startsWith("D_ENGINE_") && value !== undefined,
  );
  // A test may have replaced `process.env` with a plain object, which does not convert its values.
  return Object.fromEntries(set.map(([name, value]) => [name, String(value)]));
}
