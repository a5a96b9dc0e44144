package dengine.javaapi

import dengine.Client
import dengine.DEngineException
import dengine.Holder
import java.time.Duration
import java.util.concurrent.CompletableFuture
import java.util.concurrent.CompletionException
import java.util.concurrent.ExecutionException
import java.util.concurrent.TimeUnit
import java.util.concurrent.locks.Condition
import java.util.concurrent.locks.Lock

/**
 * A fair distributed [Lock] that is reentrant for each thread, from [DEngineClient.reentrantLock]. All objects with the same
 * client and name are the same lock.
 *
 * Acquiring it throws a [DEngineException] if no node responds. Unlike a local lock, it can be lost: reentering it and the last
 * [unlock] then fail with `LEASE_NOT_FOUND`. Protect writes with the fencing token of [held].
 */
public class DEngineLock internal constructor(
    private val client: Client,
    private val name: String,
    private val options: LockOptions,
) : Lock {
    init {
        require(options.permits == 1) { "the reentrant lock \"$name\" cannot have several permits: use DEngineClient.lock" }
    }

    /** Waits for the lock without a timeout. An interrupt does not end the wait, and the thread stays interrupted. */
    override fun lock() {
        acquire { request { options.lock(client, name, null) }.uninterruptibly() }
    }

    /** Waits for the lock until the thread is interrupted. */
    @Throws(InterruptedException::class)
    override fun lockInterruptibly() {
        if (Thread.interrupted()) throw InterruptedException()
        acquire { request { options.lock(client, name, null) }.interruptibly() }
    }

    /** Acquires the lock if it is free, within the client's call timeout. */
    override fun tryLock(): Boolean = acquire { request { options.tryLock(client, name, Duration.ZERO, null) }.uninterruptibly() }

    /** Acquires a free lock even if the request takes longer than [time], and otherwise waits for the rest of that time. */
    @Throws(InterruptedException::class)
    override fun tryLock(time: Long, unit: TimeUnit): Boolean {
        if (Thread.interrupted()) throw InterruptedException()
        val began = System.nanoTime()
        return acquire {
            request {
                val free = options.tryLock(client, name, Duration.ZERO, null)
                val left = Duration.ofNanos(unit.toNanos(time)).minusNanos(System.nanoTime() - began)
                if (free == null && left > Duration.ZERO) options.tryLock(client, name, left, null) else free
            }.interruptibly()
        }
    }

    /**
     * Undoes one acquisition, and releases the lock after the last one. In an outage, the lock expires after its TTL instead.
     *
     * @throws IllegalMonitorStateException if this thread has not acquired the lock.
     */
    override fun unlock() {
        val entry = own()
        if (--entry.depth > 0) return
        synchronized(entries) { entries.remove(client.holder(name)) }
        completion { entry.lock.held.giveUpAfterWork() }.uninterruptibly()
    }

    /** Throws [UnsupportedOperationException]. */
    override fun newCondition(): Condition =
        throw UnsupportedOperationException("a distributed lock has no conditions: watch a key instead")

    /**
     * Returns this thread's hold, for its fencing token and its state. Release it only through [unlock].
     *
     * @throws IllegalMonitorStateException if this thread has not acquired the lock.
     */
    public fun held(): HeldLock = own().lock

    private fun find(): Entry? = synchronized(entries) { entries[client.holder(name)] }

    private fun own(): Entry = find() ?: throw IllegalMonitorStateException("this thread does not hold the lock \"$name\"")

    private fun acquire(fromCluster: () -> HeldLock?): Boolean {
        val entry = find()
        if (entry != null) {
            entry.lock.held.failWorkIfLost()
            entry.depth++
        } else {
            val lock = fromCluster() ?: return false
            val holder = client.holder(name)
            lock.held.holder = holder
            synchronized(entries) { entries[holder] = Entry(lock) }
        }
        return true
    }
}

private class Entry(val lock: HeldLock, var depth: Long = 1)

/** The locks that threads hold. Its monitor also makes a holder's writes visible to the next holder in this process. */
private val entries: MutableMap<Holder, Entry> = HashMap()

private fun request(work: suspend () -> HeldLock?): CompletableFuture<HeldLock?> = future({ it?.discard() }, work)

private fun <T> CompletableFuture<T>.uninterruptibly(): T = try {
    join()
} catch (failed: CompletionException) {
    throw failed.cause ?: failed
}

private fun CompletableFuture<HeldLock?>.interruptibly(): HeldLock? = try {
    get()
} catch (failed: ExecutionException) {
    throw failed.cause ?: failed
} catch (interrupted: InterruptedException) {
    if (!cancel(false)) thenAccept { it?.discard() }
    throw interrupted
}
