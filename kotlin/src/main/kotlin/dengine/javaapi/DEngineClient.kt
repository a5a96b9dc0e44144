package dengine.javaapi

import dengine.Change
import dengine.Client
import dengine.ClientOptions
import dengine.DEngineException
import dengine.DeleteResponse
import dengine.ElectionLeader
import dengine.GetManyResponse
import dengine.GetResponse
import dengine.History
import dengine.HistoryPage
import dengine.IncrementResponse
import dengine.JobStatus
import dengine.KeyValue
import dengine.Keys
import dengine.Lease
import dengine.LeaseStatus
import dengine.LockStatus
import dengine.Members
import dengine.NodeStatus
import dengine.PutResponse
import dengine.RangePage
import dengine.Readiness
import dengine.Stats
import dengine.SwapResponse
import dengine.TxnResponse
import dengine.UpdateResponse
import dengine.WriteCondition
import dengine.during
import dengine.internal.Proxyable
import dengine.wait
import dengine.waitInterruptibly
import dengine.waitUninterruptibly
import kotlinx.coroutines.flow.toList
import java.time.Duration
import java.time.Instant
import java.util.Optional
import java.util.function.Function
import java.util.stream.Stream
import kotlin.streams.asStream
import kotlin.time.Duration.Companion.seconds
import kotlin.time.TimeSource
import kotlin.time.toKotlinDuration

/** Bounded, because a listener may wait for the thread that closes the client, as `System.exit` waits for shutdown hooks. */
private val DEPOSE_TIMEOUT = 30.seconds

/** How long listeners have to end in a plain `close`, at the same time as blocks and requests. */
private val LISTENER_TIMEOUT = 5.seconds

/**
 * The client for Java. It is thread-safe, and an application needs only one. Its methods block; [async] has variants that return
 * futures.
 *
 * ```java
 * try (var client = DEngineClient.create("127.0.0.1:9081")) {
 *     client.put("greeting", "hello", PutOptions.builder().ttl(Duration.ofMinutes(1)).build());
 * }
 * ```
 *
 * Strings are stored as UTF-8. A failed request throws a [DEngineException], which says whether a write was applied. Interrupting
 * a thread cancels its request, which then fails with the kind `CANCELLED`; the thread stays interrupted.
 */
@Proxyable
public class DEngineClient internal constructor(
    private val client: Client,
    private val timeout: Duration?,
    private val candidates: Candidates = Candidates(),
    private val isView: Boolean = false,
) : AutoCloseable {
    /** Returns a view of this client whose methods return futures. It has the same timeout and namespace. */
    public fun async(): DEngineAsyncClient = DEngineAsyncClient(client, timeout)

    /**
     * Returns a view of this client with another [timeout] for each request, including the wait for a lock or a leadership.
     * Closing a view does nothing.
     */
    public fun withTimeout(timeout: Duration): DEngineClient = DEngineClient(client, timeout, candidates, isView = true)

    /** Returns a view that is confined to the keys, locks and elections under [prefix]. Closing a view does nothing. */
    public fun namespace(prefix: String): DEngineClient =
        DEngineClient(client.namespace(prefix), timeout, candidates, isView = true)

    /** Writes a key, and returns once the write is durable. */
    @JvmOverloads
    public fun put(key: String, value: String, options: PutOptions = PutOptions.builder().build()): PutResponse =
        put(key.encodeToByteArray(), value.encodeToByteArray(), options)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun put(key: String, value: ByteArray, options: PutOptions = PutOptions.builder().build()): PutResponse =
        put(key.encodeToByteArray(), value, options)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun put(key: ByteArray, value: ByteArray, options: PutOptions = PutOptions.builder().build()): PutResponse =
        wait { options.put(client, key, value, timeout) }

    /**
     * Writes a key if [condition] holds. A mismatch is a result. After a success, the revision of the response is the key's new
     * `modRevision`. It needs the permission to read and write the key, and rejects the option `returnPrevious`.
     */
    @JvmOverloads
    public fun put(
        key: String,
        value: String,
        condition: WriteCondition,
        options: PutOptions = PutOptions.builder().build(),
    ): SwapResponse = put(key.encodeToByteArray(), value.encodeToByteArray(), condition, options)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun put(
        key: String,
        value: ByteArray,
        condition: WriteCondition,
        options: PutOptions = PutOptions.builder().build(),
    ): SwapResponse = put(key.encodeToByteArray(), value, condition, options)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun put(
        key: ByteArray,
        value: ByteArray,
        condition: WriteCondition,
        options: PutOptions = PutOptions.builder().build(),
    ): SwapResponse = wait { options.put(client, key, value, condition, timeout) }

    /** Reads a key. If it does not exist, the value of the response is `null`. */
    @JvmOverloads
    public fun get(key: String, options: GetOptions = GetOptions.builder().build()): GetResponse =
        get(key.encodeToByteArray(), options)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun get(key: ByteArray, options: GetOptions = GetOptions.builder().build()): GetResponse =
        wait { options.get(client, key, timeout) }

    /** Reads up to 1024 keys, all as of one revision. */
    @JvmOverloads
    public fun getMany(keys: List<String>, options: GetOptions = GetOptions.builder().build()): GetManyResponse =
        getMany(keys.encoded(), options)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun getMany(keys: Array<ByteArray>, options: GetOptions = GetOptions.builder().build()): GetManyResponse =
        wait { options.getMany(client, keys, timeout) }

    /** Reads a range of keys into memory, all as of one revision. The timeout applies to each page. */
    @JvmOverloads
    public fun range(keys: Keys, options: RangeOptions = RangeOptions.builder().build()): List<KeyValue> =
        wait { client.pages(options.request(keys), timeout.kotlin).toList() }

    /** Like [range], but reads page by page as the stream is consumed. Use it for large ranges. */
    @JvmOverloads
    public fun stream(keys: Keys, options: RangeOptions = RangeOptions.builder().build()): Stream<KeyValue> {
        val request = options.request(keys)
        fun read(cursor: String?) = wait { client.page(request.page(cursor, limitPerPage = false), timeout.kotlin) }
        return generateSequence({ read(null) }) { it.cursor?.let(::read) }.flatMap { it.kvs }.asStream()
    }

    /**
     * Reads one page of a range. Pass `null` as the [cursor] of the first page, and then the cursor of the page before, with the
     * same [keys] and [options]. All pages are as of one revision.
     */
    @JvmOverloads
    public fun rangePage(keys: Keys, cursor: String?, options: RangeOptions = RangeOptions.builder().build()): RangePage =
        wait { client.page(options.request(keys).page(cursor, limitPerPage = true), timeout.kotlin) }

    /** Counts keys. */
    @JvmOverloads
    public fun count(keys: Keys, options: GetOptions = GetOptions.builder().build()): Long =
        wait { options.count(client, keys, timeout) }

    /**
     * Reads the puts and deletions of a key, newest first, page by page during the iteration. The timeout applies to each page.
     *
     * If a history rule covers the key, its changes outlast compaction, and have a time and an author. Otherwise the history is
     * what compaction has left. [HistoryIterable.begin] says how far back it is complete. It needs the permission to read the
     * key.
     */
    @JvmOverloads
    public fun history(key: String, options: HistoryOptions = HistoryOptions.builder().build()): HistoryIterable =
        history(Keys.key(key), options)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun history(key: ByteArray, options: HistoryOptions = HistoryOptions.builder().build()): HistoryIterable =
        history(Keys.key(key), options)

    /** Like the history of a key, for all keys of a range, including those that no longer exist. */
    @JvmOverloads
    public fun history(keys: Keys, options: HistoryOptions = HistoryOptions.builder().build()): HistoryIterable =
        HistoryIterable(History(client, options.request(keys), timeout.kotlin))

    /**
     * Reads one page of a [history]. Pass `null` as the [cursor] of the first page, and then the cursor of the page before, with
     * the same [keys] and [options].
     */
    @JvmOverloads
    public fun historyPage(keys: Keys, cursor: String?, options: HistoryOptions = HistoryOptions.builder().build()): HistoryPage =
        wait { options.request(keys).page(client, cursor, timeout.kotlin) }

    /** Deletes a key. It is not an error if the key does not exist. */
    @JvmOverloads
    public fun delete(key: String, options: DeleteOptions = DeleteOptions.builder().build()): DeleteResponse =
        delete(key.encodeToByteArray(), options)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun delete(key: ByteArray, options: DeleteOptions = DeleteOptions.builder().build()): DeleteResponse =
        wait { options.delete(client, key, timeout) }

    /** Deletes a key if [condition], a [WriteCondition.ifRevision], holds. A mismatch is a result. */
    public fun delete(key: String, condition: WriteCondition): SwapResponse = delete(key.encodeToByteArray(), condition)

    /** Like the other overload, with arbitrary bytes. */
    public fun delete(key: ByteArray, condition: WriteCondition): SwapResponse =
        wait { client.delete(key, condition, timeout.kotlin) }

    /** Atomically deletes a range of keys. It rejects an empty prefix, start or end: to delete every key, pass [Keys.all]. */
    @JvmOverloads
    public fun deleteRange(keys: Keys, options: DeleteOptions = DeleteOptions.builder().build()): DeleteResponse =
        wait { options.delete(client, keys, timeout) }

    /**
     * Sets [key] to [value], attached to [lease], if its current value is [expected]. An [expected] of `null` requires that the
     * key does not exist.
     */
    @JvmOverloads
    public fun compareAndSwap(key: String, expected: String?, value: String, lease: Long = 0): SwapResponse =
        wait { client.compareAndSwap(key, expected, value, lease, timeout.kotlin) }

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun compareAndSwap(key: ByteArray, expected: ByteArray?, value: ByteArray, lease: Long = 0): SwapResponse =
        wait { client.compareAndSwap(key, expected, value, lease, timeout.kotlin) }

    /** Like the overload with a lease, but the new value is deleted after [ttl] (100 ms to one year). */
    public fun compareAndSwap(key: String, expected: String?, value: String, ttl: Duration): SwapResponse =
        wait { client.compareAndSwap(key, expected, value, 0, timeout.kotlin, ttl.kotlin) }

    /** Like the other overload, with arbitrary bytes. */
    public fun compareAndSwap(key: ByteArray, expected: ByteArray?, value: ByteArray, ttl: Duration): SwapResponse =
        wait { client.compareAndSwap(key, expected, value, 0, timeout.kotlin, ttl.kotlin) }

    /**
     * Reads [key], passes it to [function] on this thread, and applies the result if the key is unchanged. Otherwise it calls
     * the function again, which must therefore have no side effects. If the function throws, nothing is written.
     *
     * ```java
     * client.update("team", kv -> Change.put(kv.map(it -> it.getValue() + ",ada").orElse("ada")));
     * ```
     *
     * A key keeps its lease, or the rest of its TTL. [ttl] applies only if this update creates the key. The timeout covers all
     * attempts, but does not interrupt the function. After an unknown outcome, this fails and does not call the function again.
     * The updates of one client to one key take turns, so a function that updates its own key waits until that times out.
     */
    @JvmOverloads
    public fun update(key: String, ttl: Duration? = null, function: Function<Optional<KeyValue>, Change>): UpdateResponse =
        update(key.encodeToByteArray(), ttl, function)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun update(key: ByteArray, ttl: Duration? = null, function: Function<Optional<KeyValue>, Change>): UpdateResponse =
        wait { client.update(key, ttl.kotlin, timeout.kotlin) { function.changeOf(it) } }

    /**
     * Atomically adds [delta], which may be negative, to a counter, exactly once. A missing key counts as 0. Nothing changes if
     * it fails with `OUT_OF_BOUNDS`, `NOT_A_NUMBER` or `COUNTER_OVERFLOW`.
     */
    @JvmOverloads
    public fun increment(
        key: String,
        delta: Long,
        options: IncrementOptions = IncrementOptions.builder().build(),
    ): IncrementResponse = increment(key.encodeToByteArray(), delta, options)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun increment(
        key: ByteArray,
        delta: Long,
        options: IncrementOptions = IncrementOptions.builder().build(),
    ): IncrementResponse = wait { options.increment(client, key, delta, timeout) }

    /** Applies a transaction, atomically and at one revision. A transaction without writes is served as a read. */
    public fun txn(txn: Txn): TxnResponse = wait { txn.send(client, timeout) }

    @JvmSynthetic
    internal fun txnUninterruptibly(txn: Txn): TxnResponse = waitUninterruptibly { txn.send(client, timeout) }

    /**
     * Passes every change after this returns to [listener]. The watch survives outages. It ends with `COMPACTED` if the changes
     * that it needs next are no longer in the history; a [cache] recovers from that, too.
     */
    @JvmOverloads
    public fun watch(
        keys: Keys,
        options: WatchOptions = WatchOptions.builder().build(),
        listener: WatchListener,
    ): WatchSubscription = wait { options.watch(client, keys, timeout) }.deliverTo(client, listener)

    /**
     * Reads keys at one revision, and passes them to [listener], followed by every later change as in [watch]. With [previous],
     * events have the previous value. To keep a plain copy of the keys, use [cache].
     */
    @JvmOverloads
    public fun watchFromSnapshot(keys: Keys, previous: Boolean = false, listener: SnapshotListener): WatchSubscription =
        wait { client.watchFromSnapshot(keys, previous, timeout.kotlin) }.deliverTo(client, listener)

    /** Opens a local copy of keys, and returns once it is loaded, unless it is [lazy][CacheOptions.Builder.lazy]. */
    @JvmOverloads
    public fun cache(keys: Keys, options: CacheOptions = CacheOptions.builder().build()): LocalCache =
        wait { options.cache(client, keys, timeout) }

    /**
     * Keeps [key] present until the registration or the client is closed. An existing key is taken over without a deletion.
     *
     * It returns once the key is written, and waits through an outage, by default without a timeout. It fails at once without the
     * permission to read and write the key. After an error or an interrupt, nothing stays registered.
     */
    @JvmOverloads
    public fun register(
        key: String,
        value: String,
        options: RegisterOptions = RegisterOptions.builder().build(),
    ): ServiceRegistration = register(key.encodeToByteArray(), value.encodeToByteArray(), options)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun register(
        key: ByteArray,
        value: ByteArray,
        options: RegisterOptions = RegisterOptions.builder().build(),
    ): ServiceRegistration = wait { options.register(client, key, value, timeout) }

    /** Grants a lease that expires after [ttl] (100 ms to one year) unless it is renewed. By default it gets a new [id]. */
    @JvmOverloads
    public fun grantLease(ttl: Duration, id: Long = 0): Lease =
        wait { client.grantLease(ttl.toKotlinDuration(), id, timeout.kotlin) }

    /** Renews a lease once, which resets its TTL. */
    public fun renewLease(id: Long): Lease = wait { client.renewLease(id, timeout.kotlin) }

    /** Revokes a lease and atomically deletes its keys. */
    public fun revokeLease(id: Long): DeleteResponse = wait { client.revokeLease(id, timeout.kotlin) }

    /** Returns the remaining TTL of a lease and, if [withKeys] is true, the keys attached to it. */
    @JvmOverloads
    public fun leaseTimeToLive(id: Long, withKeys: Boolean = false): LeaseStatus =
        wait { client.leaseTimeToLive(id, withKeys, timeout.kotlin) }

    /** Lists all leases, ordered by ID. */
    public fun leases(): List<LeaseStatus> = wait { client.leases(timeout.kotlin).toList() }

    /** Grants a lease, and keeps it alive until it is closed, or the client or the process ends. */
    public fun keepLease(ttl: Duration): HeldLease = wait { HeldLease(client.keepLease(ttl.toKotlinDuration(), timeout.kotlin)) }

    /**
     * Acquires a lock or a permit of a semaphore, and waits for it, by default without a timeout. Waiters acquire it in arrival
     * order. A loss fails the end of a `try` block, whereas [withLock] also interrupts the work.
     *
     * @throws IllegalStateException if there is no timeout, and this thread has already acquired the lock, or all permits, from
     *   this client. Locks are not reentrant. Use [async] for a lock that another thread will release.
     */
    @JvmOverloads
    public fun lock(name: String, options: LockOptions = LockOptions.builder().build()): HeldLock {
        val holder = client.holder(name)
        check(timeout != null || !holder.holdsAll(options.permits)) { "deadlock: ${holder.nestingProblem}" }
        return wait { options.lock(client, name, timeout) }.also { it.held.assignToThread(holder) }
    }

    /**
     * Runs [work] on this thread under a lock, which it acquires as [lock] does. If the lock is lost meanwhile, the thread is
     * interrupted, and this fails with `LEASE_NOT_FOUND` once the work has ended. A closing client does the same, but work that
     * itself closes the client can still succeed. The client clears its interrupt afterwards, unless it has also stopped an
     * enclosing block.
     *
     * ```java
     * client.withLock("nightly", lock -> writeReport(lock.getToken()));
     * ```
     *
     * @throws Exception what the work has thrown
     */
    @JvmOverloads
    @Throws(Exception::class)
    public fun withLock(name: String, options: LockOptions = LockOptions.builder().build(), work: LockWork) {
        val lock = lock(name, options)
        waitUninterruptibly { lock.held.during { interruptibly { work.run(lock) } } }
    }

    /** Returns a reentrant [java.util.concurrent.locks.Lock], without acquiring it. [withTimeout] does not apply to it. */
    @JvmOverloads
    public fun reentrantLock(name: String, options: LockOptions = LockOptions.builder().build()): DEngineLock =
        DEngineLock(client, name, options)

    /**
     * Acquires one of the [permits] (1 to 1000) of a semaphore, and waits for it as [lock] does. It fails with
     * `FAILED_PRECONDITION` if the current holders use another number of permits.
     */
    @JvmOverloads
    public fun semaphore(name: String, permits: Int, options: LockOptions = LockOptions.builder().build()): HeldLock =
        lock(name, options.ofSemaphore(name, permits))

    /** Acquires a lock if it is free, and otherwise fails with `LOCKED` and a message that names the holder. */
    @JvmOverloads
    public fun lockNow(name: String, options: LockOptions = LockOptions.builder().build()): HeldLock =
        wait { options.lockNow(client, name, timeout) }.also { it.held.assignToThread(client.holder(name)) }

    /** Acquires a lock if it is free. The result is empty if the lock is already held. */
    @JvmOverloads
    public fun tryLock(name: String, options: LockOptions = LockOptions.builder().build()): Optional<HeldLock> =
        tryLock(name, Duration.ZERO, options)

    /** Waits for a lock. The result is empty if the lock was not acquired within [waitTime], also because of an outage. */
    @JvmOverloads
    public fun tryLock(
        name: String,
        waitTime: Duration,
        options: LockOptions = LockOptions.builder().build(),
    ): Optional<HeldLock> {
        val lock = wait { options.tryLock(client, name, waitTime, timeout) }
        return Optional.ofNullable(lock?.also { it.held.assignToThread(client.holder(name)) })
    }

    /** Reads who holds the lock, the semaphore or the election [name], and who waits. Both lists are empty if it is free. */
    public fun lockStatus(name: String): LockStatus = wait { client.lockStatus(name, timeout.kotlin) }

    /** Reads the last runs of the jobs whose names begin with [prefix], ordered by name and as of one revision. */
    @JvmOverloads
    public fun jobs(prefix: String = ""): List<JobStatus> = wait { client.jobs(prefix, timeout.kotlin) }

    /**
     * Claims a job for the time for which it was [scheduled]. One caller wins that time, and no caller wins an earlier one
     * afterwards. All replicas must pass the same time, to the millisecond: take it from the schedule, not from the clock.
     *
     * It fails with `FAILED_PRECONDITION` if the time is more than a minute ahead of the cluster's clock. After an interrupt or
     * an unknown outcome, the time may have been won, and that run is abandoned.
     */
    @JvmOverloads
    public fun once(name: String, scheduled: Instant, options: OnceOptions = OnceOptions.builder().build()): RunClaim =
        wait { options.claim(client, name, scheduled, timeout) }.apply { run.ifPresent { it.held.assignToThread() } }

    /**
     * Runs [work] whenever this process is the leader, and blocks until the work returns. Other clients can see its [value].
     *
     * - It waits for a cluster that is unavailable, also at the start. This client's timeout does not apply.
     * - After a loss, it tells the work to stop, waits for it, and campaigns again.
     * - If the work throws an exception, it logs that, resigns, and campaigns again after a pause that grows from 1 to 30 seconds.
     * - If this thread is interrupted or the client closes, it tells the work to stop, waits for it, and resigns.
     *
     * It fails only with an error that cannot pass, such as `INVALID_ARGUMENT` or `WRONG_CLUSTER`.
     *
     * @return true if the work returned without being told to stop, or false if the client was closed first
     * @throws InterruptedException if this thread was interrupted
     */
    @JvmOverloads
    @Throws(InterruptedException::class)
    public fun lead(
        election: String,
        value: String,
        options: CampaignOptions = CampaignOptions.builder().build(),
        work: LeaderWork,
    ): Boolean = waitInterruptibly {
        candidates.serve(client.election(election), value, options.ttl.kotlin) { WorkThread(it, work).runToEnd() }
    }

    /** Waits until this candidate is elected, by default without a timeout. Other clients can see its [value]. */
    @JvmOverloads
    public fun campaign(
        election: String,
        value: String,
        options: CampaignOptions = CampaignOptions.builder().build(),
    ): HeldLeadership = campaign(election, value.encodeToByteArray(), options)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun campaign(
        election: String,
        value: ByteArray,
        options: CampaignOptions = CampaignOptions.builder().build(),
    ): HeldLeadership = wait { options.campaign(client, election, value, timeout) }.also { it.held.assignToThread() }

    /**
     * Campaigns in the background, and again whenever its leadership has ended, until the subscription is closed. It outlasts the
     * same errors as [lead], and exceptions of the [listener]. This client's timeout does not apply.
     */
    @JvmOverloads
    public fun joinElection(
        election: String,
        value: String,
        options: CampaignOptions = CampaignOptions.builder().build(),
        listener: CandidateListener,
    ): Subscription = candidates.join(client, election, value, options.ttl.kotlin, listener)

    /** Passes the leaders of an election to [listener]. */
    public fun observe(election: String, listener: LeaderListener): Subscription =
        wait { client.election(election).observer(timeout.kotlin) }.deliverTo(client, listener)

    /** The leader of an election, if there is one. */
    public fun leader(election: String): Optional<ElectionLeader> =
        wait { Optional.ofNullable(client.election(election).leader(timeout.kotlin)) }

    /**
     * Asks whether the cluster can serve this client now, for a readiness probe. It needs no permission, and fails only after an
     * interrupt. It waits for up to 800 ms, unless [withTimeout] sets another time.
     */
    public fun readiness(): Readiness = wait { client.readiness(timeout.kotlin) }

    /** The members of the cluster, as one of its nodes knows them. */
    public fun members(): Members = wait { client.members(timeout.kotlin) }

    /** Asks the node at [address], `host:port`, for its status, whether or not it is a member. It does not retry. */
    public fun status(address: String): NodeStatus = wait { client.status(address, timeout.kotlin) }

    /** Statistics of the client. */
    public val stats: Stats get() = client.stats

    /**
     * Like [shutdown] with a timeout of 5 seconds. Before that, the leaders of [lead] and [joinElection] have up to 30 seconds to
     * stop their work, and can still use the client meanwhile. An interrupt does not affect it.
     */
    override fun close() {
        if (isView) return
        waitUninterruptibly {
            candidates.stop(DEPOSE_TIMEOUT)
            val deadline = TimeSource.Monotonic.markNow() + LISTENER_TIMEOUT
            client.shutdown()
            client.queue.subscriptions.endWithin(-deadline.elapsedNow())
        }
    }

    /**
     * Closes the client. It stops the leaders of [lead] and [joinElection], deletes registered keys, interrupts the work of
     * [withLock] and [HeldRun.execute], and completes [Hold.lost]. Leaders, blocks, requests and listeners together have up to
     * [timeout] to finish, and the result is true if all have. A block or a listener that calls this is not waited for.
     *
     * Locks, leaderships and runs are released, at the latest when their block ends. They expire after their TTL instead if a
     * write was interrupted. Whatever another busy thread has acquired without [async] counts as a block.
     *
     * On a view, it does nothing, and returns false.
     */
    public fun shutdown(timeout: Duration): Boolean {
        if (isView) return false
        val begun = TimeSource.Monotonic.markNow()
        val left = { timeout.toKotlinDuration() - begun.elapsedNow() }
        val close: suspend () -> Boolean = {
            // After an interrupt, the next step closes the client at once, and reports the interrupt.
            runCatching { candidates.stop(left()) }
            client.shutdown(left()) and client.queue.subscriptions.endWithin(left())
        }
        // Closing interrupts the caller's own block, which must not end the wait for the others.
        return if (client.ownBlocks().isEmpty()) wait(close) else waitUninterruptibly(close)
    }

    /** Creates clients. */
    public companion object {
        /**
         * Creates a client with default options, without waiting for a connection. Each of the [endpoints] is `host:port` or a
         * comma-separated list.
         */
        @JvmStatic
        public fun create(vararg endpoints: String): DEngineClient = builder().endpoints(*endpoints).build()

        /** Like [create], but fails early: see [DEngineClientBuilder.connect]. */
        @JvmStatic
        public fun connect(vararg endpoints: String): DEngineClient = builder().endpoints(*endpoints).connect()

        /** Returns a builder for a client with other options. */
        @JvmStatic
        public fun builder(): DEngineClientBuilder = DEngineClientBuilder(ClientOptions())
    }
}
