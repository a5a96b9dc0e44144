package dengine.javaapi

import dengine.Condition
import dengine.FencingToken
import dengine.Held
import dengine.HoldState
import dengine.KeptLease
import dengine.Leadership
import dengine.Lock
import dengine.LossReason
import dengine.error
import dengine.internal.Callbacks
import dengine.internal.generated.WorkEndValue
import dengine.wait
import dengine.waitUninterruptibly
import kotlinx.coroutines.future.asCompletableFuture
import java.time.Duration
import java.util.Optional
import java.util.concurrent.CompletableFuture
import java.util.concurrent.TimeUnit
import java.util.concurrent.TimeoutException
import java.util.concurrent.atomic.AtomicBoolean

/**
 * A lock, a permit, a leadership, a kept lease or a run. It is renewed in the background until it is released or lost. Any thread
 * may use and release it. An interrupt does not affect a release.
 */
public sealed class Hold(@get:JvmSynthetic internal val held: Held) {
    @get:JvmSynthetic
    internal val loss: CompletableFuture<Void?> by lazy { held.ended.asCompletableFuture().thenApply<Void?> { null } }

    /** Whether the [state] is `HELD`. */
    public open val isHeld: Boolean get() = held.isHeld

    /** Whether this is held, released or lost, as far as this process knows. Sends no request. */
    public val state: HoldState get() = held.state

    /** Why this was lost. It is empty if this is held or was released. */
    public val lossReason: Optional<LossReason> get() = Optional.ofNullable(held.lossReason)

    /** Completes once this is lost or released. Each future takes memory until then, so a loop should check [isHeld] instead. */
    public open fun lost(): CompletableFuture<Void?> =
        // A callback that blocks must not hold up the others, or the interrupt of the work.
        if (held.isHeld) loss.thenApplyAsync({ it }, Callbacks.holds::execute) else CompletableFuture.completedFuture(null)

    /**
     * Releases this, and returns once other clients can acquire it. The [timeout] is 5 seconds by default. It fails with
     * `LEASE_NOT_FOUND` if this was lost. After any other error, call it again to retry.
     */
    @JvmOverloads
    public fun release(timeout: Duration? = null): Unit = waitUninterruptibly { held.giveUp(timeout.kotlin) }

    /** Like [release], with a future. Cancelling the future does not stop the release. */
    public fun releaseAsync(): CompletableFuture<Void?> = completion { held.giveUp(null) }

    /** Releases a hold that the application has never seen. */
    @JvmSynthetic
    internal fun discard(): Unit = held.discard()
}

/** A [Hold] that a `try` block can release. A run is none, because `close` cannot know whether its work has succeeded. */
public sealed class CloseableHold(held: Held) : Hold(held), AutoCloseable {
    private val isClosed = AtomicBoolean()

    /**
     * Releases this at the end of a `try` block. It fails with `LEASE_NOT_FOUND` if this was lost, because another client may
     * have held it during the block. An outage alone is no error: this then expires after its TTL. Closing it again does nothing.
     */
    override fun close() {
        if (isClosed.getAndSet(true)) return
        wait { held.end(WorkEndValue.RETURNED) }.error?.let { throw it.error() }
    }
}

/** A lock, or a permit of a semaphore. */
public class HeldLock internal constructor(private val lock: Lock) : CloseableHold(lock) {
    /** The fencing token, which is greater than that of every earlier holder. */
    public val token: FencingToken get() = lock.token

    /** The ID of the lease behind the lock. Keys attached to it are deleted when the lock ends. */
    public val lease: Long get() = lock.lease

    /** The condition that the lock is still held, for a transaction of a client with the same namespace. */
    public fun stillHeld(): Condition = lock.stillHeld
}

/** The leadership in an election. Releasing it resigns. */
public class HeldLeadership internal constructor(private val leadership: Leadership, private val work: WorkThread? = null) :
    CloseableHold(leadership) {
    /** One for all sleeps, because each future takes memory until the leadership ends. */
    private val ended: CompletableFuture<Void?> by lazy { loss.copy().endingWithWork() }

    /** Whether this process leads. In [DEngineClient.lead], it is also false once the work was told to stop. */
    override val isHeld: Boolean get() = super.isHeld && work?.stopped?.isDone != true

    /** Completes once [isHeld] is false. Each future takes memory until then, so a loop should use [sleep] instead. */
    override fun lost(): CompletableFuture<Void?> = super.lost().endingWithWork()

    private fun CompletableFuture<Void?>.endingWithWork(): CompletableFuture<Void?> =
        apply { work?.stopped?.thenRun { complete(null) } }

    /**
     * Sleeps for [duration] between rounds of work, and returns true. It returns false as soon as [isHeld] is false.
     *
     * An interrupt also ends it with false, and the thread stays interrupted. But an interrupt by [DEngineClient.lead] is cleared,
     * so that the work can still send requests while it winds down.
     */
    public fun sleep(duration: Duration): Boolean {
        try {
            if (isHeld) ended.get(TimeUnit.NANOSECONDS.convert(duration), TimeUnit.NANOSECONDS)
        } catch (_: TimeoutException) {
            // The whole time has passed.
        } catch (_: InterruptedException) {
            Thread.currentThread().interrupt()
        }
        if (isHeld) return !Thread.currentThread().isInterrupted
        work?.acknowledgeStop()
        return false
    }

    /** The fencing token, which is greater than that of every earlier leader. */
    public val token: FencingToken get() = leadership.token

    /** The ID of the lease behind the leadership. Keys attached to it are deleted when the leadership ends. */
    public val lease: Long get() = leadership.lease

    /** The condition that this process still leads, for a transaction of a client with the same namespace. */
    public fun stillLeads(): Condition = leadership.stillLeads

    /** Publishes a new value to the observers, by default within the client's call timeout. It fails if the leadership ended. */
    @JvmOverloads
    public fun proclaim(value: String, timeout: Duration? = null): Unit = proclaim(value.encodeToByteArray(), timeout)

    /** Like the other overload, with arbitrary bytes. */
    @JvmOverloads
    public fun proclaim(value: ByteArray, timeout: Duration? = null): Unit = wait { leadership.proclaim(value, timeout.kotlin) }

    /** Like [proclaim], with a future. */
    public fun proclaimAsync(value: String): CompletableFuture<Void?> = proclaimAsync(value.encodeToByteArray())

    /** Like the other overload, with arbitrary bytes. */
    public fun proclaimAsync(value: ByteArray): CompletableFuture<Void?> = completion { leadership.proclaim(value) }
}

/** A lease that is kept alive. Releasing it revokes the lease and deletes its keys. */
public class HeldLease internal constructor(private val lease: KeptLease) : CloseableHold(lease) {
    /** The ID of the lease, for [PutOptions.Builder.lease]. */
    public val id: Long get() = lease.id

    /** How long the lease lasts without a renewal. */
    public val ttl: Duration get() = Duration.ofMillis(lease.ttlMillis)
}
