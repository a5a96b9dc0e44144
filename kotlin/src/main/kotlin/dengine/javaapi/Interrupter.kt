package dengine.javaapi

import kotlinx.coroutines.Job
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.ensureActive
import kotlinx.coroutines.job

/** Runs [work] on this thread, and returns or throws as it does. Cancelling the coroutine interrupts it. */
@JvmSynthetic
internal suspend fun interruptibly(work: Runnable) {
    val block = currentCoroutineContext().job.apply { ensureActive() }
    val interrupter = Interrupter(Thread.currentThread())
    // A child without work completes as soon as its parent is cancelled.
    val cancellation = Job(block)
    try {
        interrupter.covering {
            cancellation.invokeOnCompletion { interrupter.stop() }
            work.run()
        }
    } finally {
        cancellation.complete()
    }
}

/** The interrupter of the innermost block that this thread is in. */
private val innermost = ThreadLocal<Interrupter?>()

/**
 * Stops the work of one block by interrupting its [thread], and clears that interrupt when the block ends.
 *
 * Nested blocks share the thread's one flag, and an outage or a close stops them together. So a block leaves the thread
 * interrupted if an outer block was stopped meanwhile, or if the application's own interrupt was pending. `runInterruptible`
 * clears those too, and the outer work would go on without its lock.
 */
internal class Interrupter(private val thread: Thread) {
    private val outer: Interrupter? = innermost.get().takeIf { thread === Thread.currentThread() }

    /** Guards the fields of all nested blocks. */
    private val monitor: Any = outer?.monitor ?: Any()
    private var inner: Interrupter? = null
    private var isStopped = false
    private var hasEnded = false
    private var leavesInterrupt = false

    private val innerBlocks: List<Interrupter> get() = generateSequence(inner) { it.inner }.toList()

    /** Runs the block's [work]. Only [thread] calls this. */
    fun covering(work: Runnable) {
        innermost.set(this)
        synchronized(monitor) { outer?.inner = this }
        try {
            work.run()
        } finally {
            innermost.set(outer)
            end()
        }
    }

    /** Interrupts the work, unless it has ended. */
    fun stop() {
        synchronized(monitor) {
            if (hasEnded) return
            if (thread.isInterrupted && innerBlocks.none { it.isStopped }) leavesInterrupt = true
            innerBlocks.forEach { it.leavesInterrupt = true }
            isStopped = true
            thread.interrupt()
        }
    }

    /** Clears the interrupt for good, because the work has learned of the stop in another way. Only [thread] calls this. */
    fun acknowledge() {
        synchronized(monitor) {
            innerBlocks.forEach { it.leavesInterrupt = false }
            Thread.interrupted()
        }
    }

    private fun end() {
        synchronized(monitor) {
            hasEnded = true
            outer?.inner = null
            if (isStopped) Thread.interrupted()
            if (leavesInterrupt) thread.interrupt()
        }
    }
}
