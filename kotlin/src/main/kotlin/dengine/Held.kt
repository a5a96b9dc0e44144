package dengine

import dengine.internal.Library
import dengine.internal.Request
import dengine.internal.generated.OperationField.END_BLOCK
import dengine.internal.generated.OperationField.LOST
import dengine.internal.generated.OperationField.RELEASE
import dengine.internal.generated.VerdictMessage
import dengine.internal.generated.endBlock
import dengine.internal.ownDispatcher
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.CoroutineStart
import kotlinx.coroutines.Deferred
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.async
import kotlinx.coroutines.withContext
import java.lang.ref.Reference
import java.util.concurrent.atomic.AtomicBoolean
import kotlin.time.Duration
import dengine.internal.generated.WorkEndValue as WorkEnd

/**
 * A resource that is held until it is released or lost: a lease that is kept alive, a lock, a leadership or a run. It is
 * renewed, however busy this process is. Releasing it after a loss fails with [ErrorKind.LEASE_NOT_FOUND].
 *
 * It is not [AutoCloseable], because the standard `use` could neither stop its block after a loss nor report one.
 */
public abstract class Held internal constructor(internal val resource: Resource) {
    /** One wait for all who ask, because the library always accepts one for each handle, however full its queue is. */
    internal val ended: Deferred<Unit> by lazy {
        CoroutineScope(ownDispatcher()).async(start = CoroutineStart.UNDISPATCHED) {
            try {
                resource.ask(LOST, null, {})
            } catch (failed: DEngineException) {
                // A closed client rejects the wait, and holds nothing.
                if (isHeld) throw failed
            }
        }
    }

    private val hasBlock = AtomicBoolean()

    internal val threadHolds: ThreadHolds get() = resource.client.queue.threadHolds

    /** Whether the [state] is [HoldState.HELD]. */
    public val isHeld: Boolean get() = query(Library::holds)

    /** Whether the resource is held, released or lost, as far as this process knows. Sends no request. */
    public val state: HoldState get() = query(Library::holdState).first

    /** Why the resource was lost, or `null` if it is held or was released. */
    public val lossReason: LossReason? get() = query(Library::holdState).second

    /** Waits until the resource is no longer held: it was lost or released. */
    public suspend fun awaitLost() {
        if (isHeld) ended.await()
    }

    /** Releases it in the background, and reports no error. A kept lease is not revoked, but expires. */
    internal fun discard() {
        threadHolds.remove(this)
        if (state != HoldState.LOST) {
            resource.close()
        } else if (this !is KeptLease) {
            // Unlike closing the handle, a release keeps the reason for the loss readable.
            endWork()
        }
    }

    /**
     * Releases it, and returns once others can have it. If the coroutine is cancelled, it is released in the
     * background. After an error, another call tries again.
     */
    internal suspend fun giveUp(timeout: Duration?): Unit = endWith(recordsResult = false) { resource.ask(RELEASE, timeout, {}) }

    /** Sends a [request] that releases it. A closed client rejects that: [endWork] then releases, but records no result. */
    internal suspend fun endWith(recordsResult: Boolean, request: suspend () -> Unit) {
        val needsRequest = recordsResult && state != HoldState.RELEASED
        try {
            request()
        } catch (failed: DEngineException) {
            endWork()?.let { throw lossError ?: it }
            if (failed.kind != ErrorKind.CLOSED) throw failed
            if (needsRequest) throw lossError ?: failed
        } finally {
            endWork()
        }
    }

    /**
     * Ends a block, also in a cancelled coroutine. The library releases, records the result of a run, and decides what the block
     * reports. [candidate] is the handle of the candidate whose term this is.
     */
    internal suspend fun end(how: WorkEnd, error: String = "", candidate: Long = 0): VerdictMessage {
        val request: Request = { endBlock(resource.handle, how.number, error.encodeToByteArray(), candidate) }
        return try {
            withContext(NonCancellable) { resource.ask(END_BLOCK, null, ::VerdictMessage) { request() } }
        } catch (_: DEngineException) {
            // The queue of a closed client takes no more operations.
            query { endBlock(request) }
        } finally {
            threadHolds.remove(this)
        }
    }

    private val lossError: DEngineException? get() = query(Library::holdError)

    /** Records that the current thread works under it. */
    internal fun assignToThread(holder: Holder? = null): Unit = threadHolds.add(this, holder)

    /** The end of one block would release this while another block still works under it. */
    internal fun reserveForBlock(): Unit = check(!hasBlock.getAndSet(true)) {
        "this lock, leadership or run already had a block, whose end releases it: acquire it again for each block"
    }

    internal fun beginWork(): DEngineException? = query(Library::beginWork)

    /** Like [end] without work, and in the background. Returns the error after a loss. */
    private fun endWork(): DEngineException? {
        threadHolds.remove(this)
        val request: Request = { endBlock(resource.handle, WorkEnd.NONE.number, ByteArray(0), 0) }
        return query { endBlock(request) }.error?.error()
    }

    /** Asks the library, which forgets the handle once [resource] is garbage-collected. */
    private inline fun <T> query(ask: Library.(Long) -> T): T =
        resource.client.queue.library.ask(resource.handle).also { Reference.reachabilityFence(resource) }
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
