package dengine

import dengine.internal.Queue
import java.util.concurrent.ConcurrentHashMap

/**
 * Which thread works under which lock, leadership or run of a client. The blocking clients need this, because a library cannot
 * see where a `try` block begins.
 */
internal class ThreadHolds {
    private class Owner(val thread: Thread, val holder: Holder?)

    private val owners = ConcurrentHashMap<Held, Owner>()

    /** Assigns [held] to the current thread. */
    fun add(held: Held, holder: Holder?) {
        owners[held] = Owner(Thread.currentThread(), holder)
    }

    fun remove(held: Held) {
        owners -= held
    }

    /** Whether the work under [held] cannot end before the caller returns: it is the caller, or it waits for shutdown hooks. */
    fun waitsForCaller(held: Held): Boolean =
        owners[held]?.thread?.let { it === Thread.currentThread() || it.isIn(listOf(EXITING)) } == true

    fun count(holder: Holder): Int = owners.count { (held, owner) -> owner.holder == holder && held.isHeld }

    /** Before the client closes: what other busy threads hold becomes a block. Returns what the current thread holds. */
    fun beginBlocks(): List<Held> {
        val (current, byThread) = Thread.currentThread() to owners.entries.groupBy({ it.value.thread }, { it.key })
        byThread.filterKeys { it !== current && it.mayBeInBlock() }.values.flatten().forEach { it.beginWork() }
        return byThread[current].orEmpty()
    }
}

/** False for a thread that has ended, waits for shutdown hooks in `System.exit`, or waits for the next task of its pool. */
private fun Thread.mayBeInBlock(): Boolean = isAlive && !isIn(OUTSIDE_BLOCKS)

private fun Thread.isIn(methods: List<String>): Boolean =
    stackTrace.any { frame -> methods.any("${frame.className}.${frame.methodName}"::endsWith) }

private const val EXITING = "java.lang.Shutdown.exit"

/** Without packages where others, such as Tomcat, have copied the class. */
private val OUTSIDE_BLOCKS = listOf(EXITING, ".ThreadPoolExecutor.getTask", ".ForkJoinPool.awaitWork")

/** A thread as the holder of one lock of one client. It serves to detect a thread that waits for itself. */
internal data class Holder(private val thread: Thread, private val queue: Queue, private val lock: Bytes) {
    fun holdsAll(permits: Int): Boolean = permits > 0 && queue.threadHolds.count(this) >= permits

    val nestingProblem: String
        get() = "this thread waits for the lock \"$lock\", which it already holds, and locks are not reentrant: " +
            "pass the lock to the inner code, or set a timeout if another thread will release it"
}
