/** What the objects of the API send their requests through: a namespace of a client, and a resource behind a handle. */

import type { Buffer } from "node:buffer";
import * as pb from "./generated/messages.js";
import type { NativeClient } from "./native.js";
import type { CallOptions } from "./options.js";
import type { Queue, Read, Write } from "./queue.js";

/** A client's queue, confined to a namespace. */
export class Scope {
  constructor(
    readonly queue: Queue,
    readonly namespace?: Buffer,
  ) {}

  call<M, T>(write: Write<M>, message: M, read: Read<T>, options: CallOptions): Promise<T> {
    return this.queue.call(this.namespace, write, message, read, options);
  }

  /** Opens a watch, a cache, a kept lease, a lock, a leadership or an observer. */
  async open<M>(write: Write<M>, message: M, options: CallOptions): Promise<[Resource, pb.Opened]> {
    const opened = await this.call(write, message, pb.readOpened, options);
    return [new Resource(this, opened.handle), opened];
  }
}

const abandoned = new FinalizationRegistry<[NativeClient, number]>(([native, handle]) => native.detach(handle));

/** A resource of the library. It ends when it is closed, or garbage-collected and no longer needed. */
export class Resource {
  readonly native: NativeClient;

  constructor(
    readonly scope: Scope,
    readonly handle: number,
  ) {
    this.native = scope.queue.native;
    abandoned.register(this, [this.native, handle], this);
  }

  close(): void {
    abandoned.unregister(this);
    this.native.forget(this.handle);
  }
}
