package dengine

import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.CoroutineDispatcher
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.CoroutineStart
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.launch
import kotlinx.coroutines.withContext
import java.util.concurrent.ConcurrentLinkedQueue
import java.util.concurrent.locks.LockSupport
import kotlin.coroutines.CoroutineContext

// Every blocking method runs its coroutine on the caller's thread. It needs no thread of a pool, so it also works while all
// threads of that pool are blocked.

/**
 * Runs [work] on this thread until it has ended. An interrupt cancels the work, but the work still begins, and this still waits
 * for its end: a lock that arrives too late must be released, and an update kept for the next reader. The thread stays
 * interrupted.
 *
 * `runBlocking` before version 1.10.2 abandons the work instead. It also runs other coroutines of the thread meanwhile, which
 * could wait for the same lock on top of this call.
 */
internal fun <T> wait(work: suspend () -> T): T {
    val caller = CallerThread()
    var result: Result<T>? = null
    var interrupt: InterruptedException? = null
    val job = CoroutineScope(caller).launch(start = CoroutineStart.UNDISPATCHED) { result = runCatching { work() } }
    while (result == null) {
        try {
            caller.nextStep().run()
        } catch (interrupted: InterruptedException) {
            interrupt = interrupted
            job.cancel()
        }
    }
    if (interrupt != null) Thread.currentThread().interrupt()
    return checkNotNull(result).getOrElse { failure ->
        if (failure !is CancellationException || interrupt == null) throw failure
        val outcome = failure.outcome ?: Outcome.UNKNOWN
        throw DEngineException(ErrorKind.CANCELLED, outcome, "the thread was interrupted").apply { initCause(interrupt) }
    }
}

/** Like [wait], but an interrupt does not cancel the work. Releases use it, as applications stop their work by an interrupt. */
internal fun <T> waitUninterruptibly(work: suspend () -> T): T = wait { withContext(NonCancellable) { work() } }

/** Like [wait], but reports an interrupt as the JDK does: it throws [InterruptedException], and clears the thread's flag. */
internal fun <T> waitInterruptibly(work: suspend () -> T): T = try {
    wait(work)
} catch (failed: DEngineException) {
    throw (failed.cause as? InterruptedException)?.also { Thread.interrupted() } ?: failed
}

/** It takes no lock, so that the thread that delivers all answers never waits for a caller. */
private class CallerThread : CoroutineDispatcher() {
    private val thread = Thread.currentThread()

    /** At most one for each coroutine of the work. */
    private val steps = ConcurrentLinkedQueue<Runnable>()

    override fun dispatch(context: CoroutineContext, block: Runnable) {
        steps.add(block)
        LockSupport.unpark(thread)
    }

    fun nextStep(): Runnable {
        while (!Thread.interrupted()) {
            steps.poll()?.let { return it }
            LockSupport.park(this)
        }
        throw InterruptedException()
    }
}
