package dengine

import dengine.internal.Proxyable
import dengine.internal.Request
import dengine.internal.generated.OperationField.REACH
import dengine.internal.generated.OperationField.WATCH_CACHE
import dengine.internal.generated.handle
import dengine.internal.generated.reach
import java.lang.ref.Reference
import kotlin.time.Duration

/**
 * A local copy of a range of keys, kept up to date. Reading it sends no request and never waits, even while no node can be
 * reached.
 *
 * The cache shows a committed state of these keys, which lags behind the cluster only by the time that changes take to arrive.
 * Use [waitFor] where a read has to include a certain revision, such as that of your own write.
 *
 * A read either knows the answer or throws: while an [error] such as a revoked permission stops the updates, until a lazy cache
 * has loaded, after the cache or its client was closed, and for keys outside the cached range.
 */
@Proxyable
public class Cache internal constructor(private val resource: Resource) : AutoCloseable {
    private val copy = resource.client.queue.library.copy(resource)

    @get:JvmSynthetic
    internal val client: Client get() = resource.client

    /** The key with its value, or `null` if it does not exist. */
    public operator fun get(key: String): KeyValue? = copy.get(key)

    /** The key with its value, or `null` if it does not exist. */
    public operator fun get(key: ByteArray): KeyValue? = copy.get(key)

    /** The keys in a range with their values, in byte order and all as of one revision. Default: all that are cached. */
    public fun range(keys: Keys = Keys.all()): List<KeyValue> = copy.range(keys)

    /** Whether the cache has loaded and is still open. Until a lazy cache has loaded, reads throw [ErrorKind.UNAVAILABLE]. */
    public val isLoaded: Boolean get() = copy.isLoaded

    /** The revision that the cache has reached; 0 before it has loaded, and once it was closed. */
    public val revision: Long get() = copy.revision

    /** Whether the cache receives changes at the moment. */
    public val state: CacheState get() = copy.state

    /** Why the [state] is [CacheState.ENDED]. It is `null` in the other states. */
    public val error: DEngineException? get() = copy.error

    /**
     * Returns the current keys, and a watch of the cache's later changes with the previous values. It sends no request, but waits
     * until the cache can be read, at most for [timeout] if that is set.
     *
     * Unlike [Client.watch], it continues after a compaction or an [error], with the difference. It fails only with
     * [ErrorKind.CLOSED]. Changes of a key are merged if the reader falls far behind. The watch keeps the cache from being
     * garbage-collected.
     */
    public suspend fun watch(timeout: Duration? = null): SnapshotWatch {
        val request: Request = { handle(resource.handle) }
        return resource.client.open(WATCH_CACHE, timeout, request) { changes, opened ->
            // From here on, the library keeps the cache for the watch.
            Reference.reachabilityFence(resource)
            SnapshotWatch(opened.revision, opened.kvs, Watch(changes, opened.revision))
        }
    }

    /** Waits until the cache has all changes up to [revision], at most for [timeout] if that is set. */
    public suspend fun waitFor(revision: Long, timeout: Duration? = null) {
        resource.ask(REACH, timeout, {}) { reach(it, revision) }
    }

    /**
     * Waits until a lazy cache has loaded, at most for [timeout] if that is set. It fails with an error that needs an operator,
     * such as a denied permission. The cache then keeps trying.
     */
    public suspend fun waitLoaded(timeout: Duration? = null) {
        waitFor(0, timeout)
    }

    /** Ends the cache. Reads then throw [ErrorKind.CLOSED]. */
    override fun close() {
        resource.close()
        copy.clear()
    }
}

/** Whether a [Cache] is up to date. */
public enum class CacheState {
    /** Changes arrive as they happen. */
    FRESH,

    /** No node can be reached at the moment, or a lazy cache has not loaded. The contents are as of the cache's revision. */
    STALE,

    /**
     * The cache has stopped updating: it or its client was closed, or an error ended it, and reads throw that error. After the
     * cluster was restored from a backup, a new client is needed, unless it has [ClientOptions.followRestore].
     */
    ENDED,
}
