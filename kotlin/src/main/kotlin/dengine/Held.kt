package dengine

import dengine.internal.Library
import dengine.internal.Queue
import dengine.internal.generated.OperationField.LOST
import dengine.internal.generated.OperationField.RELEASE
import dengine.internal.patiently
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.CoroutineStart
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.launch
import kotlinx.coroutines.withContext
import java.lang.ref.Reference
import java.util.concurrent.ConcurrentHashMap
import kotlin.time.Duration

/**
 * A resource that is held until it is released or lost: a lease that is kept alive, a lock or a leadership. It is renewed,
 * however busy this process is. Releasing it after a loss fails with [ErrorKind.LEASE_NOT_FOUND].
 */
public abstract class Held internal constructor(internal val resource: Resource) : AutoCloseable {
    /** Set if a blocking method has acquired it. */
    @Volatile
    internal var holder: Holder? = null

    init {
        all += this
    }

    /** Whether the [state] is [HoldState.HELD]. */
    public val isHeld: Boolean get() = query(Library::holds)

    /** Whether the resource is held, released or lost, as far as this process knows. Sends no request. */
    public val state: HoldState get() = query(Library::holdState).first

    /** Why the resource was lost, or `null` if it is held or was released. */
    public val lossReason: LossReason? get() = query(Library::holdState).second

    /** Waits until the resource is no longer held: it was lost or released. */
    public suspend fun awaitLost() {
        try {
            patiently { if (isHeld) resource.ask(LOST, null, {}) }
        } catch (failed: DEngineException) {
            // A closed client rejects the wait, and holds nothing.
            if (isHeld) throw failed
        }
    }

    /**
     * Releases the resource in the background. If that fails, it expires after its TTL. A kept lease is not revoked, but expires,
     * too. This reports no error, not even a loss: prefer [Client.withLock] and its like to `use`.
     */
    override fun close() {
        all -= this
        if (state != HoldState.LOST) {
            resource.close()
        } else if (this !is KeptLease) {
            // Unlike closing the handle, a release keeps the reason for the loss readable.
            CoroutineScope(Dispatchers.Default).launch(start = CoroutineStart.UNDISPATCHED) { runCatching { giveUp(null) } }
        }
    }

    /**
     * Releases it, and returns once others can have it. If the coroutine is cancelled, it is released in the
     * background. After an error, another call tries again.
     */
    internal suspend fun giveUp(timeout: Duration?): Unit = endWith { resource.ask(RELEASE, timeout, {}) }

    /** Sends a [request] that releases it. */
    internal suspend fun endWith(request: suspend () -> Unit) {
        val wasReleased = state == HoldState.RELEASED
        try {
            request()
        } catch (failed: DEngineException) {
            query(Library::holdError)?.let { throw it }
            if (!wasReleased || failed.kind != ErrorKind.CLOSED) throw failed
        } finally {
            all -= this
            // The library has refused the call.
            if (isHeld) resource.close()
        }
    }

    /**
     * Releases it after the work that needed it. If no node can be reached, that is not an error, and it expires by
     * itself. This fails only if it was lost during the work, so that others may have held it.
     */
    internal suspend fun giveUpAfterWork() {
        try {
            giveUp(null)
        } catch (_: DEngineException) {
            failWorkIfLost()
        }
    }

    /** The outcome is unknown, since it is that of the work and not of the release. */
    internal fun failWorkIfLost() {
        val loss = query(Library::holdError) ?: return
        val text = "the lock, leadership or lease was lost before the block ended ($lossReason): another client may have held it"
        throw DEngineException(loss.code, Outcome.UNKNOWN, text).apply { initCause(loss) }
    }

    /** Asks the library, which forgets the handle once [resource] is garbage-collected. */
    private inline fun <T> query(ask: Library.(Long) -> T): T =
        resource.client.queue.library.ask(resource.handle).also { Reference.reachabilityFence(resource) }

    internal companion object {
        /** Everything that is held, so that it is not garbage-collected while nobody refers to it. */
        val all: MutableSet<Held> = ConcurrentHashMap.newKeySet()

        /** Drops the references to what a closed client held. */
        fun forget(queue: Queue) {
            all.removeIf { it.resource.client.queue === queue }
        }
    }
}

/** The state of a lock, a permit, a leadership or a kept lease. */
public enum class HoldState {
    /** This process holds it. */
    HELD,

    /** The application has released it, or has begun to. */
    RELEASED,

    /** It ended before the application released it, so another client may hold it. This state is final. */
    LOST,
}

/** Why a lock, a permit, a leadership or a kept lease was lost. */
public enum class LossReason {
    /** It could not be renewed within its TTL, by the clock of this process. */
    EXPIRED,

    /** Its lease was revoked. */
    REVOKED,

    /** The holder's key was deleted. */
    KEY_DELETED,

    /** The client may no longer read the holder's key or renew its lease. */
    PERMISSION_LOST,

    /** Its client was closed. */
    CLIENT_CLOSED,

    /** The cluster was restored from a backup. Without [ClientOptions.followRestore], a new client is needed. */
    CLUSTER_RESTORED,
}

/** A thread as the holder of one lock of one client. It serves to detect a thread that waits for itself. */
internal data class Holder(private val thread: Thread, private val queue: Queue, private val lock: Bytes) {
    fun holdsAll(permits: Int): Boolean = permits > 0 && Held.all.count { it.holder == this && it.isHeld } >= permits

    val nestingProblem: String
        get() = "this thread waits for the lock \"$lock\", which it already holds, and locks are not reentrant: " +
            "pass the lock to the inner code, or set a timeout if another thread will release it"
}

/** Runs [work] as long as this is held, and releases it afterwards. */
internal suspend fun <H : Held, T> H.during(work: suspend (H) -> T): T {
    val done = runCatching {
        coroutineScope {
            val watcher = launch(start = CoroutineStart.UNDISPATCHED) {
                awaitLost()
                failWorkIfLost()
            }
            work(this@during).also { watcher.cancel() }
        }
    }
    val released = runCatching { withContext(NonCancellable) { giveUpAfterWork() } }.exceptionOrNull()
    done.exceptionOrNull()?.let { failed ->
        released?.let(failed::addSuppressed)
        throw failed
    }
    if (released != null) throw released
    return done.getOrThrow()
}
