package dengine

import dengine.internal.Library
import dengine.internal.generated.OperationField.LOST
import dengine.internal.generated.OperationField.RELEASE
import dengine.internal.patiently
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.CoroutineStart
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.isActive
import kotlinx.coroutines.launch
import kotlinx.coroutines.withContext
import java.lang.ref.Reference
import kotlin.coroutines.AbstractCoroutineContextElement
import kotlin.coroutines.CoroutineContext
import kotlin.time.Duration

/**
 * A resource that is held until it is released or lost: a lease that is kept alive, a lock or a leadership. It is renewed,
 * however busy this process is. Releasing it after a loss fails with [ErrorKind.LEASE_NOT_FOUND].
 */
public abstract class Held internal constructor(internal val resource: Resource) : AutoCloseable {
    /** Set once a release or a finish has succeeded. A run that finishes while its client closes still counts as lost. */
    @Volatile
    private var hasEnded = false

    internal val threadHolds: ThreadHolds get() = resource.client.queue.threadHolds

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
            hasEnded = true
        } catch (failed: DEngineException) {
            endWork()?.let { throw lossError ?: it }
            if (failed.kind != ErrorKind.CLOSED) throw failed
            if (needsRequest) throw lossError ?: failed
        } finally {
            endWork()
        }
    }

    /**
     * Releases it after the work that needed it. If no node can be reached, that is not an error, and it expires by
     * itself. This fails only if it was lost during the work, so that others may have held it.
     */
    internal suspend fun giveUpAfterWork() {
        try {
            if (!hasEnded) giveUp(null)
        } catch (_: DEngineException) {
            endWork()?.let { throw it }
        }
    }

    private val lossError: DEngineException? get() = query(Library::holdError)

    internal val cancellationError: DEngineException? get() = query(Library::cancellationError)

    /** Records that the current thread works under it. */
    internal fun assignToThread(holder: Holder? = null): Unit = threadHolds.add(this, holder)

    internal fun beginWork(): DEngineException? = query(Library::beginWork)

    internal fun endWork(): DEngineException? = query(Library::endWork).also { threadHolds.remove(this) }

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

/** The blocks that a coroutine is inside. Closing their client from there must not wait for them. */
private class Blocks(val holds: List<Held>) : AbstractCoroutineContextElement(Blocks) {
    companion object : CoroutineContext.Key<Blocks>
}

internal suspend fun enclosingBlocks(): List<Held> = currentCoroutineContext()[Blocks]?.holds.orEmpty()

/** Cancels the work of a block. */
private class HoldLost(val loss: DEngineException) : Exception(loss)

/** Runs [work] as long as this is held, and releases it afterwards. */
internal suspend fun <H : Held, T> H.during(work: suspend (H) -> T): T {
    var returned: Result<T>? = null
    val done = runCatching {
        beginWork()?.let { throw it }
        withContext(Blocks(enclosingBlocks() + this)) {
            val watcher = launch(start = CoroutineStart.UNDISPATCHED) {
                awaitLost()
                cancellationError?.let { throw HoldLost(it) }
            }
            returned = Result.success(work(this@during))
            watcher.cancel()
        }
    }
    val lost = withContext(NonCancellable) { runCatching { giveUpAfterWork() } }.exceptionOrNull()
    val failed = done.exceptionOrNull()
    val result = returned
    throw when {
        // A closing client tells the work to stop. If the work still returns, it has succeeded unless the hold was really lost.
        result != null && (failed == null || failed is HoldLost) -> lost ?: return result.getOrThrow()
        failed is HoldLost -> (lost ?: failed.loss).apply { failed.suppressed.forEach(::addSuppressed) }
        // The work has noticed the loss first. Its exception would end the caller silently.
        failed is CancellationException && currentCoroutineContext().isActive && lost != null -> lost
        else -> checkNotNull(failed).apply { lost?.let(::addSuppressed) }
    }
}
