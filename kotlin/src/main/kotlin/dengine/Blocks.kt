package dengine

import dengine.internal.generated.VerdictMessage
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.Job
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.ensureActive
import kotlinx.coroutines.isActive
import kotlinx.coroutines.job
import dengine.internal.generated.WorkEndValue as WorkEnd

// Runs work under a lock, a lease, a leadership or a run. This only stops the work, and tells the library how it has ended. The
// library decides what the block reports.

/** Runs [work] as long as this is held, and releases it afterwards. */
internal suspend fun <H : Held, T> H.during(work: suspend (H) -> T): T = runBlock { work(this) }.report()

/** What the work of a block has returned or thrown, and the library's verdict on that. */
internal class BlockEnd<T>(val result: Result<T>, val verdict: VerdictMessage, private val isCallerCancelled: Boolean) {
    /** Returns or throws what the block reports. */
    suspend fun report(): T {
        val failure = result.exceptionOrNull()
        if (isCallerCancelled) {
            // The work's own exception may have the outcome of a request.
            failure?.let { throw it }
            currentCoroutineContext().ensureActive()
        }
        verdict.error?.let { throw it.error().initCause(failure) }
        return result.getOrThrow()
    }
}

/** Runs [work] until it ends or this is lost, and ends the block. With [candidate], this is a term of that candidate. */
internal suspend fun <T> Held.runBlock(candidate: Long = 0, work: suspend () -> T): BlockEnd<T> {
    reserveForBlock()
    var done: Result<T>? = null
    var how = WorkEnd.CANCELLED
    val scope = runCatching {
        beginWork()?.let { throw it }
        coroutineScope {
            cancelAtLoss(coroutineContext.job)
            val failure = runCatching { enclose(work) }.also { done = it }.exceptionOrNull()
            how = when {
                // The work may have seen the state before its cancellation has arrived.
                failure == null -> if (state == HoldState.LOST) WorkEnd.STOPPED else WorkEnd.RETURNED
                // A cancellation of the work's own, such as that of `withTimeout`, is a failure.
                failure.isStop && !isActive -> WorkEnd.CANCELLED
                else -> WorkEnd.FAILED
            }
        }
    }
    // Only a child coroutine of the work can fail the scope once the work has begun.
    scope.exceptionOrNull()?.takeIf { done != null && it !is CancellationException }?.let { failure ->
        done = Result.failure(failure)
        how = WorkEnd.FAILED
    }
    val result: Result<T> = done ?: Result.failure(checkNotNull(scope.exceptionOrNull()))
    val isCallerCancelled = !currentCoroutineContext().isActive
    if (isCallerCancelled) how = WorkEnd.CANCELLED
    // A candidate logs the exception itself, with its stack trace.
    val error = if (how == WorkEnd.FAILED && candidate == 0L) result.exceptionOrNull().toString() else ""
    return BlockEnd(result, end(how, error, candidate), isCallerCancelled)
}

private fun Held.cancelAtLoss(work: Job) {
    val listener = ended.invokeOnCompletion { if (state == HoldState.LOST) work.cancel() }
    work.invokeOnCompletion { listener.dispose() }
}

/** Whether this is how suspending or blocking work reacts when it is told to stop. */
private val Throwable.isStop: Boolean
    get() = this is CancellationException ||
        this is InterruptedException ||
        (this is DEngineException && kind == ErrorKind.CANCELLED)
