package dengine.javaapi

import dengine.Client
import dengine.DEngineException
import dengine.Holder
import dengine.internal.Proxyable
import dengine.waitInterruptibly
import dengine.waitUninterruptibly
import java.time.Duration
import java.util.concurrent.TimeUnit
import java.util.concurrent.locks.Condition
import java.util.concurrent.locks.Lock

/**
 * A fair distributed [Lock] that is reentrant for each thread, from [DEngineClient.reentrantLock]. All objects with the same
 * client and name are the same lock.
 *
 * Waiting for it continues through an outage. Unlike a local lock, it can be lost: reentering it and the last [unlock] then fail
 * with `LEASE_NOT_FOUND`. Protect writes with the fencing token of [held].
 */
@Proxyable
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
        acquire { waitUninterruptibly { options.lock(client, name, null) } }
    }

    /** Waits for the lock until the thread is interrupted. */
    @Throws(InterruptedException::class)
    override fun lockInterruptibly() {
        if (Thread.interrupted()) throw InterruptedException()
        acquire { waitInterruptibly { options.lock(client, name, null) } }
    }

    /** Acquires the lock if it is free. Throws a [DEngineException] if no node responds within the client's call timeout. */
    override fun tryLock(): Boolean = acquire { waitUninterruptibly { options.tryLock(client, name, Duration.ZERO, null) } }

    /**
     * Waits for the lock for up to [time], also through an outage, and then returns false. However short the time is, the cluster
     * has one second to grant a free lock.
     */
    @Throws(InterruptedException::class)
    override fun tryLock(time: Long, unit: TimeUnit): Boolean {
        if (Thread.interrupted()) throw InterruptedException()
        return acquire { waitInterruptibly { lockWithin(Duration.ofNanos(unit.toNanos(time))) } }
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
        entry.lock.close()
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

    private suspend fun lockWithin(time: Duration): HeldLock? {
        val began = System.nanoTime()
        if (time < FREE_LOCK_TIMEOUT) {
            try {
                options.tryLock(client, name, Duration.ZERO, FREE_LOCK_TIMEOUT)?.let { return it }
            } catch (error: DEngineException) {
                if (!error.kind.isOutage) throw error
            }
        }
        val left = time.minusNanos(System.nanoTime() - began)
        // The library treats less than a millisecond as one more attempt, with the client's call timeout.
        return if (left.toMillis() > 0) options.tryLock(client, name, left, null) else null
    }

    private fun find(): Entry? = synchronized(entries) { entries[client.holder(name)] }

    private fun own(): Entry = find() ?: throw IllegalMonitorStateException("this thread does not hold the lock \"$name\"")

    private fun acquire(fromCluster: () -> HeldLock?): Boolean {
        val entry = find()
        if (entry != null) {
            entry.lock.held.beginWork()?.let { throw it }
            entry.depth++
        } else {
            val lock = fromCluster() ?: return false
            val holder = client.holder(name)
            lock.held.assignToThread(holder)
            // If the lock is already lost, `unlock` reports that.
            lock.held.beginWork()
            synchronized(entries) { entries[holder] = Entry(lock) }
        }
        return true
    }
}

/** The JDK's locks grant a free lock even for a time of zero, which here takes a few round trips. */
private val FREE_LOCK_TIMEOUT: Duration = Duration.ofSeconds(1)

private class Entry(val lock: HeldLock, var depth: Long = 1)

/** The locks that threads hold. Its monitor also makes a holder's writes visible to the next holder in this process. */
private val entries: MutableMap<Holder, Entry> = HashMap()
