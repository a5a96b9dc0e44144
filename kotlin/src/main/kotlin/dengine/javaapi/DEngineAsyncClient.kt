package dengine.javaapi

import dengine.Change
import dengine.Client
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
import dengine.SwapResponse
import dengine.TxnResponse
import dengine.UpdateResponse
import dengine.WriteCondition
import dengine.internal.Proxyable
import kotlinx.coroutines.flow.toList
import java.time.Duration
import java.time.Instant
import java.util.Optional
import java.util.concurrent.CompletableFuture
import java.util.function.Function
import kotlin.time.toKotlinDuration

/**
 * The methods of a [DEngineClient] with futures, from [DEngineClient.async]. A request occupies no thread while it waits.
 *
 * A future fails with a [DEngineException]. It completes on a pool of at least 64 daemon threads, so give stages that block for
 * long, or that wait for another future, an executor of their own. The blocking methods do not depend on that pool.
 *
 * `cancel` and `orTimeout` on the returned future cancel the request, and close a lock or other resource that arrives too late.
 * They do not say whether a write was applied, whereas [DEngineClient.withTimeout] does. Cancelling a dependent stage, or a
 * timeout of `get`, does not cancel the request.
 */
@Proxyable
public class DEngineAsyncClient internal constructor(private val client: Client, private val timeout: Duration?) {
    /** See [DEngineClient.put]. */
    @JvmOverloads
    public fun put(
        key: String,
        value: String,
        options: PutOptions = PutOptions.builder().build(),
    ): CompletableFuture<PutResponse> = put(key.encodeToByteArray(), value.encodeToByteArray(), options)

    /** See [DEngineClient.put]. */
    @JvmOverloads
    public fun put(
        key: String,
        value: ByteArray,
        options: PutOptions = PutOptions.builder().build(),
    ): CompletableFuture<PutResponse> = put(key.encodeToByteArray(), value, options)

    /** See [DEngineClient.put]. */
    @JvmOverloads
    public fun put(
        key: ByteArray,
        value: ByteArray,
        options: PutOptions = PutOptions.builder().build(),
    ): CompletableFuture<PutResponse> = future { options.put(client, key, value, timeout) }

    /** See [DEngineClient.put]. */
    @JvmOverloads
    public fun put(
        key: String,
        value: String,
        condition: WriteCondition,
        options: PutOptions = PutOptions.builder().build(),
    ): CompletableFuture<SwapResponse> = put(key.encodeToByteArray(), value.encodeToByteArray(), condition, options)

    /** See [DEngineClient.put]. */
    @JvmOverloads
    public fun put(
        key: String,
        value: ByteArray,
        condition: WriteCondition,
        options: PutOptions = PutOptions.builder().build(),
    ): CompletableFuture<SwapResponse> = put(key.encodeToByteArray(), value, condition, options)

    /** See [DEngineClient.put]. */
    @JvmOverloads
    public fun put(
        key: ByteArray,
        value: ByteArray,
        condition: WriteCondition,
        options: PutOptions = PutOptions.builder().build(),
    ): CompletableFuture<SwapResponse> = future { options.put(client, key, value, condition, timeout) }

    /** See [DEngineClient.get]. */
    @JvmOverloads
    public fun get(key: String, options: GetOptions = GetOptions.builder().build()): CompletableFuture<GetResponse> =
        get(key.encodeToByteArray(), options)

    /** See [DEngineClient.get]. */
    @JvmOverloads
    public fun get(key: ByteArray, options: GetOptions = GetOptions.builder().build()): CompletableFuture<GetResponse> =
        future { options.get(client, key, timeout) }

    /** See [DEngineClient.getMany]. */
    @JvmOverloads
    public fun getMany(
        keys: List<String>,
        options: GetOptions = GetOptions.builder().build(),
    ): CompletableFuture<GetManyResponse> = getMany(keys.encoded(), options)

    /** See [DEngineClient.getMany]. */
    @JvmOverloads
    public fun getMany(
        keys: Array<ByteArray>,
        options: GetOptions = GetOptions.builder().build(),
    ): CompletableFuture<GetManyResponse> = future { options.getMany(client, keys, timeout) }

    /** See [DEngineClient.range]. */
    @JvmOverloads
    public fun range(keys: Keys, options: RangeOptions = RangeOptions.builder().build()): CompletableFuture<List<KeyValue>> =
        future { client.pages(options.request(keys), timeout.kotlin).toList() }

    /** See [DEngineClient.rangePage]. */
    @JvmOverloads
    public fun rangePage(
        keys: Keys,
        cursor: String?,
        options: RangeOptions = RangeOptions.builder().build(),
    ): CompletableFuture<RangePage> =
        future { client.page(options.request(keys).page(cursor, limitPerPage = true), timeout.kotlin) }

    /** See [DEngineClient.count]. */
    @JvmOverloads
    public fun count(keys: Keys, options: GetOptions = GetOptions.builder().build()): CompletableFuture<Long> =
        future { options.count(client, keys, timeout) }

    /** Like [DEngineClient.history], but reads all changes into memory. For a long history, use [historyPage]. */
    @JvmOverloads
    public fun history(
        key: String,
        options: HistoryOptions = HistoryOptions.builder().build(),
    ): CompletableFuture<HistoryResponse> = history(Keys.key(key), options)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun history(
        key: ByteArray,
        options: HistoryOptions = HistoryOptions.builder().build(),
    ): CompletableFuture<HistoryResponse> = history(Keys.key(key), options)

    /** Like the history of a key, for all keys of a range. */
    @JvmOverloads
    public fun history(
        keys: Keys,
        options: HistoryOptions = HistoryOptions.builder().build(),
    ): CompletableFuture<HistoryResponse> = future {
        val history = History(client, options.request(keys), timeout.kotlin)
        HistoryResponse(history.toList(), history.begin())
    }

    /** See [DEngineClient.historyPage]. */
    @JvmOverloads
    public fun historyPage(
        keys: Keys,
        cursor: String?,
        options: HistoryOptions = HistoryOptions.builder().build(),
    ): CompletableFuture<HistoryPage> = future { options.request(keys).page(client, cursor, timeout.kotlin) }

    /** See [DEngineClient.delete]. */
    @JvmOverloads
    public fun delete(key: String, options: DeleteOptions = DeleteOptions.builder().build()): CompletableFuture<DeleteResponse> =
        delete(key.encodeToByteArray(), options)

    /** See [DEngineClient.delete]. */
    @JvmOverloads
    public fun delete(
        key: ByteArray,
        options: DeleteOptions = DeleteOptions.builder().build(),
    ): CompletableFuture<DeleteResponse> = future { options.delete(client, key, timeout) }

    /** See [DEngineClient.delete]. */
    public fun delete(key: String, condition: WriteCondition): CompletableFuture<SwapResponse> =
        delete(key.encodeToByteArray(), condition)

    /** See [DEngineClient.delete]. */
    public fun delete(key: ByteArray, condition: WriteCondition): CompletableFuture<SwapResponse> =
        future { client.delete(key, condition, timeout.kotlin) }

    /** See [DEngineClient.deleteRange]. */
    @JvmOverloads
    public fun deleteRange(
        keys: Keys,
        options: DeleteOptions = DeleteOptions.builder().build(),
    ): CompletableFuture<DeleteResponse> = future { options.delete(client, keys, timeout) }

    /** See [DEngineClient.compareAndSwap]. */
    @JvmOverloads
    public fun compareAndSwap(key: String, expected: String?, value: String, lease: Long = 0): CompletableFuture<SwapResponse> =
        future { client.compareAndSwap(key, expected, value, lease, timeout.kotlin) }

    /** See [DEngineClient.compareAndSwap]. */
    @JvmOverloads
    public fun compareAndSwap(
        key: ByteArray,
        expected: ByteArray?,
        value: ByteArray,
        lease: Long = 0,
    ): CompletableFuture<SwapResponse> = future { client.compareAndSwap(key, expected, value, lease, timeout.kotlin) }

    /** See [DEngineClient.compareAndSwap]. */
    public fun compareAndSwap(key: String, expected: String?, value: String, ttl: Duration): CompletableFuture<SwapResponse> =
        future { client.compareAndSwap(key, expected, value, 0, timeout.kotlin, ttl.kotlin) }

    /** See [DEngineClient.compareAndSwap]. */
    public fun compareAndSwap(
        key: ByteArray,
        expected: ByteArray?,
        value: ByteArray,
        ttl: Duration,
    ): CompletableFuture<SwapResponse> = future { client.compareAndSwap(key, expected, value, 0, timeout.kotlin, ttl.kotlin) }

    /** See [DEngineClient.update]. The function runs on the caller's thread, or on the pool that completes futures. */
    @JvmOverloads
    public fun update(
        key: String,
        ttl: Duration? = null,
        function: Function<Optional<KeyValue>, Change>,
    ): CompletableFuture<UpdateResponse> = update(key.encodeToByteArray(), ttl, function)

    /** See [DEngineClient.update]. */
    @JvmOverloads
    public fun update(
        key: ByteArray,
        ttl: Duration? = null,
        function: Function<Optional<KeyValue>, Change>,
    ): CompletableFuture<UpdateResponse> = future { client.update(key, ttl.kotlin, timeout.kotlin) { function.changeOf(it) } }

    /** See [DEngineClient.increment]. */
    @JvmOverloads
    public fun increment(
        key: String,
        delta: Long,
        options: IncrementOptions = IncrementOptions.builder().build(),
    ): CompletableFuture<IncrementResponse> = increment(key.encodeToByteArray(), delta, options)

    /** See [DEngineClient.increment]. */
    @JvmOverloads
    public fun increment(
        key: ByteArray,
        delta: Long,
        options: IncrementOptions = IncrementOptions.builder().build(),
    ): CompletableFuture<IncrementResponse> = future { options.increment(client, key, delta, timeout) }

    /** See [DEngineClient.txn]. */
    public fun txn(txn: Txn): CompletableFuture<TxnResponse> = future { txn.send(client, timeout) }

    /** See [DEngineClient.watch]. */
    @JvmOverloads
    public fun watch(
        keys: Keys,
        options: WatchOptions = WatchOptions.builder().build(),
        listener: WatchListener,
    ): CompletableFuture<WatchSubscription> =
        future(discard = Subscription::close) { options.watch(client, keys, timeout).deliverTo(client, listener) }

    /** See [DEngineClient.watchFromSnapshot]. */
    @JvmOverloads
    public fun watchFromSnapshot(
        keys: Keys,
        previous: Boolean = false,
        listener: SnapshotListener,
    ): CompletableFuture<WatchSubscription> = future(discard = Subscription::close) {
        client.watchFromSnapshot(keys, previous, timeout.kotlin).deliverTo(client, listener)
    }

    /** See [DEngineClient.cache]. */
    @JvmOverloads
    public fun cache(keys: Keys, options: CacheOptions = CacheOptions.builder().build()): CompletableFuture<LocalCache> =
        future(discard = LocalCache::close) { options.cache(client, keys, timeout) }

    /** See [DEngineClient.register]. */
    @JvmOverloads
    public fun register(
        key: String,
        value: String,
        options: RegisterOptions = RegisterOptions.builder().build(),
    ): CompletableFuture<ServiceRegistration> = register(key.encodeToByteArray(), value.encodeToByteArray(), options)

    /** See [DEngineClient.register]. */
    @JvmOverloads
    public fun register(
        key: ByteArray,
        value: ByteArray,
        options: RegisterOptions = RegisterOptions.builder().build(),
    ): CompletableFuture<ServiceRegistration> =
        future(discard = { it.deregisterAsync() }) { options.register(client, key, value, timeout) }

    /** See [DEngineClient.grantLease]. */
    @JvmOverloads
    public fun grantLease(ttl: Duration, id: Long = 0): CompletableFuture<Lease> =
        future { client.grantLease(ttl.toKotlinDuration(), id, timeout.kotlin) }

    /** See [DEngineClient.renewLease]. */
    public fun renewLease(id: Long): CompletableFuture<Lease> = future { client.renewLease(id, timeout.kotlin) }

    /** See [DEngineClient.revokeLease]. */
    public fun revokeLease(id: Long): CompletableFuture<DeleteResponse> = future { client.revokeLease(id, timeout.kotlin) }

    /** See [DEngineClient.leaseTimeToLive]. */
    @JvmOverloads
    public fun leaseTimeToLive(id: Long, withKeys: Boolean = false): CompletableFuture<LeaseStatus> =
        future { client.leaseTimeToLive(id, withKeys, timeout.kotlin) }

    /** See [DEngineClient.leases]. */
    public fun leases(): CompletableFuture<List<LeaseStatus>> = future { client.leases(timeout.kotlin).toList() }

    /** See [DEngineClient.keepLease]. */
    public fun keepLease(ttl: Duration): CompletableFuture<HeldLease> =
        future(discard = Hold::discard) { HeldLease(client.keepLease(ttl.toKotlinDuration(), timeout.kotlin)) }

    /** See [DEngineClient.lock]. The lock belongs to no thread, so nesting is not detected. */
    @JvmOverloads
    public fun lock(name: String, options: LockOptions = LockOptions.builder().build()): CompletableFuture<HeldLock> =
        future(discard = Hold::discard) { options.lock(client, name, timeout) }

    /** See [DEngineClient.semaphore]. */
    @JvmOverloads
    public fun semaphore(
        name: String,
        permits: Int,
        options: LockOptions = LockOptions.builder().build(),
    ): CompletableFuture<HeldLock> =
        future(discard = Hold::discard) { options.ofSemaphore(name, permits).lock(client, name, timeout) }

    /** See [DEngineClient.lockNow]. */
    @JvmOverloads
    public fun lockNow(name: String, options: LockOptions = LockOptions.builder().build()): CompletableFuture<HeldLock> =
        future(discard = Hold::discard) { options.lockNow(client, name, timeout) }

    /** See [DEngineClient.tryLock]. */
    @JvmOverloads
    public fun tryLock(
        name: String,
        options: LockOptions = LockOptions.builder().build(),
    ): CompletableFuture<Optional<HeldLock>> = tryLock(name, Duration.ZERO, options)

    /** See [DEngineClient.tryLock]. */
    @JvmOverloads
    public fun tryLock(
        name: String,
        waitTime: Duration,
        options: LockOptions = LockOptions.builder().build(),
    ): CompletableFuture<Optional<HeldLock>> = future(discard = { it.ifPresent(Hold::discard) }) {
        Optional.ofNullable(options.tryLock(client, name, waitTime, timeout))
    }

    /** See [DEngineClient.lockStatus]. */
    public fun lockStatus(name: String): CompletableFuture<LockStatus> = future { client.lockStatus(name, timeout.kotlin) }

    /** See [DEngineClient.jobs]. */
    @JvmOverloads
    public fun jobs(prefix: String = ""): CompletableFuture<List<JobStatus>> = future { client.jobs(prefix, timeout.kotlin) }

    /** See [DEngineClient.once]. */
    @JvmOverloads
    public fun once(
        name: String,
        scheduled: Instant,
        options: OnceOptions = OnceOptions.builder().build(),
    ): CompletableFuture<RunClaim> =
        future(discard = { it.run.ifPresent(Hold::discard) }) { options.claim(client, name, scheduled, timeout) }

    /** See [DEngineClient.campaign]. */
    @JvmOverloads
    public fun campaign(
        election: String,
        value: String,
        options: CampaignOptions = CampaignOptions.builder().build(),
    ): CompletableFuture<HeldLeadership> = campaign(election, value.encodeToByteArray(), options)

    /** See [DEngineClient.campaign]. */
    @JvmOverloads
    public fun campaign(
        election: String,
        value: ByteArray,
        options: CampaignOptions = CampaignOptions.builder().build(),
    ): CompletableFuture<HeldLeadership> = future(discard = Hold::discard) { options.campaign(client, election, value, timeout) }

    /** See [DEngineClient.observe]. */
    public fun observe(election: String, listener: LeaderListener): CompletableFuture<Subscription> =
        future(discard = Subscription::close) { client.election(election).observer(timeout.kotlin).deliverTo(client, listener) }

    /** See [DEngineClient.leader]. */
    public fun leader(election: String): CompletableFuture<Optional<ElectionLeader>> =
        future { Optional.ofNullable(client.election(election).leader(timeout.kotlin)) }

    /** See [DEngineClient.readiness]. */
    public fun readiness(): CompletableFuture<Readiness> = future { client.readiness(timeout.kotlin) }

    /** See [DEngineClient.members]. */
    public fun members(): CompletableFuture<Members> = future { client.members(timeout.kotlin) }

    /** See [DEngineClient.status]. */
    public fun status(address: String): CompletableFuture<NodeStatus> = future { client.status(address, timeout.kotlin) }
}
