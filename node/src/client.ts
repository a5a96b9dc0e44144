/** The client. */

import { Buffer } from "node:buffer";
import { Cache, type CacheOptions } from "./cache.js";
import {
  compareAndSwap,
  type IfAbsent,
  type IfRevision,
  isConditional,
  type SwapOptions,
  writeIf,
} from "./conditional.js";
import { Election } from "./election.js";
import { invalid } from "./error.js";
import * as pb from "./generated/messages.js";
import { checkWork, claim, KeptLease, Lock, type LockOptions, type Work } from "./held.js";
import { History, type HistoryOptions, type HistoryPage, type HistoryPageOptions, historyPage } from "./history.js";
import { type Job, jobs, type LockStatus, lockStatus, readiness } from "./inspect.js";
import { bounds, followedBounds, type Keys } from "./keys.js";
import { checked } from "./names.js";
import type { Stats } from "./native.js";
import { logNotices } from "./notices.js";
import { type JobRun, type OnceOptions, once, type Skipped } from "./once.js";
import { type CallOptions, type ClientOptions, checkOptions, type ReadOptions, whole } from "./options.js";
import { RangePage, type RangePageOptions } from "./page.js";
import { Queue, type Write } from "./queue.js";
import { type RegisterOptions, Registration } from "./registration.js";
import { Scope } from "./scope.js";
import {
  checkTxn,
  completeResults,
  type DeleteOptions,
  type IncrementOptions,
  type PutOptions,
  type RangeOptions,
  requestFor,
  type Txn,
} from "./txn.js";
import { type UpdateOptions, type UpdateResponse, type Updater, update } from "./update.js";
import { SnapshotWatch, type SnapshotWatchOptions, Watch, type WatchOptions } from "./watch.js";
import { type Bytes, EMPTY, toBuffer } from "./wire.js";

/** The response to `get`. */
export interface GetResponse extends pb.GetResponse {
  /** The value, or `undefined` if the key does not exist. */
  value: Buffer | undefined;
}

/** The response to `getMany`. */
export interface GetManyResponse extends pb.GetManyResponse {
  /** One entry for each requested key, in request order: its value, or `undefined` if it does not exist. */
  values: (Buffer | undefined)[];
}

/** The response to `grantLease`. */
export interface LeaseGrantResponse extends pb.LeaseGrantResponse {
  /** The ID of the lease, for the `lease` option of a put. It is the same as `lease`. */
  id: bigint;
}

/** The options of a new lease. */
export interface LeaseOptions extends CallOptions {
  /** The ID of the lease. If it is in use, the request fails with `LeaseExists`. Default: an unused ID. */
  readonly id?: bigint | undefined;
}

/**
 * A client for a d-engine cluster. All requests share its connections, so a thread needs only one client. An idle client
 * does not keep the process alive.
 *
 * A missing key, a delete that finds nothing and a failed comparison are results. Everything else is a `DEngineError`,
 * whose `outcome` says whether a write was applied. Every request takes a `timeoutMs` and a `signal`.
 */
export class Client implements AsyncDisposable {
  readonly #scope: Scope;

  /** Creates a client without waiting for a connection. It throws `InvalidArgument` for invalid options. */
  constructor(options?: ClientOptions);
  /** @internal */
  constructor(scope: Scope);
  /** @internal `variables` replaces the environment variables. */
  constructor(options: ClientOptions, variables: Record<string, string>);
  constructor(options: ClientOptions | Scope = {}, variables?: Record<string, string>) {
    if (options instanceof Scope) {
      this.#scope = options;
      return;
    }
    checkOptions(options);
    this.#scope = new Scope(new Queue(options, variables));
    void logNotices(this.#scope.queue, options.logger);
  }

  /** Creates a client, and waits until a member responds. */
  static async connect(options: ClientOptions = {}, call: CallOptions = {}): Promise<Client> {
    const client = new Client(options);
    try {
      await client.members(call);
      return client;
    } catch (error) {
      await client.close({ timeoutMs: 0 });
      throw error;
    }
  }

  /**
   * Writes a key if it is unchanged since `ifRevision`, or with `ifAbsent` if it does not exist. A mismatch is no error:
   * check `succeeded`. After a success, `revision` is the key's new `modRevision`. It needs read and write permission.
   */
  put(key: Bytes, value: Bytes, options: (IfRevision | IfAbsent) & SwapOptions): Promise<pb.CompareAndSwapResponse>;
  /** Writes a key, and returns once the write is durable. */
  put(key: Bytes, value: Bytes, options?: PutOptions & CallOptions): Promise<pb.PutResponse>;
  async put(
    key: Bytes,
    value: Bytes,
    options: PutOptions & CallOptions = {},
  ): Promise<pb.PutResponse | pb.CompareAndSwapResponse> {
    if (isConditional(checked(options, "put"))) return await writeIf(this.#scope, key, { value }, options);
    return await this.#scope.call(pb.requests.put, requestFor.put(key, value, options), pb.readPutResponse, options);
  }

  /** Reads a key. */
  async get(key: Bytes, options: ReadOptions = {}): Promise<GetResponse> {
    checked(options, "a read");
    const request = { key, read: options };
    const { header, revision, kv } = await this.#scope.call(pb.requests.get, request, pb.readGetResponse, options);
    return { header, revision, kv, value: kv?.value };
  }

  /** Reads up to 1024 keys as of one revision. */
  async getMany(keys: readonly Bytes[], options: ReadOptions = {}): Promise<GetManyResponse> {
    checked(options, "a read");
    const request = { keys, read: options };
    const { header, revision, entries } = await this.#scope.call(
      pb.requests.getValues,
      request,
      pb.readValues,
      options,
    );
    return { header, revision, kvs: entries.flatMap(({ kv }) => kv ?? []), values: entries.map(({ kv }) => kv?.value) };
  }

  /**
   * Yields keys in byte order, as of one revision. It fetches pages on demand, and the timeout applies to each page. A
   * loop that outlasts the history fails with `Compacted`, or with `throughCompaction` goes on at the current revision.
   */
  async *range(
    keys: Keys,
    options: RangeOptions & ReadOptions & { readonly throughCompaction?: boolean | undefined } = {},
  ): AsyncGenerator<pb.KeyValue, void, undefined> {
    checked(options, "range");
    const request = { ...requestFor.range(keys, options), read: options };
    const { throughCompaction } = options;
    for await (const { kvs } of this.#pages(pb.requests.rangePage, { request, throughCompaction }, options)) yield* kvs;
  }

  /**
   * Reads one page of keys, up to `limit` or about a megabyte. For the next page, call it again with the same arguments
   * and the page's `cursor`. All pages are as of one revision, so a cursor that outlasts the history fails with `Compacted`.
   */
  async rangePage(keys: Keys, options: RangePageOptions = {}): Promise<RangePage> {
    const { cursor } = checked(options, "rangePage");
    const request = { ...requestFor.range(keys, options), read: options };
    const page = { request, cursor: cursor ?? "", limitPerPage: true };
    return new RangePage(await this.#scope.call(pb.requests.rangePage, page, pb.readPage, options));
  }

  /**
   * Reads the puts and deletions of a key or a range, newest first, including keys that no longer exist. If a history rule
   * covers a key, its changes outlast compaction and have a time and an author. Otherwise its history is what compaction has
   * left. A loop fetches pages on demand, and the timeout applies to each.
   */
  history(keys: Keys | Bytes, options: HistoryOptions = {}): History {
    checked(options, "history");
    return new History((cursor) => historyPage(this.#scope, keys, options, { cursor }));
  }

  /**
   * Reads one page of what `history` reads: up to `limit` changes, and at most 1000 and about a megabyte. For the next page,
   * call it again with the same arguments and the page's `cursor`.
   */
  async historyPage(keys: Keys | Bytes, options: HistoryPageOptions = {}): Promise<HistoryPage> {
    const { cursor } = checked(options, "historyPage");
    return await historyPage(this.#scope, keys, options, { cursor: cursor ?? "", limitPerPage: true });
  }

  /** Counts keys. */
  async count(keys: Keys, options: ReadOptions = {}): Promise<number> {
    checked(options, "a read");
    const request = { range: bounds(keys), read: options, countOnly: true };
    return (await this.#scope.call(pb.requests.range, request, pb.readRangeResponse, options)).count ?? 0;
  }

  /** Deletes a key if it is unchanged since `ifRevision`. A mismatch is no error: check `succeeded`. */
  delete(key: Bytes, options: IfRevision & CallOptions): Promise<pb.CompareAndSwapResponse>;
  /** Deletes a key. */
  delete(key: Bytes, options?: DeleteOptions & CallOptions): Promise<pb.DeleteResponse>;
  async delete(
    key: Bytes,
    options: DeleteOptions & CallOptions = {},
  ): Promise<pb.DeleteResponse | pb.CompareAndSwapResponse> {
    if (isConditional(checked(options, "delete"))) return await writeIf(this.#scope, key, undefined, options);
    const request = requestFor.delete(key, options);
    return await this.#scope.call(pb.requests.delete, request, pb.readDeleteResponse, options);
  }

  /**
   * Atomically deletes a range of keys. An empty prefix, start or end fails with `InvalidArgument`, because it usually comes
   * from an unset variable. To delete every key, pass `{ all: true }`.
   */
  async deleteRange(keys: Keys, options: DeleteOptions & CallOptions = {}): Promise<pb.DeleteRangeResponse> {
    checked(options, "deleteRange");
    const request = requestFor.deleteRange(keys, options);
    return await this.#scope.call(pb.requests.deleteRange, request, pb.readDeleteRangeResponse, options);
  }

  /** Writes a key if its value is `expected`. With `null` or `undefined`, the key must not exist. */
  async compareAndSwap(
    key: Bytes,
    expected: Bytes | null | undefined,
    value: Bytes,
    options: SwapOptions = {},
  ): Promise<pb.CompareAndSwapResponse> {
    return await compareAndSwap(this.#scope, key, expected ?? undefined, value, options);
  }

  /**
   * Reads a key, and applies the result of `updater` if the key is still unchanged. Otherwise it calls `updater` again, so
   * that function must have no side effects. If it throws, this fails with that error, and nothing is written. The key keeps
   * its lease, or the rest of its TTL. After an error with an unknown outcome, nothing is retried.
   *
   * The timeout covers all attempts, but never interrupts `updater`. A client's updates of one key take turns, so
   * `updater` must not update its own key.
   */
  async update(key: Bytes, updater: Updater, options: UpdateOptions = {}): Promise<UpdateResponse> {
    return await update(this.#scope, key, updater, options);
  }

  /**
   * Atomically adds `delta`, which may be negative, to a counter. The increment is applied exactly once, even if the
   * client retries it. A missing key counts as 0, and the value is stored as decimal text. Nothing changes if it fails
   * with `OutOfBounds`, `NotANumber` or `CounterOverflow`.
   */
  async increment(
    key: Bytes,
    delta: bigint | number = 1,
    options: IncrementOptions & CallOptions = {},
  ): Promise<pb.IncrementResponse> {
    checked(options, "increment");
    const request = requestFor.increment(key, delta, options);
    return await this.#scope.call(pb.requests.increment, request, pb.readIncrementResponse, options);
  }

  /**
   * Applies a transaction atomically, at one revision. Only one without writes may have the options of a read. It fails with
   * `InvalidArgument` if a branch reads a range and then deletes keys of it: delete with `returnPrevious` instead.
   */
  async txn(txn: Txn, options: ReadOptions = {}): Promise<pb.TxnResponse> {
    checked(options, "a read");
    checkTxn(txn);
    const read = options.consistency || options.minRevision || options.revision ? options : undefined;
    const response = await this.#scope.call(pb.requests.txn, { ...txn, read }, pb.readTxnResponse, options);
    completeResults(response);
    return response;
  }

  /** Opens a watch. It delivers every change after this returns, or from `fromRevision` on. */
  async watch(keys: Keys | Bytes, options: WatchOptions = {}): Promise<Watch> {
    checked(options, "watch");
    const request = { ...options, range: followedBounds(keys) };
    return new Watch(...(await this.#scope.open(pb.requests.watch, request, options)), options.signal);
  }

  /** Reads keys as of one revision, and watches them from the next revision on. */
  async watchFromSnapshot(keys: Keys | Bytes, options: SnapshotWatchOptions = {}): Promise<SnapshotWatch> {
    checked(options, "watchFromSnapshot");
    const request = { ...options, range: followedBounds(keys) };
    const opened = await this.#scope.open(pb.requests.watchFromSnapshot, request, options);
    return new SnapshotWatch(...opened, options.signal);
  }

  /** Opens a local copy of keys, and returns once it is loaded, or at once with `lazy`. */
  async cache(keys: Keys | Bytes, options: CacheOptions = {}): Promise<Cache> {
    checked(options, "cache");
    const request = options.lazy ? pb.requests.lazyCache : pb.requests.cache;
    return new Cache((await this.#scope.open(request, followedBounds(keys), options))[0]);
  }

  /**
   * Writes a key and keeps it present. It takes over an existing key. By default, the first write waits through an outage
   * without a timeout. An error that needs an operator, such as a missing permission, fails it at once.
   */
  async register(key: Bytes, value: Bytes, options: RegisterOptions = {}): Promise<Registration> {
    const request = { key, value, ttlMs: whole(checked(options, "register").ttlMs, "ttlMs") };
    return new Registration(this.#scope, await this.#scope.call(pb.requests.register, request, pb.readOpened, options));
  }

  /** Grants a lease that expires after `ttlMs`, from 100 ms to one year, unless it is renewed. */
  async grantLease(ttlMs: number, options: LeaseOptions = {}): Promise<LeaseGrantResponse> {
    checked(options, "a new lease");
    const request = { ttlMs: whole(ttlMs, "ttlMs"), lease: options.id };
    const granted = await this.#scope.call(pb.requests.leaseGrant, request, pb.readLeaseGrantResponse, options);
    return { ...granted, id: granted.lease };
  }

  /** Renews a lease once, for its full TTL. */
  async renewLease(lease: bigint, options: CallOptions = {}): Promise<pb.LeaseRenewResponse> {
    checked(options);
    return await this.#scope.call(pb.requests.leaseRenew, { lease }, pb.readLeaseRenewResponse, options);
  }

  /** Revokes a lease, and atomically deletes its keys. */
  async revokeLease(lease: bigint, options: CallOptions = {}): Promise<pb.LeaseRevokeResponse> {
    checked(options);
    return await this.#scope.call(pb.requests.leaseRevoke, { lease }, pb.readLeaseRevokeResponse, options);
  }

  /** Returns the remaining TTL of a lease and, with `keys`, the keys attached to it. */
  async leaseTimeToLive(
    lease: bigint,
    options: CallOptions & { readonly keys?: boolean | undefined } = {},
  ): Promise<pb.LeaseTimeToLiveResponse> {
    checked(options, "leaseTimeToLive");
    const request = { lease, keys: options.keys };
    return await this.#scope.call(pb.requests.leaseTimeToLive, request, pb.readLeaseTimeToLiveResponse, options);
  }

  /** Yields all leases, ordered by ID. It fetches pages on demand, and the timeout applies to each page. */
  async *leases(
    options: Pick<ReadOptions, "consistency"> & CallOptions = {},
  ): AsyncGenerator<pb.LeaseSummary, void, undefined> {
    checked(options, "leases");
    const request = { read: { consistency: options.consistency } };
    for await (const { leases } of this.#pages(pb.requests.leasePage, { request }, options)) yield* leases;
  }

  /** Grants a lease, and keeps it alive until it is released. */
  async keepLease(ttlMs: number, options: LeaseOptions = {}): Promise<KeptLease> {
    checked(options, "a new lease");
    const request = { ttlMs: whole(ttlMs, "ttlMs"), lease: options.id };
    return new KeptLease(...(await this.#scope.open(pb.requests.keepLease, request, options)));
  }

  /** Keeps a new lease alive while `work` runs, and then revokes it. It fails as `withLock` does. */
  async withLease<T>(ttlMs: number, work: Work<KeptLease, T>, options: LeaseOptions = {}): Promise<T> {
    checkWork(work);
    return await (await this.keepLease(ttlMs, options)).runBlock(work);
  }

  /** Waits for a lock, by default without a timeout. Waiters acquire it in arrival order. It is not reentrant. */
  async lock(name: Bytes, options: LockOptions = {}): Promise<Lock> {
    checked(options, "a lock");
    return new Lock(...(await this.#scope.open(pb.requests.lock, claim(name, options.value ?? "", options), options)));
  }

  /**
   * Waits for one of the `permits` of a semaphore, as `lock` does. It fails with `FailedPrecondition` if the current
   * holders use another number of permits. `withLock` and `lockNow` take `permits` as an option.
   */
  async semaphore(name: Bytes, permits: number, options: Omit<LockOptions, "permits"> = {}): Promise<Lock> {
    // Otherwise a missing argument would mean one permit.
    if (permits === undefined) throw invalid("permits", "a number from 1 to 1000", permits);
    return await this.lock(name, { ...checked(options, "semaphore"), permits });
  }

  /** Acquires a lock if it is free, and otherwise fails with `Locked` and a message that names the holder. */
  async lockNow(name: Bytes, options: LockOptions = {}): Promise<Lock> {
    checked(options, "a lock");
    const request = { ...claim(name, options.value ?? "", options), now: true };
    return new Lock(...(await this.#scope.open(pb.requests.lock, request, options)));
  }

  /**
   * Waits for a lock, runs `work` and releases the lock. If the lock is lost meanwhile, its `signal` aborts, and this
   * fails with `LeaseNotFound` once the work has ended. The timeout and the signal in `options` apply to the wait.
   *
   * Closing the client also aborts the signal. This then fails in the same way, unless the work itself has closed it.
   */
  async withLock<T>(name: Bytes, work: Work<Lock, T>, options: LockOptions = {}): Promise<T> {
    checkWork(work);
    return await (await this.lock(name, options)).runBlock(work);
  }

  /** Reads who holds a lock, a semaphore or an election, and who waits. Both lists are empty if the name is free. */
  async lockStatus(name: Bytes, options: CallOptions = {}): Promise<LockStatus> {
    return await lockStatus(this.#scope, name, options);
  }

  /**
   * Claims a job for the time for which it was `scheduled`. One caller wins that time, and no caller wins an earlier one
   * afterwards. All replicas must pass the same time: take it from the schedule, not from the clock.
   *
   * It fails with `FailedPrecondition` if the time is more than a minute ahead of the cluster's clock. After an error
   * with an unknown outcome, the time may have been won, and that run is abandoned.
   */
  async once(name: string, scheduled: Date, options: OnceOptions = {}): Promise<JobRun | Skipped> {
    return await once(this.#scope, name, scheduled, options);
  }

  /** Reads the last runs of the jobs whose names begin with `prefix`, ordered by name and as of one revision. */
  async jobs(prefix = "", options: CallOptions = {}): Promise<Job[]> {
    return await jobs(this.#scope, prefix, options);
  }

  /** The election with this name. It sends no request. */
  election(name: Bytes): Election;
  election(name: Bytes, options: object = {}): Election {
    checked(options, "this method");
    return new Election(this.#scope, toBuffer(name, "name"));
  }

  /**
   * Asks whether the cluster can serve this client now, and if not, why: a quorum must confirm a read with its credentials.
   * The default timeout is 800 ms, which fits a Kubernetes probe. It needs no permission, and fails only if it is cancelled.
   */
  async readiness(options: CallOptions = {}): Promise<pb.Readiness> {
    return await readiness(this.#scope, options);
  }

  /** The members of the cluster, as one of its nodes knows them. */
  async members(options: CallOptions = {}): Promise<pb.MembersResponse> {
    checked(options);
    return await this.#scope.call(pb.requests.members, undefined, pb.readMembersResponse, options);
  }

  /** Asks the node at `address`, `host:port`, for its status, whether or not it is a member. It does not retry. */
  async status(address: string, options: CallOptions = {}): Promise<pb.StatusResponse> {
    checked(options);
    return await this.#scope.call(pb.requests.status, String(address), pb.readStatusResponse, options);
  }

  /** The leader of the cluster, if the client knows one. It sends no request. */
  get leader(): pb.LeaderHint | undefined {
    return this.#scope.queue.native.leader() ?? undefined;
  }

  /** The counters of the client. */
  get stats(): Stats {
    return this.#scope.queue.native.stats();
  }

  /**
   * A view that adds `prefix` to every key and to the names of locks and elections, and strips it from responses. It
   * shares everything else with this client, and ends with it. Closing the view does nothing.
   */
  namespace(prefix: Bytes): Client;
  namespace(prefix: Bytes, options: object = {}): Client {
    checked(options, "this method");
    const { queue, namespace = EMPTY } = this.#scope;
    return new Client(new Scope(queue, Buffer.concat([namespace, toBuffer(prefix, "prefix")])));
  }

  /**
   * Closes the client, and returns whether everything finished in time. On a `namespace`, it does nothing, and returns false.
   *
   * 1. Registered keys are deleted.
   * 2. Everything that the client holds is lost, and its `signal` aborts. No successor starts yet.
   * 3. Work under these, as in `withLock`, `keepLeading` or `await using`, and then the requests in flight, get
   *    `timeoutMs` to finish, 5 seconds by default. A callback that the caller is part of is not waited for.
   * 4. Locks and leaderships are released. One whose work still runs stays until that work ends, or until it expires. All
   *    expire if a write was interrupted. The keys of a kept lease stay until its TTL has passed.
   */
  async close(options: Pick<CallOptions, "timeoutMs"> = {}): Promise<boolean> {
    const { timeoutMs } = checked(options, "close");
    if (this.#scope.namespace !== undefined) return false;
    return await this.#scope.queue.close(timeoutMs === undefined ? undefined : Math.max(timeoutMs, 0));
  }

  /** Closes the client. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  /** Repeats a request with the cursor of each page, up to the last. */
  async *#pages<M>(write: Write<M & { cursor: string }>, request: M, options: CallOptions): AsyncGenerator<pb.Page> {
    let cursor = "";
    do {
      const page = await this.#scope.call(write, { ...request, cursor }, pb.readPage, options);
      yield page;
      cursor = page.cursor;
    } while (cursor !== "");
  }
}
