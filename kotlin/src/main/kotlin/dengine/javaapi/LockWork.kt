package dengine.javaapi

import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.runInterruptible

/** Work under a lock: see [DEngineClient.withLock]. */
public fun interface LockWork {
    /** Works on the caller's thread. To tell the work to stop, the client interrupts that thread. */
    @Throws(Exception::class)
    public fun run(lock: HeldLock)
}

/**
 * Runs [work] on this thread. Cancelling the coroutine interrupts it, and that interrupt is cleared afterwards. Unlike
 * [runInterruptible], this keeps what the work has returned or thrown.
 */
@JvmSynthetic
internal suspend fun interruptibly(work: () -> Unit) {
    var result: Result<Unit>? = null
    try {
        runInterruptible { result = runCatching(work) }
    } catch (cancelled: CancellationException) {
        if (result == null) throw cancelled
    }
    checkNotNull(result).getOrThrow()
}
