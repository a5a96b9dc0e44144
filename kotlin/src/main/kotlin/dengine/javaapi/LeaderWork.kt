package dengine.javaapi

import dengine.Leadership
import dengine.internal.ownDispatcher
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.CompletableDeferred
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.withContext
import java.util.concurrent.CompletableFuture

/** Work that only the leader of an election does: see [DEngineClient.lead]. */
public fun interface LeaderWork {
    /**
     * Works for one term, on a thread of its own. To tell the work to stop, the client interrupts that thread, and
     * [HeldLeadership.sleep] and [HeldLeadership.isHeld] return false. The work may then return or throw.
     */
    @Throws(Exception::class)
    public fun run(leadership: HeldLeadership)
}

/** Runs the work of one term. On the caller's thread, the work could swallow an interrupt that is meant for the candidate. */
internal class WorkThread(val leadership: Leadership, private val work: LeaderWork) : Thread("d-engine-leader") {
    /** Completes when the work is told to stop. */
    val stopped: CompletableFuture<Void?> = CompletableFuture()
    private val ended = CompletableDeferred<Result<Unit>>()
    private val interrupter = Interrupter(this)

    override fun run() {
        leadership.assignToThread()
        ended.complete(runCatching { interrupter.covering { work.run(HeldLeadership(leadership, this)) } })
    }

    /** Starts the work, and waits for its end, also after a cancellation. */
    @JvmSynthetic
    suspend fun runToEnd() {
        start()
        try {
            // The caller may be a virtual thread that gets no carrier, and a loss must stop the work all the same.
            withContext(ownDispatcher()) { runCatching { ended.join() }.onFailure { tellToStop(interrupts = true) } }
            ended.await().getOrThrow()
        } catch (cancelled: CancellationException) {
            tellToStop(interrupts = true)
            withContext(NonCancellable) { ended.await() }
            throw cancelled
        }
    }

    /** Records that the work has learned of the stop. It winds down without an interrupt, which would cancel its requests. */
    fun acknowledgeStop() {
        if (currentThread() !== this) return
        tellToStop(interrupts = false)
        interrupter.acknowledge()
    }

    private fun tellToStop(interrupts: Boolean): Unit = synchronized(stopped) {
        if (stopped.complete(null) && interrupts) interrupter.stop()
    }
}
