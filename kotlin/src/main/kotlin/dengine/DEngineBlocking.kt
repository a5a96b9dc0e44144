package dengine

import dengine.internal.Proxyable
import dengine.internal.defaultLogger
import dengine.internal.ownDispatcher
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.future.future
import java.time.Duration
import java.util.concurrent.CompletableFuture
import java.util.concurrent.atomic.AtomicBoolean
import kotlin.time.toKotlinDuration
import kotlin.time.Duration as KotlinDuration

/**
 * The [Client] with blocking methods. It is thread-safe. New Java code should use [dengine.javaapi.DEngineClient].
 *
 * ```java
 * try (var client = new DEngineBlocking("127.0.0.1:9081")) {
 *     client.put("greeting", "hello");
 *     System.out.println(client.get("greeting").getValue());
 * }
 * ```
 *
 * The documentation of [Client] applies here, too. [within] overrides the default timeout of five seconds, and [reading]
 * overrides the consistency. Interrupting the thread cancels its request, which throws a [DEngineException] of the kind
 * [ErrorKind.CANCELLED] with the outcome; the thread stays interrupted.
 */
@Proxyable
public class DEngineBlocking private constructor(
    private val client: Client,
    private val timeout: KotlinDuration?,
    private val consistency: Consistency?,
) : AutoCloseable {
    /** Creates a client without waiting for a connection; the first request waits. */
    public constructor(options: ClientOptions) : this(Client(options), null, null)

    /** Creates a client for the nodes at [endpoints] (`host:port`). Default: the nodes in `D_ENGINE_ENDPOINTS`. */
    public constructor(vararg endpoints: String) : this(Client(*endpoints), null, null)

    /**
     * Returns this client with a different request [timeout]. Without one, waiting for a lock, a leadership or a cache may take
     * forever.
     */
    public fun within(timeout: Duration): DEngineBlocking =
        DEngineBlocking(client, timeout.toKotlinDuration(), consistency)

    /** Returns this client with a different [consistency] for reads. */
    public fun reading(consistency: Consistency): DEngineBlocking = DEngineBlocking(client, timeout, consistency)

    /** See [Client.namespace]. */
    public fun namespace(prefix: String): DEngineBlocking = DEngineBlocking(client.namespace(prefix), timeout, consistency)

    /** Writes a key, and returns once the write is durable. */
    public fun put(key: String, value: String): PutResponse = wait { client.put(key, value, timeout = timeout) }

    /** Writes a key, and returns once the write is durable. */
    public fun put(key: String, value: ByteArray): PutResponse = wait { client.put(key, value, timeout = timeout) }

    /**
     * Writes a key. It is deleted when [lease] ends or after [ttl], unless it is overwritten first. Pass 0 for no lease and
     * `null` for no TTL. The response has the previous value, unless the user lacks the permission to read the key.
     */
    public fun put(key: ByteArray, value: ByteArray, lease: Long, ttl: Duration?): PutResponse = wait {
        try {
            client.put(key, value, lease, ttl?.toKotlinDuration(), returnPrevious = true, timeout)
        } catch (error: DEngineException) {
            // Released applications rely on the previous value, and only the server knows whether this user may read it.
            if (!error.isPermissionDenied || error.outcome != Outcome.NOT_APPLIED) throw error
            client.put(key, value, lease, ttl?.toKotlinDuration(), returnPrevious = false, timeout)
        }
    }

    /** Reads a key. */
    public fun get(key: String): GetResponse = wait { client.get(key, consistency, timeout = timeout) }

    /** Reads a key as of the past [revision]. 0 means the current revision. */
    public fun get(key: ByteArray, revision: Long): GetResponse =
        wait { client.get(key, consistency, revision = revision, timeout = timeout) }

    /** Reads up to 1024 keys, all as of one revision. */
    public fun getMany(vararg keys: String): GetManyResponse =
        wait { client.getMany(*keys, consistency = consistency, timeout = timeout) }

    /** Reads keys as of one revision, page by page during iteration. */
    public fun range(keys: Keys): Iterable<KeyValue> =
        client.pagesBlocking(RangeRequest(keys, ReadOptions(consistency, 0, 0)), timeout).asIterable()

    /** Counts keys. */
    public fun count(keys: Keys): Long = wait { client.count(keys, consistency, timeout = timeout) }

    /** Deletes a key. */
    public fun delete(key: String): DeleteResponse = wait { client.delete(key, timeout = timeout) }

    /** Atomically deletes a range of keys. */
    public fun deleteRange(keys: Keys): DeleteResponse = wait { client.deleteRange(keys, timeout = timeout) }

    /** Sets [key] to [value] if its current value is [expected]. An [expected] of `null` requires that the key does not exist. */
    public fun compareAndSwap(key: String, expected: String?, value: String): SwapResponse =
        wait { client.compareAndSwap(key, expected, value, timeout = timeout) }

    /** Sets [key] to [value] if its current value is [expected]. An [expected] of `null` requires that the key does not exist. */
    public fun compareAndSwap(key: ByteArray, expected: ByteArray?, value: ByteArray): SwapResponse =
        wait { client.compareAndSwap(key, expected, value, timeout = timeout) }

    /** Atomically adds [delta] to a counter: see [Client.increment]. Pass `null` for no bound and for no TTL. */
    @JvmOverloads
    public fun increment(
        key: String,
        delta: Long = 1,
        min: Long? = null,
        max: Long? = null,
        ttl: Duration? = null,
    ): IncrementResponse =
        wait { client.increment(key, delta, min, max, ttl?.toKotlinDuration(), timeout) }

    /** See [Client.txn]. */
    public fun txn(conditions: List<Condition>, then: List<Operation>, otherwise: List<Operation>): TxnResponse =
        wait { client.txn(conditions, then, otherwise, timeout) }

    /**
     * Opens a watch of all changes from the revision [from] on, with the previous values. With 0, it delivers every change after
     * this returns. With [progress], there are also updates without events from time to time, when only other keys have changed.
     */
    @JvmOverloads
    public fun watch(keys: Keys, from: Long = 0, progress: Boolean = false): BlockingWatch =
        BlockingWatch(wait { client.watch(keys, progress, from, previous = true, timeout = timeout) })

    /** Opens a local copy of keys, and returns once it is loaded. */
    public fun cache(keys: Keys): Cache = wait { client.cache(keys, timeout) }

    /** Waits until a cache has all changes up to [revision], such as that of your own write. */
    public fun waitFor(cache: Cache, revision: Long) {
        wait { cache.waitFor(revision, timeout) }
    }

    /** Grants a lease that expires after [ttl] (100 ms to one year) unless it is renewed. */
    public fun grantLease(ttl: Duration): Lease = wait { client.grantLease(ttl.toKotlinDuration(), timeout = timeout) }

    /** Renews a lease once, which resets its TTL. */
    public fun renewLease(id: Long): Lease = wait { client.renewLease(id, timeout) }

    /** Revokes a lease and atomically deletes its keys. */
    public fun revokeLease(id: Long): DeleteResponse = wait { client.revokeLease(id, timeout) }

    /** Grants a lease and keeps it alive until it is closed or this process ends. */
    public fun keepLease(ttl: Duration): BlockingHold<KeptLease> =
        BlockingHold(wait { client.keepLease(ttl.toKotlinDuration(), timeout) })

    /**
     * Acquires a lock, and waits for it. Closing it releases it. If this process dies, the lock is freed after [ttl] (default: 10
     * seconds). Locks are not reentrant: a thread that waits without a timeout for a lock that it has acquired logs a warning.
     */
    @JvmOverloads
    public fun lock(name: String, ttl: Duration? = null): BlockingHold<Lock> = lock(name, ttl, 1, "")

    /** Like the other overloads, with the [permits] (1 for a lock) and the [label] of [Client.lock]. [ttl] may be `null`. */
    public fun lock(name: String, ttl: Duration?, permits: Int, label: String): BlockingHold<Lock> {
        val holder = client.holder(name)
        // Not an error, because a released application may have handed the lock to another thread.
        if (timeout == null && holder.holdsAll(permits)) {
            defaultLogger.log(System.Logger.Level.WARNING, "possible deadlock", IllegalStateException(holder.nestingProblem))
        }
        return acquired(name, wait { client.lock(name, ttl?.toKotlinDuration(), timeout, permits, label) })
    }

    /** Acquires one of the [permits] of a semaphore, and waits for it: see [Client.semaphore]. Closing it releases it. */
    @JvmOverloads
    public fun semaphore(name: String, permits: Int, ttl: Duration? = null): BlockingHold<Lock> = lock(name, ttl, permits, "")

    /**
     * Acquires a lock if it is free, and otherwise fails with [ErrorKind.LOCKED] and a message that names the holder. Use it for
     * work that only one process should do. If this process dies, the lock is freed after [ttl] (default: 10 seconds).
     */
    @JvmOverloads
    public fun lockNow(name: String, ttl: Duration? = null): BlockingHold<Lock> = lockNow(name, ttl, 1, "")

    /** Like the other overloads, with the [permits] (1 for a lock) and the [label] of [Client.lock]. [ttl] may be `null`. */
    public fun lockNow(name: String, ttl: Duration?, permits: Int, label: String): BlockingHold<Lock> =
        acquired(name, wait { client.lockNow(name, ttl?.toKotlinDuration(), timeout, permits, label) })

    /** Like [lockNow], but returns `null` if another client holds the lock: then `try (var lock = …)` runs without it. */
    public fun tryLock(name: String): BlockingHold<Lock>? =
        wait { client.tryLock(name, timeout = timeout) }?.let { acquired(name, it) }

    private fun acquired(name: String, lock: Lock): BlockingHold<Lock> =
        BlockingHold(lock.apply { assignToThread(client.holder(name)) })

    /**
     * Waits until this candidate is elected. Other clients can see its [value]. Closing the leadership ends it. If this process
     * dies, the next candidate is elected after [ttl] (default: 10 seconds).
     */
    @JvmOverloads
    public fun campaign(election: String, value: String, ttl: Duration? = null): BlockingHold<Leadership> =
        BlockingHold(wait { client.election(election).campaign(value, ttl?.toKotlinDuration(), timeout) })
            .apply { held.assignToThread() }

    /** Publishes a new value of the leader to the observers. */
    public fun proclaim(leadership: BlockingHold<Leadership>, value: String) {
        wait { leadership.held.proclaim(value, timeout) }
    }

    /** The leader of an election, or `null` if there is no leader. */
    public fun leader(election: String): ElectionLeader? = wait { client.election(election).leader(timeout) }

    /** The members of the cluster, as one of its nodes knows them. */
    public fun members(): Members = wait { client.members(timeout) }

    /** Asks the node at [address], `host:port`, for its status, whether or not it is a member. It does not retry. */
    public fun status(address: String): NodeStatus = wait { client.status(address, timeout) }

    /** Statistics of the client. */
    public val stats: Stats get() = client.stats

    /** Closes the client at once: see [Client.close]. */
    override fun close() {
        client.close()
    }

    /** Closes the client, and gives blocks and requests up to [timeout]: see [dengine.javaapi.DEngineClient.shutdown]. */
    public fun shutdown(timeout: Duration): Boolean = wait { client.shutdown(timeout.toKotlinDuration()) }
}

/** A [Watch] for threads: `for (Update update : watch)` runs until another thread closes it. */
public class BlockingWatch internal constructor(private val watch: Watch) : AutoCloseable, Iterable<Update> {
    /** Waits for the next changes, or `null` if there are none within [timeout]. */
    public fun next(timeout: Duration): Update? = try {
        wait { watch.next(timeout.toKotlinDuration()) }
    } catch (error: DEngineException) {
        if (error.kind == ErrorKind.DEADLINE_EXCEEDED) null else throw error
    }

    /** Iterates over the updates, and waits for each. */
    override fun iterator(): Iterator<Update> = iterator {
        while (true) {
            yield(wait { watch.nextIfOpen() } ?: break)
        }
    }

    /** See [Watch.cursor]. */
    public val cursor: Long get() = watch.cursor

    /** Ends the watch. */
    override fun close() {
        watch.close()
    }
}

/** A lock, a leadership or a kept lease, until it is closed. */
public class BlockingHold<out H : Held> internal constructor(
    /** What is held. */
    public val held: H,
) : AutoCloseable {
    /** Whether the resource is still held, as far as this process knows. Sends no request. */
    public val isHeld: Boolean get() = held.isHeld

    private val isClosed = AtomicBoolean()

    /** Shared by all callers of [lost], as it is a call in flight for as long as this is held. */
    private val loss: CompletableFuture<Void?> by lazy {
        CoroutineScope(ownDispatcher()).future<Void?> {
            held.awaitLost()
            null
        }
    }

    /**
     * Completes when this is no longer held: it was lost (see [Held.lossReason]) or closed. Call it once and keep the
     * future, since each one takes memory until then; a loop should check [isHeld] instead.
     */
    public fun lost(): CompletableFuture<Void?> = if (isHeld) loss.copy() else CompletableFuture.completedFuture(null)

    /**
     * Releases the resource, and returns once other clients can acquire it. If no node can be reached, it expires after its TTL.
     * Fails with [ErrorKind.LEASE_NOT_FOUND] if it was lost before, so that another client may have held it. Closing it again
     * does nothing. An interrupt does not affect it.
     */
    override fun close() {
        if (!isClosed.getAndSet(true)) waitUninterruptibly { held.giveUpAfterWork() }
    }
}

/** Like [Client.pages], on the thread that iterates. */
internal fun Client.pagesBlocking(first: RangeRequest, timeout: KotlinDuration?): Sequence<KeyValue> = sequence {
    var request = first
    while (true) {
        val page = wait { range(request, timeout) }
        yieldAll(page.kvs)
        request = request.after(page) ?: break
    }
}
