package dengine

import dengine.internal.Proxyable
import dengine.internal.Queue
import dengine.internal.Reader
import dengine.internal.Request
import dengine.internal.generated.OperationField.CACHE
import dengine.internal.generated.OperationField.COMPARE_AND_SWAP
import dengine.internal.generated.OperationField.DELETE
import dengine.internal.generated.OperationField.DELETE_RANGE
import dengine.internal.generated.OperationField.GET
import dengine.internal.generated.OperationField.GET_VALUES
import dengine.internal.generated.OperationField.INCREMENT
import dengine.internal.generated.OperationField.JOBS
import dengine.internal.generated.OperationField.KEEP_LEASE
import dengine.internal.generated.OperationField.LAZY_CACHE
import dengine.internal.generated.OperationField.LEASE_GRANT
import dengine.internal.generated.OperationField.LEASE_PAGE
import dengine.internal.generated.OperationField.LEASE_RENEW
import dengine.internal.generated.OperationField.LEASE_REVOKE
import dengine.internal.generated.OperationField.LEASE_TIME_TO_LIVE
import dengine.internal.generated.OperationField.LOCK
import dengine.internal.generated.OperationField.LOCK_STATUS
import dengine.internal.generated.OperationField.MEMBERS
import dengine.internal.generated.OperationField.ONCE
import dengine.internal.generated.OperationField.PUT
import dengine.internal.generated.OperationField.RANGE
import dengine.internal.generated.OperationField.RANGE_PAGE
import dengine.internal.generated.OperationField.READINESS
import dengine.internal.generated.OperationField.REGISTER
import dengine.internal.generated.OperationField.STATUS
import dengine.internal.generated.OperationField.TXN
import dengine.internal.generated.OperationField.WATCH
import dengine.internal.generated.OperationField.WATCH_FROM_SNAPSHOT
import dengine.internal.generated.OperationField.WRITE_IF
import dengine.internal.generated.PageMessage
import dengine.internal.generated.RangeResponseMessage
import dengine.internal.generated.compareAndSwapRequest
import dengine.internal.generated.getManyRequest
import dengine.internal.generated.getRequest
import dengine.internal.generated.leaseGrantRequest
import dengine.internal.generated.leaseListRequest
import dengine.internal.generated.leasePage
import dengine.internal.generated.leaseRenewRequest
import dengine.internal.generated.leaseRevokeRequest
import dengine.internal.generated.leaseTimeToLiveRequest
import dengine.internal.generated.listJobs
import dengine.internal.generated.openWatch
import dengine.internal.generated.register
import dengine.internal.generated.writeIf
import dengine.internal.nativeVersion
import dengine.internal.ownDispatcher
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.Deferred
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.async
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.emitAll
import kotlinx.coroutines.flow.flow
import kotlinx.coroutines.joinAll
import kotlinx.coroutines.runBlocking
import kotlinx.coroutines.withContext
import java.time.Instant
import java.util.Arrays
import kotlin.coroutines.CoroutineContext
import kotlin.coroutines.EmptyCoroutineContext
import kotlin.time.Duration

/**
 * A client for a d-engine cluster. It is safe to share between coroutines and threads. All requests share its connections and
 * cluster metadata, so an application needs only one client.
 *
 * ```
 * Client("127.0.0.1:9081").use { client ->
 *     client.put("greeting", "hello")
 *     println(client.get("greeting").value?.text)
 * }
 * ```
 *
 * Keys and values are strings, which are stored as UTF-8, or any bytes. For all requests:
 *
 * - Without a `timeout` a request ends after five seconds ([ClientOptions.callTimeout]).
 * - A missing key, deleting a missing key and a failed comparison are results. Everything else is a [DEngineException], which
 *   says whether a write was applied.
 * - Cancelling the coroutine cancels the request on the server, too, if that is still possible. This takes up to 100 ms; then
 *   [outcome] of the [kotlinx.coroutines.CancellationException] says whether a write was applied. Releasing a lock or a lease
 *   takes its usual time.
 * - Reads take a `consistency`, a `minRevision` that the responding node must have applied, and a past `revision` to read.
 * - If the application uses OpenTelemetry, each request carries the current span to the servers.
 */
@Proxyable
public class Client private constructor(
    internal val queue: Queue,
    /** The prefix of a view, or null in the client that was created. */
    private val namespace: ByteArray?,
) : AutoCloseable {
    /** Creates a client without waiting for a connection; the first request waits. To fail early, use [connect]. */
    public constructor(options: ClientOptions) : this(Queue(options), namespace = null)

    /** Creates a client for the nodes at [endpoints], each `host:port` or a comma-separated list. Default: `D_ENGINE_ENDPOINTS`. */
    public constructor(vararg endpoints: String, configure: ClientOptions.() -> Unit = {}) :
        this(ClientOptions().apply { this.endpoints = Arrays.asList(*endpoints) }.apply(configure))

    /** Writes a key, and returns once the write is durable. */
    public suspend fun put(
        key: String,
        value: String,
        lease: Long = 0,
        ttl: Duration? = null,
        returnPrevious: Boolean = false,
        timeout: Duration? = null,
    ): PutResponse = put(key.encodeToByteArray(), value.encodeToByteArray(), lease, ttl, returnPrevious, timeout)

    /** Writes a key, and returns once the write is durable. */
    public suspend fun put(
        key: String,
        value: ByteArray,
        lease: Long = 0,
        ttl: Duration? = null,
        returnPrevious: Boolean = false,
        timeout: Duration? = null,
    ): PutResponse = put(key.encodeToByteArray(), value, lease, ttl, returnPrevious, timeout)

    /**
     * Writes a key, and returns once the write is durable. The key is deleted when [lease] ends, or after [ttl] (100 ms to one
     * year), unless it is overwritten first.
     */
    public suspend fun put(
        key: ByteArray,
        value: ByteArray,
        lease: Long = 0,
        ttl: Duration? = null,
        returnPrevious: Boolean = false,
        timeout: Duration? = null,
    ): PutResponse = ask(PUT, timeout, putting(key, value, lease, ttl, returnPrevious), Reader::put)

    /** Writes a key if [condition] holds. A mismatch is a result. */
    public suspend fun put(
        key: String,
        value: String,
        condition: WriteCondition,
        lease: Long = 0,
        ttl: Duration? = null,
        timeout: Duration? = null,
    ): SwapResponse = put(key.encodeToByteArray(), value.encodeToByteArray(), condition, lease, ttl, timeout)

    /** Writes a key if [condition] holds. A mismatch is a result. */
    public suspend fun put(
        key: String,
        value: ByteArray,
        condition: WriteCondition,
        lease: Long = 0,
        ttl: Duration? = null,
        timeout: Duration? = null,
    ): SwapResponse = put(key.encodeToByteArray(), value, condition, lease, ttl, timeout)

    /**
     * Writes a key if [condition] holds, with a [lease] or a [ttl] as in a plain put. A mismatch is a result. After a success,
     * the revision of the response is the key's new [KeyValue.modRevision]. It needs the permission to read and write the key.
     */
    public suspend fun put(
        key: ByteArray,
        value: ByteArray,
        condition: WriteCondition,
        lease: Long = 0,
        ttl: Duration? = null,
        timeout: Duration? = null,
    ): SwapResponse = ask(WRITE_IF, timeout, condition.request(key, value, lease, ttl), Reader::swap)

    /** Reads a key. */
    public suspend fun get(
        key: String,
        consistency: Consistency? = null,
        minRevision: Long = 0,
        revision: Long = 0,
        timeout: Duration? = null,
    ): GetResponse = get(key.encodeToByteArray(), consistency, minRevision, revision, timeout)

    /** Reads a key. */
    public suspend fun get(
        key: ByteArray,
        consistency: Consistency? = null,
        minRevision: Long = 0,
        revision: Long = 0,
        timeout: Duration? = null,
    ): GetResponse {
        val read = ReadOptions(consistency, minRevision, revision)
        return ask(GET, timeout, { getRequest(key, read::write) }, Reader::get)
    }

    /** Reads up to 1024 keys, all as of one revision. */
    public suspend fun getMany(
        vararg keys: String,
        consistency: Consistency? = null,
        minRevision: Long = 0,
        revision: Long = 0,
        timeout: Duration? = null,
    ): GetManyResponse {
        val bytes = Array(keys.size) { keys[it].encodeToByteArray() }
        return getMany(keys = bytes, consistency, minRevision, revision, timeout)
    }

    /** Reads up to 1024 keys, all as of one revision. */
    public suspend fun getMany(
        vararg keys: ByteArray,
        consistency: Consistency? = null,
        minRevision: Long = 0,
        revision: Long = 0,
        timeout: Duration? = null,
    ): GetManyResponse {
        val read = ReadOptions(consistency, minRevision, revision)
        return ask(GET_VALUES, timeout, { getManyRequest(keys.asList(), read::write) }, Reader::values)
    }

    /**
     * Reads all keys of a range as of one revision, page by page as the flow is collected. A [limit] of 0 means no limit. If that
     * revision is compacted meanwhile, it fails with [ErrorKind.COMPACTED]. With [throughCompaction], it continues at the current
     * revision instead.
     */
    public fun range(
        keys: Keys,
        limit: Long = 0,
        descending: Boolean = false,
        keysOnly: Boolean = false,
        consistency: Consistency? = null,
        minRevision: Long = 0,
        revision: Long = 0,
        timeout: Duration? = null,
        throughCompaction: Boolean = false,
    ): Flow<KeyValue> = flow {
        val read = ReadOptions(consistency, minRevision, revision)
        emitAll(pages(RangeRequest(keys, read, limit, descending, keysOnly, throughCompaction = throughCompaction), timeout))
    }

    /**
     * Reads one page of a range, with at most [limit] keys, or as many as fit if that is 0. For the next page, pass the same
     * arguments and the [cursor][RangePage.cursor] of this one. All pages are as of one revision, as in [range].
     */
    public suspend fun rangePage(
        keys: Keys,
        cursor: String? = null,
        limit: Long = 0,
        descending: Boolean = false,
        keysOnly: Boolean = false,
        consistency: Consistency? = null,
        minRevision: Long = 0,
        revision: Long = 0,
        timeout: Duration? = null,
        throughCompaction: Boolean = false,
    ): RangePage {
        val read = ReadOptions(consistency, minRevision, revision)
        val request = RangeRequest(keys, read, limit, descending, keysOnly, throughCompaction = throughCompaction)
        return page(request.page(cursor, limitPerPage = true), timeout)
    }

    internal fun pages(request: RangeRequest, timeout: Duration?): Flow<KeyValue> = flow {
        var cursor: String? = null
        do {
            val page = page(request.page(cursor, limitPerPage = false), timeout)
            page.kvs.forEach { emit(it) }
            cursor = page.cursor
        } while (cursor != null)
    }

    internal suspend fun page(request: Request, timeout: Duration?): RangePage = ask(RANGE_PAGE, timeout, request, Reader::page)

    /** Counts keys. */
    public suspend fun count(
        keys: Keys,
        consistency: Consistency? = null,
        minRevision: Long = 0,
        revision: Long = 0,
        timeout: Duration? = null,
    ): Long {
        val read = ReadOptions(consistency, minRevision, revision)
        return ask(RANGE, timeout, RangeRequest(keys, read, countOnly = true)::write, ::RangeResponseMessage).count ?: 0
    }

    /** Reads the puts and deletions of one key, newest first. See the overload with [Keys]. */
    public fun history(
        key: String,
        afterRevision: Long = 0,
        limit: Long = 0,
        consistency: Consistency? = null,
        minRevision: Long = 0,
        revision: Long = 0,
        timeout: Duration? = null,
    ): History = history(Keys.key(key), afterRevision, limit, consistency, minRevision, revision, timeout)

    /** Like the other overload, with arbitrary bytes as the key. */
    public fun history(
        key: ByteArray,
        afterRevision: Long = 0,
        limit: Long = 0,
        consistency: Consistency? = null,
        minRevision: Long = 0,
        revision: Long = 0,
        timeout: Duration? = null,
    ): History = history(Keys.key(key), afterRevision, limit, consistency, minRevision, revision, timeout)

    /**
     * Reads the puts and deletions of [keys], newest first, page by page as the flow is collected. It includes keys that no
     * longer exist. If a history rule covers a key, its changes outlast compaction, and have a time and an author. Otherwise the
     * history is what compaction has left. [History.begin] says how far back it is complete.
     *
     * It returns the changes after [afterRevision] and up to [revision], which may have been compacted. A [limit] of 0 means no
     * limit, and the [timeout] applies to each page. It needs the permission to read all of the keys.
     */
    public fun history(
        keys: Keys,
        afterRevision: Long = 0,
        limit: Long = 0,
        consistency: Consistency? = null,
        minRevision: Long = 0,
        revision: Long = 0,
        timeout: Duration? = null,
    ): History =
        History(this, HistoryRequest(keys, ReadOptions(consistency, minRevision, revision), afterRevision, limit), timeout)

    /**
     * Reads one page of a [history], with at most [limit] changes, or as many as fit if that is 0. For the next page, pass the
     * same arguments and the [cursor][HistoryPage.cursor] of this one.
     */
    public suspend fun historyPage(
        keys: Keys,
        cursor: String? = null,
        afterRevision: Long = 0,
        limit: Long = 0,
        consistency: Consistency? = null,
        minRevision: Long = 0,
        revision: Long = 0,
        timeout: Duration? = null,
    ): HistoryPage =
        HistoryRequest(keys, ReadOptions(consistency, minRevision, revision), afterRevision, limit).page(this, cursor, timeout)

    /** Deletes a key. */
    public suspend fun delete(key: String, returnPrevious: Boolean = false, timeout: Duration? = null): DeleteResponse =
        delete(key.encodeToByteArray(), returnPrevious, timeout)

    /** Deletes a key. */
    public suspend fun delete(key: ByteArray, returnPrevious: Boolean = false, timeout: Duration? = null): DeleteResponse =
        ask(DELETE, timeout, deleting(key, returnPrevious), Reader::delete)

    /** Deletes a key if [condition], a [WriteCondition.ifRevision], holds. A mismatch is a result. */
    public suspend fun delete(key: String, condition: WriteCondition, timeout: Duration? = null): SwapResponse =
        delete(key.encodeToByteArray(), condition, timeout)

    /** Like the other overload, with arbitrary bytes as the key. */
    public suspend fun delete(key: ByteArray, condition: WriteCondition, timeout: Duration? = null): SwapResponse =
        ask(WRITE_IF, timeout, condition.request(key, value = null), Reader::swap)

    /** Atomically deletes a range of keys. It rejects an empty prefix, start or end: to delete every key, pass [Keys.all]. */
    public suspend fun deleteRange(keys: Keys, returnPrevious: Boolean = false, timeout: Duration? = null): DeleteResponse =
        ask(DELETE_RANGE, timeout, deleting(keys, returnPrevious), Reader::delete)

    /**
     * Sets [key] to [value] if its current value is [expected]. An [expected] of `null` requires that the key does not exist. The
     * new value has a [lease] or a [ttl] as in [put].
     */
    public suspend fun compareAndSwap(
        key: String,
        expected: String?,
        value: String,
        lease: Long = 0,
        timeout: Duration? = null,
        ttl: Duration? = null,
    ): SwapResponse =
        compareAndSwap(key.encodeToByteArray(), expected?.encodeToByteArray(), value.encodeToByteArray(), lease, timeout, ttl)

    /** Like the other overload, with arbitrary bytes. */
    public suspend fun compareAndSwap(
        key: ByteArray,
        expected: ByteArray?,
        value: ByteArray,
        lease: Long = 0,
        timeout: Duration? = null,
        ttl: Duration? = null,
    ): SwapResponse = if (ttl == null) {
        ask(COMPARE_AND_SWAP, timeout, { compareAndSwapRequest(key, expected, value, lease) }, Reader::swap)
    } else {
        ask(WRITE_IF, timeout, { writeIf(key, null, expected == null, expected, value, lease, ttl.asTtlMillis) }, Reader::swap)
    }

    /**
     * Reads [key], passes it to [function] (`null` if it does not exist), and applies the result if the key is unchanged.
     * Otherwise it calls the function again, which must therefore have no side effects. If that throws, nothing is written.
     *
     * ```
     * client.update("team") { kv -> Change.put(if (kv == null) "ada" else "${kv.value},ada") }
     * ```
     *
     * A key keeps its lease, or the rest of its TTL. [ttl] applies only if this update creates the key. The [timeout] covers all
     * attempts, but does not interrupt the function. After an unknown outcome, this fails and does not call the function again.
     * The updates of one client to one key take turns, so a function that updates its own key waits until that times out.
     */
    public suspend fun update(
        key: String,
        ttl: Duration? = null,
        timeout: Duration? = null,
        function: suspend (KeyValue?) -> Change,
    ): UpdateResponse = update(key.encodeToByteArray(), ttl, timeout, function)

    /** Like the other overload, with arbitrary bytes as the key. */
    public suspend fun update(
        key: ByteArray,
        ttl: Duration? = null,
        timeout: Duration? = null,
        function: suspend (KeyValue?) -> Change,
    ): UpdateResponse = runUpdate(key, ttl, timeout, function)

    /**
     * Atomically adds [delta], which may be negative, to the counter at [key]. The increment is applied exactly once, even if the
     * client retries it. A missing key counts as 0, and the value is stored as decimal text. [min] and [max] are inclusive bounds
     * on the new value. [ttl] applies only if this increment creates the key.
     *
     * Nothing changes if it fails with [ErrorKind.OUT_OF_BOUNDS], [ErrorKind.NOT_A_NUMBER] or [ErrorKind.COUNTER_OVERFLOW].
     */
    public suspend fun increment(
        key: String,
        delta: Long = 1,
        min: Long? = null,
        max: Long? = null,
        ttl: Duration? = null,
        timeout: Duration? = null,
    ): IncrementResponse = increment(key.encodeToByteArray(), delta, min, max, ttl, timeout)

    /** Like the other overload, with arbitrary bytes as the key. */
    public suspend fun increment(
        key: ByteArray,
        delta: Long = 1,
        min: Long? = null,
        max: Long? = null,
        ttl: Duration? = null,
        timeout: Duration? = null,
    ): IncrementResponse = ask(INCREMENT, timeout, incrementing(key, delta, min, max, ttl), Reader::increment)

    /**
     * Applies the operations of [then] if all [conditions] hold, otherwise those of [otherwise], atomically and at one
     * revision. A transaction without writes is served as a read.
     *
     * ```
     * client.txn(
     *     conditions = listOf(Condition.missing("leader")),
     *     then = listOf(Operation.put("leader", "me")),
     *     otherwise = listOf(Operation.get("leader")),
     * )
     * ```
     */
    public suspend fun txn(
        conditions: List<Condition> = emptyList(),
        then: List<Operation> = emptyList(),
        otherwise: List<Operation> = emptyList(),
        timeout: Duration? = null,
    ): TxnResponse = ask(TXN, timeout, transaction(conditions, then, otherwise), Reader::txn)

    /**
     * Opens a watch. It delivers every change after this returns or, if [from] is set, from that revision on, past or
     * future. After a read, pass the revision of its header plus one. With [progress], the watch also periodically delivers
     * updates without events when only other keys have changed.
     *
     * ```
     * client.watch(Keys.prefix("services/")).use { watch ->
     *     watch.updates.collect { update -> update.events.forEach(::println) }
     * }
     * ```
     */
    public suspend fun watch(
        keys: Keys,
        from: Long = 0,
        previous: Boolean = false,
        puts: Boolean = true,
        deletes: Boolean = true,
        keysOnly: Boolean = false,
        timeout: Duration? = null,
        progress: Boolean = false,
    ): Watch {
        val request: Request = { openWatch(keys::write, from, previous, !puts, !deletes, keysOnly, progress) }
        return open(WATCH, timeout, request) { resource, opened -> Watch(resource, opened.revision) }
    }

    /**
     * Reads keys, all at one revision, and watches them from the next one on. To keep a plain copy of them, use
     * [cache].
     */
    public suspend fun watchFromSnapshot(keys: Keys, previous: Boolean = false, timeout: Duration? = null): SnapshotWatch {
        val request: Request = {
            openWatch(keys::write, 0, previous, noPuts = false, noDeletes = false, keysOnly = false, progress = false)
        }
        return open(WATCH_FROM_SNAPSHOT, timeout, request) { resource, opened ->
            SnapshotWatch(opened.revision, opened.kvs, Watch(resource, opened.revision))
        }
    }

    /**
     * Opens a local copy of keys, and returns once it is loaded. With [lazy], it returns at once, and the cache loads in the
     * background, so an application can start while the cluster is down: see [Cache.isLoaded].
     */
    public suspend fun cache(keys: Keys, lazy: Boolean = false, timeout: Duration? = null): Cache =
        open(if (lazy) LAZY_CACHE else CACHE, timeout, keys::write) { resource, _ -> Cache(resource) }

    /**
     * Keeps [key] present until the registration or the client is closed. If this process dies, the key is deleted after [ttl]
     * (default: 10 seconds). An existing key is taken over without a deletion.
     *
     * It returns once the key is written, and waits through an outage, at most for [timeout] if that is set. It fails at once
     * without the permission to read and write the key. After an error or a cancellation, nothing stays registered.
     */
    public suspend fun register(key: String, value: String, ttl: Duration? = null, timeout: Duration? = null): Registration =
        register(key.encodeToByteArray(), value.encodeToByteArray(), ttl, timeout)

    /** Like the other overload, with arbitrary bytes. */
    public suspend fun register(
        key: ByteArray,
        value: ByteArray,
        ttl: Duration? = null,
        timeout: Duration? = null,
    ): Registration = open(REGISTER, timeout, { register(key, value, ttl.asTtlMillis) }) { resource, _ -> Registration(resource) }

    /** Grants a lease that expires after [ttl] (100 ms to one year) unless it is renewed. By default it gets a new [id]. */
    public suspend fun grantLease(ttl: Duration, id: Long = 0, timeout: Duration? = null): Lease =
        ask(LEASE_GRANT, timeout, leaseRequest(ttl, id), Reader::lease)

    /** Renews a lease once, which resets its TTL. */
    public suspend fun renewLease(id: Long, timeout: Duration? = null): Lease =
        ask(LEASE_RENEW, timeout, { leaseRenewRequest(id) }, Reader::lease)

    /** Revokes a lease and atomically deletes its keys. The response has the number of deleted keys. */
    public suspend fun revokeLease(id: Long, timeout: Duration? = null): DeleteResponse =
        ask(LEASE_REVOKE, timeout, { leaseRevokeRequest(id) }, Reader::delete)

    /** Returns the remaining TTL of a lease and, with [keys], the keys attached to it. */
    public suspend fun leaseTimeToLive(id: Long, keys: Boolean = false, timeout: Duration? = null): LeaseStatus =
        ask(LEASE_TIME_TO_LIVE, timeout, { leaseTimeToLiveRequest(id, keys, null) }, Reader::leaseStatus)

    /** Lists all leases, ordered by ID. */
    public fun leases(timeout: Duration? = null): Flow<LeaseStatus> = flow {
        var cursor = ""
        do {
            val request: Request = { leasePage({ leaseListRequest(0, 0, null) }, cursor.encodeToByteArray()) }
            val page = ask(LEASE_PAGE, timeout, request, ::PageMessage)
            page.leases.forEach { emit(it.leaseSummary()) }
            cursor = page.cursor
        } while (cursor.isNotEmpty())
    }

    /** Grants a lease and keeps it alive until it is revoked or closed, or the client or the process ends. */
    public suspend fun keepLease(ttl: Duration, timeout: Duration? = null): KeptLease =
        open(KEEP_LEASE, timeout, leaseRequest(ttl, 0)) { resource, opened ->
            KeptLease(resource, opened.lease, opened.ttlMillis)
        }

    /**
     * Grants a lease, keeps it alive while [work] runs, and revokes it afterwards. If the lease is lost meanwhile, the
     * work is cancelled, and this fails with [ErrorKind.LEASE_NOT_FOUND].
     */
    public suspend fun <T> withLease(ttl: Duration, work: suspend (KeptLease) -> T): T = keepLease(ttl).during(work)

    /**
     * Acquires a lock, and waits for it, at most for [timeout] if that is set. Waiters acquire it in arrival order. If this
     * process dies, the lock is freed after [ttl] (default: 10 seconds). Locks are not reentrant.
     *
     * More than one of [permits] makes the lock a [semaphore]. Other clients can see [label] (up to 256 bytes) beside the
     * holder's host and process ID.
     */
    public suspend fun lock(
        name: String,
        ttl: Duration? = null,
        timeout: Duration? = null,
        permits: Int = 1,
        label: String = "",
    ): Lock = held(opened(LOCK, timeout, claiming(name.encodeToByteArray(), ttl = ttl, permits = permits, label = label)))

    /**
     * Acquires one of the [permits] (1 to 1000) of a semaphore, and waits for it as [lock] does. It fails with
     * [ErrorKind.FAILED_PRECONDITION] if the current holders use another number of permits. [withLock] and [lockNow] take
     * `permits`, too.
     */
    public suspend fun semaphore(
        name: String,
        permits: Int,
        ttl: Duration? = null,
        timeout: Duration? = null,
        label: String = "",
    ): Lock = lock(name, ttl, timeout, permits, label)

    /**
     * Acquires a lock if it is free, and otherwise fails with [ErrorKind.LOCKED] and a message that names the holder. Use it for
     * work that only one process should do. It has the options of [lock].
     *
     * ```
     * client.lockNow("nightly").use { lock -> writeReport(lock.token) }
     * ```
     */
    public suspend fun lockNow(
        name: String,
        ttl: Duration? = null,
        timeout: Duration? = null,
        permits: Int = 1,
        label: String = "",
    ): Lock {
        val request = claiming(name.encodeToByteArray(), ttl = ttl, now = true, permits = permits, label = label)
        return held(opened(LOCK, timeout, request))
    }

    /** Reads who holds the lock, the semaphore or the election [name], and who waits. Both lists are empty if it is free. */
    public suspend fun lockStatus(name: String, timeout: Duration? = null): LockStatus =
        ask(LOCK_STATUS, timeout, claiming(name.encodeToByteArray()), Reader::lockStatus)

    /**
     * Claims a job for the time for which it was [scheduled]. One caller wins that time, and no caller wins an earlier one
     * afterwards. All replicas must pass the same time, to the millisecond: take it from the schedule, not from the clock.
     *
     * [ttl] and [label] are those of [lock]. With [overlap], the run starts even while one for an earlier time is in progress.
     * With [takeover], this waits while the winner of this time is running, and takes over if it ends without a result.
     *
     * - [nextTime] announces the job's next scheduled time, which counts as [missed][JobStatus.missed] if no caller claims it.
     * - [manual] is for a run that a user has started outside the schedule. It waits for its turn instead of being skipped.
     * - [retention] (100 ms to one year) is the TTL of the keys of a job that does not recur. Its time can then be won again.
     *
     * It fails with [ErrorKind.FAILED_PRECONDITION] if the time is more than a minute ahead of the cluster's clock. After a
     * cancellation or an unknown outcome, the time may have been won, and that run is abandoned.
     */
    public suspend fun once(
        name: String,
        scheduled: Instant,
        ttl: Duration? = null,
        timeout: Duration? = null,
        label: String = "",
        overlap: Boolean = false,
        takeover: Boolean = false,
        nextTime: Instant? = null,
        manual: Boolean = false,
        retention: Duration? = null,
    ): OnceResult {
        val request = claimingRun(name, scheduled, ttl, label, overlap, takeover, nextTime, manual, retention)
        return opened(ONCE, timeout, request).onceResult(this)
    }

    /** Reads the last runs of the jobs whose names begin with [prefix], ordered by name and as of one revision. */
    public suspend fun jobs(prefix: String = "", timeout: Duration? = null): List<JobStatus> =
        ask(JOBS, timeout, { listJobs(prefix.encodeToByteArray()) }, Reader::jobs)

    /**
     * Runs [work] under a lock, with the options of [lock]. If the lock is lost meanwhile, the work is cancelled, and this fails
     * with [ErrorKind.LEASE_NOT_FOUND].
     *
     * ```
     * client.withLock("nightly") { lock -> writeReport(lock.token) }
     * ```
     */
    public suspend fun <T> withLock(
        name: String,
        ttl: Duration? = null,
        timeout: Duration? = null,
        permits: Int = 1,
        label: String = "",
        work: suspend (Lock) -> T,
    ): T = lock(name, ttl, timeout, permits, label).during(work)

    /** The election with this name. Sends no request. */
    public fun election(name: String): Election = Election(this, name.encodeToByteArray())

    /**
     * Asks whether the cluster can serve this client now, for a readiness probe. It needs no permission, and throws no
     * [DEngineException]. [timeout] is 800 ms unless set, which is less than the second that a Kubernetes probe has.
     */
    public suspend fun readiness(timeout: Duration? = null): Readiness = try {
        ask(READINESS, timeout, {}, Reader::readiness)
    } catch (rejected: DEngineException) {
        Readiness(isReady = false, if (rejected.kind == ErrorKind.CLOSED) "the client was closed" else rejected.message.orEmpty())
    }

    /** The members of the cluster, as one of its nodes knows them. */
    public suspend fun members(timeout: Duration? = null): Members = ask(MEMBERS, timeout, {}, Reader::members)

    /** Asks the node at [address], `host:port`, for its status, whether or not it is a member. It does not retry. */
    public suspend fun status(address: String, timeout: Duration? = null): NodeStatus =
        ask(STATUS, timeout, { append(address.encodeToByteArray()) }, Reader::status)

    /** Statistics of the client. */
    public val stats: Stats get() = queue.library.stats()

    /**
     * A client that is confined to the keys under [prefix]. The prefix is added to every key and range of a request, and stripped
     * from every key of a response. It also applies to the names of locks and elections. Leases are not namespaced. The returned
     * client is a cheap view that shares everything else with this client. Closing a view does nothing.
     */
    public fun namespace(prefix: String): Client = Client(queue, withPrefix(prefix))

    private fun withPrefix(name: String): ByteArray = (namespace ?: ByteArray(0)) + name.encodeToByteArray()

    /** Like [shutdown] with its default timeout, but it blocks the thread. An interrupt does not affect it. */
    override fun close() {
        if (namespace != null) return
        val closing = beginClosing(timeout = null, ownBlocks())
        var isInterrupted = false
        while (true) {
            try {
                // Inside `runBlocking`, this runs the thread's other coroutines, whose blocks could not end otherwise.
                runBlocking { closing.await() }
                break
            } catch (_: InterruptedException) {
                isInterrupted = true
            }
        }
        if (isInterrupted) Thread.currentThread().interrupt()
    }

    /**
     * Closes the client. It deletes registered keys, and cancels the blocks of [withLock] and its like. Blocks and requests then
     * have up to [timeout] (default: 5 seconds) to finish, and the result is true if all have. Other requests fail and report
     * their outcome. A block that calls this is not waited for.
     *
     * Locks and leaderships count as lost with [LossReason.CLIENT_CLOSED]. Their blocks fail even if they return, except one
     * that calls this. They are released, at the latest when their block ends. They expire after their TTL instead if a write was
     * interrupted. The keys of a kept lease expire, too.
     *
     * On a [namespace], it does nothing, and returns false.
     */
    public suspend fun shutdown(timeout: Duration? = null): Boolean {
        if (namespace != null) return false
        val blocks = ownBlocks(currentCoroutineContext())
        val closing = beginClosing(timeout, blocks)
        try {
            // Closing cancels the caller's own block, which must not end the wait for the others.
            return if (blocks.isEmpty()) closing.await() else withContext(NonCancellable) { closing.await() }
        } catch (cancelled: CancellationException) {
            withContext(NonCancellable) { listOf(beginClosing(Duration.ZERO, blocks), closing).joinAll() }
            throw cancelled
        }
    }

    /** The blocks of this client that the caller is inside. */
    internal fun ownBlocks(caller: CoroutineContext = EmptyCoroutineContext): List<Held> =
        enclosingBlocks(caller).filter { it.resource.client.queue === queue }

    private fun beginClosing(timeout: Duration?, ownBlocks: List<Held>): Deferred<Boolean> {
        val inside = (ownBlocks + queue.threadHolds.beginBlocks()).map { it.resource.handle }
        return CoroutineScope(ownDispatcher()).async { queue.library.close(timeout, inside) }
    }

    internal suspend fun <T> ask(
        operation: Int,
        timeout: Duration?,
        request: Request,
        read: Reader.() -> T,
        late: (T) -> Unit = {},
    ): T = queue.call(operation, namespace, timeout, request, read, late)

    /** The current thread as a holder of the lock [name]. */
    internal fun holder(name: String): Holder = Holder(Thread.currentThread(), queue, Bytes(withPrefix(name)))

    /** Opens a resource. */
    internal suspend fun <T> open(
        operation: Int,
        timeout: Duration?,
        request: Request,
        make: (Resource, Opened) -> T,
    ): T = opened(operation, timeout, request).let { make(Resource(this, it.handle), it) }

    /** Opens a resource, and ends it if the coroutine was cancelled meanwhile. */
    private suspend fun opened(operation: Int, timeout: Duration?, request: Request): Opened =
        ask(operation, timeout, request, Reader::opened) { if (it.handle != 0L) queue.library.forget(it.handle) }

    private fun held(opened: Opened) =
        Lock(Resource(this, opened.handle), opened.token, opened.lease, opened.stillHeld)

    /** Creates connected clients, and describes the library. */
    public companion object {
        /**
         * Creates a client, and waits for the cluster. It fails if no node responds within [ClientOptions.callTimeout], or if the
         * cluster rejects the client's credentials.
         */
        public suspend fun connect(options: ClientOptions): Client = Client(options).connected()

        /** Like the other overload, with the arguments of the constructor. */
        public suspend fun connect(vararg endpoints: String, configure: ClientOptions.() -> Unit = {}): Client =
            Client(*endpoints, configure = configure).connected()

        /** The version of the library, such as "0.1.0". */
        @JvmStatic
        public val version: String get() = nativeVersion()
    }
}

private suspend fun Client.connected(): Client = try {
    apply { members() }
} catch (failed: Exception) {
    withContext(NonCancellable) { shutdown(Duration.ZERO) }
    throw failed
}

private fun leaseRequest(ttl: Duration, id: Long): Request = { leaseGrantRequest(ttl.inWholeMilliseconds, id) }
