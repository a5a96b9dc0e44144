/** Leader election. */

import type { Buffer } from "node:buffer";
import * as pb from "./generated/messages.js";
import { type CampaignOptions, claim, during, FencingToken, Lock, type Work } from "./held.js";
import { stoppable } from "./iteration.js";
import { checked } from "./names.js";
import type { CallOptions } from "./options.js";
import { done, whenAccepted } from "./queue.js";
import type { Resource, Scope } from "./scope.js";
import type { Condition } from "./txn.js";
import type { Bytes, Reader } from "./wire.js";

/** The leader of an election. */
export interface ElectionLeader {
  /** The value that the leader published, such as its address. */
  value: Buffer;
  /** The fencing token, which is greater than that of every earlier leader. */
  token: FencingToken;
}

/** An election, in which at most one candidate leads at a time. */
export class Election {
  readonly #scope: Scope;
  readonly #name: Bytes;

  /** @internal */
  constructor(scope: Scope, name: Bytes) {
    this.#scope = scope;
    this.#name = name;
  }

  /** Waits until this candidate is elected, by default without a timeout. Other clients can then see `value`. */
  async campaign(value: Bytes, options: CampaignOptions = {}): Promise<Leadership> {
    checked(options, "a campaign");
    return new Leadership(
      ...(await this.#scope.open(pb.requests.campaign, claim(this.#name, value, options), options)),
    );
  }

  /** Campaigns, runs `work` and resigns. It fails with `LeaseNotFound` if the leadership was lost meanwhile. */
  async lead<T>(value: Bytes, work: Work<Leadership, T>, options: CampaignOptions = {}): Promise<T> {
    return await during(await this.campaign(value, options), work);
  }

  /** The current leader, if there is one. */
  async leader(options: CallOptions = {}): Promise<ElectionLeader | undefined> {
    return await this.#scope.call(pb.requests.askLeader, claim(this.#name, "", {}), readLeader, checked(options));
  }

  /**
   * Yields the current leader and then each new one, or `undefined` while there is none. A leader that was replaced
   * quickly may be skipped. The timeout applies to the start, and the signal to the whole loop.
   */
  observe(options: CallOptions = {}): AsyncGenerator<ElectionLeader | undefined, void, undefined> {
    const stop = new AbortController();
    return stoppable(this.#leaders(options, stop.signal), () => stop.abort());
  }

  async *#leaders(
    options: CallOptions,
    stop: AbortSignal,
  ): AsyncGenerator<ElectionLeader | undefined, void, undefined> {
    const [observer] = await this.#scope.open(pb.requests.observe, claim(this.#name, "", {}), checked(options));
    stop.addEventListener("abort", () => observer.close());
    const next = (): Promise<ElectionLeader | undefined> =>
      this.#scope.call(pb.requests.nextLeader, observer, readLeader, { signal: options.signal });
    try {
      while (!stop.aborted) yield await whenAccepted(next);
    } catch (error) {
      if (!stop.aborted) throw error;
    } finally {
      observer.close();
    }
  }
}

/** A leadership that this process holds. `release` resigns. */
export class Leadership extends Lock {
  /** The same as `stillHeld`. */
  readonly stillLeads: Condition = this.stillHeld;
  readonly #resource: Resource;

  /** @internal */
  constructor(resource: Resource, opened: pb.Opened) {
    super(resource, opened);
    this.#resource = resource;
  }

  /** Publishes a new value to the observers. It fails once the leadership is lost. */
  async proclaim(value: Bytes, options: CallOptions = {}): Promise<void> {
    await this.#resource.scope.call(
      pb.requests.proclaim,
      { handle: this.#resource.handle, value },
      done,
      checked(options),
    );
  }
}

function readLeader(reader: Reader, end: number): ElectionLeader | undefined {
  const { present, value, epoch, revision } = pb.readLeader(reader, end);
  return present ? { value, token: new FencingToken(epoch, revision) } : undefined;
}
