/** Leader election. */

import type { Buffer } from "node:buffer";
import type { DEngineError } from "./error.js";
import * as pb from "./generated/messages.js";
import { type CampaignOptions, checkWork, claim, FencingToken, Lock, type Work } from "./held.js";
import { stoppable } from "./iteration.js";
import { checked } from "./names.js";
import type { CallOptions } from "./options.js";
import { done } from "./queue.js";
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

/** The options of `keepLeading`. */
export interface KeepLeadingOptions extends Pick<CampaignOptions, "ttlMs"> {
  /** Ends the campaign, and stops the work. */
  readonly signal?: AbortSignal | undefined;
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

  /**
   * Runs `work` whenever this process is the leader, until the work is done. Other clients can see `value` meanwhile. It
   * waits for the cluster, also at the start, and one call never runs the work twice at once.
   *
   * - If the leadership is lost, its `signal` aborts. This waits for the work, and campaigns again.
   * - If the work throws, this logs a warning, resigns, and campaigns again after a pause that grows from 1 to 30 seconds.
   * - If the work returns while it leads, this resigns and returns its result.
   * - If the client closes, this stops the work, waits for it, resigns, and returns `undefined`. If the `signal` in
   *   `options` aborts, it does the same but fails with `Cancelled`.
   *
   * The result or error of work that was told to stop is ignored. Otherwise, this fails only with an error that cannot
   * pass, such as `InvalidArgument`. A denied permission, a wrong password and an exceeded quota are logged and retried.
   */
  async keepLeading<T>(
    value: Bytes,
    work: Work<Leadership, T>,
    options: KeepLeadingOptions = {},
  ): Promise<T | undefined> {
    checkWork(work);
    const { signal, ttlMs } = checked(options, "keepLeading");
    let candidate: Resource | undefined;
    try {
      [candidate] = await this.#scope.open(pb.requests.candidate, claim(this.#name, value, { ttlMs }), { signal });
      for (;;) {
        const leadership = new Leadership(...(await this.#scope.open(pb.requests.nextTerm, candidate, { signal })));
        const finished = await leadership.runTerm(work, candidate, signal);
        if (finished !== undefined) return finished.result;
      }
    } catch (error) {
      if ((error as DEngineError).code !== "Closed") throw error;
      return undefined;
    } finally {
      candidate?.close();
    }
  }

  /**
   * Leads for one term: campaigns, runs `work` and resigns. It fails as `Client.withLock` does, also with `LeaseNotFound` if
   * the leadership was lost. `keepLeading` campaigns again instead.
   */
  async withLeadership<T>(value: Bytes, work: Work<Leadership, T>, options: CampaignOptions = {}): Promise<T> {
    checkWork(work);
    return await (await this.campaign(value, options)).runBlock(work);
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
    const wait = { signal: options.signal };
    try {
      while (!stop.aborted) yield await this.#scope.call(pb.requests.nextLeader, observer, readLeader, wait);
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
