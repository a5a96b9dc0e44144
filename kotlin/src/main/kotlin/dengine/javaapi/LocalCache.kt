package dengine.javaapi

import dengine.Cache
import dengine.CacheState
import dengine.DEngineException
import dengine.Event
import dengine.KeyValue
import dengine.Keys
import dengine.internal.patiently
import dengine.wait
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.ensureActive
import java.time.Duration
import java.util.Optional
import java.util.concurrent.CompletableFuture

/**
 * A local copy of a range of keys, kept up to date. Reading it sends no request and never waits, even during an outage.
 *
 * An error such as a revoked permission stops the updates until its cause is gone. Meanwhile, [get] and
 * [range] throw that [error] instead of returning stale values.
 */
public class LocalCache internal constructor(private val cache: Cache) : AutoCloseable {
    /** The key with its value, if it exists. */
    public fun get(key: String): Optional<KeyValue> = Optional.ofNullable(cache[key])

    /** The key with its value, if it exists. */
    public fun get(key: ByteArray): Optional<KeyValue> = Optional.ofNullable(cache[key])

    /** The keys in a range with their values, in byte order and all as of one revision. Default: all keys. */
    @JvmOverloads
    public fun range(keys: Keys = Keys.all()): List<KeyValue> = cache.range(keys)

    /** The revision that the cache has reached; 0 once it was closed. */
    public val revision: Long get() = cache.revision

    /** Whether the cache receives changes at the moment. */
    public val state: CacheState get() = cache.state

    /** The error that has ended the cache. It is empty during an outage, and if the cache or its client was closed. */
    public val error: Optional<DEngineException> get() = Optional.ofNullable(cache.error)

    /** Waits until the cache includes [revision], such as that of your own write. Fails with `DEADLINE_EXCEEDED` otherwise. */
    public fun waitFor(revision: Long, timeout: Duration): Unit = wait { cache.waitFor(revision, timeout.kotlin) }

    /** Completes once the cache includes [revision], or fails with the [error]. */
    public fun waitForAsync(revision: Long): CompletableFuture<Void?> = completion { cache.waitFor(revision) }

    /** Passes the current keys to [listener], and then every change after this returns. It sends no request. */
    public fun addListener(listener: CacheListener): Subscription {
        val snapshot = wait { cache.watch() }
        val changes = snapshot.watch
        // The subscription does not keep the first values in memory once it has delivered them.
        val events = snapshot.kvs.mapTo(ArrayDeque<Event>()) { Event.Put(it, previous = null) }
        suspend fun deliver() {
            while (true) {
                currentCoroutineContext().ensureActive()
                listener.onChange(events.removeFirstOrNull() ?: return)
            }
        }
        return subscribe(listener, changes) {
            deliver()
            listener.onInitialized()
            while (true) {
                events += patiently { changes.next() }.events
                deliver()
            }
        }
    }

    /** Ends the cache and the subscriptions of its listeners. The cache is empty from then on. */
    override fun close(): Unit = cache.close()
}
