package dengine.javaapi

import dengine.Cache
import dengine.CacheState
import dengine.DEngineException
import dengine.ErrorKind
import dengine.Event
import dengine.KeyValue
import dengine.Keys
import dengine.SnapshotWatch
import dengine.internal.Proxyable
import dengine.internal.patiently
import dengine.wait
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.ensureActive
import java.time.Duration
import java.util.Optional
import java.util.concurrent.CompletableFuture
import kotlin.time.Duration.Companion.seconds

/**
 * A local copy of a range of keys, kept up to date. Reading it sends no request and never waits, even during an outage.
 *
 * A read either knows the answer or throws: while an [error] such as a revoked permission stops the updates, until a lazy cache
 * has loaded, after the cache or its client was closed, and for keys outside the cached range.
 */
@Proxyable
public class LocalCache internal constructor(private val cache: Cache) : AutoCloseable {
    /** The key with its value, if it exists. */
    public fun get(key: String): Optional<KeyValue> = Optional.ofNullable(cache[key])

    /** The key with its value, if it exists. */
    public fun get(key: ByteArray): Optional<KeyValue> = Optional.ofNullable(cache[key])

    /** The keys in a range with their values, in byte order and all as of one revision. Default: all that are cached. */
    @JvmOverloads
    public fun range(keys: Keys = Keys.all()): List<KeyValue> = cache.range(keys)

    /** Whether the cache has loaded and is still open. Until a lazy cache has loaded, reads throw `UNAVAILABLE`. */
    public val isLoaded: Boolean get() = cache.isLoaded

    /** The revision that the cache has reached; 0 before it has loaded, and once it was closed. */
    public val revision: Long get() = cache.revision

    /** Whether the cache receives changes at the moment. */
    public val state: CacheState get() = cache.state

    /** Why the [state] is `ENDED`. It is empty in the other states. */
    public val error: Optional<DEngineException> get() = Optional.ofNullable(cache.error)

    /** Waits until the cache includes [revision], such as that of your own write. Fails with `DEADLINE_EXCEEDED` otherwise. */
    public fun waitFor(revision: Long, timeout: Duration): Unit = wait { cache.waitFor(revision, timeout.kotlin) }

    /** Completes once the cache includes [revision], or fails with the [error]. */
    public fun waitForAsync(revision: Long): CompletableFuture<Void?> = completion { cache.waitFor(revision) }

    /**
     * Waits until a lazy cache has loaded, by default without a [timeout]. It fails with an error that needs an operator, such as
     * a denied permission. The cache then keeps trying.
     */
    @JvmOverloads
    public fun waitLoaded(timeout: Duration? = null): Unit = wait { cache.waitLoaded(timeout.kotlin) }

    /** Like [waitLoaded], with a future. */
    public fun waitLoadedAsync(): CompletableFuture<Void?> = completion { cache.waitLoaded() }

    /**
     * Passes the current keys to [listener], and then every change after this returns. It sends no request. If the cache cannot be
     * read, the listener gets the keys later. After an [error], it gets the difference once the cache has recovered.
     */
    public fun addListener(listener: CacheListener): Subscription {
        val subscriptions = cache.client.queue.subscriptions
        val events = watchIfReadable()?.let { CacheEvents(it, subscriptions) }
        return subscriptions.start(listener, events) {
            (events ?: CacheEvents(patiently { cache.watch() }, subscriptions)).use { it.deliverTo(listener) }
        }
    }

    private fun watchIfReadable(): SnapshotWatch? = try {
        // The timeout passes only if the cache fails right after this check.
        if (isLoaded && cache.error == null) wait { cache.watch(1.seconds) } else null
    } catch (failed: DEngineException) {
        if (failed.kind == ErrorKind.DEADLINE_EXCEEDED) null else throw failed
    }

    /** Ends the cache and the subscriptions of its listeners. Reads then throw `CLOSED`. */
    override fun close(): Unit = cache.close()
}

/** The keys of a cache, and then its changes. It does not keep the first values in memory once it has delivered them. */
private class CacheEvents(snapshot: SnapshotWatch, private val subscriptions: Subscriptions) : AutoCloseable {
    private val changes = snapshot.watch
    private val events = snapshot.kvs.mapTo(ArrayDeque<Event>()) { Event.Put(it, previous = null) }

    suspend fun deliverTo(listener: CacheListener) {
        deliverPending(listener)
        subscriptions.call("the initial keys") { listener.onInitialized() }
        while (true) {
            events += changes.next().events
            deliverPending(listener)
        }
    }

    private suspend fun deliverPending(listener: CacheListener) {
        while (true) {
            currentCoroutineContext().ensureActive()
            val event = events.removeFirstOrNull() ?: return
            subscriptions.call("the key \"${event.key}\"") { listener.onChange(event) }
        }
    }

    override fun close() = changes.close()
}
