package dengine.internal

import dengine.DEngineException
import kotlinx.coroutines.CoroutineDispatcher
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.ExecutorCoroutineDispatcher
import kotlinx.coroutines.ExperimentalCoroutinesApi
import kotlinx.coroutines.suspendCancellableCoroutine
import java.util.concurrent.atomic.AtomicReference
import kotlin.coroutines.Continuation
import kotlin.coroutines.ContinuationInterceptor
import kotlin.coroutines.resume
import kotlin.coroutines.suspendCoroutine

/** A call in flight. */
internal class Call {
    /** Its [End] or, before that, the [Continuation] that waits for it, if there is one. */
    private val state = AtomicReference<Any?>()

    fun end(end: End) {
        val waiting = state.getAndSet(end)
        @Suppress("UNCHECKED_CAST")
        if (waiting is Continuation<*>) resume(waiting as Continuation<Unit>)
    }

    /** Resumes the caller, but never on this thread, which delivers all answers. */
    private fun resume(waiting: Continuation<Unit>) {
        val dispatcher = waiting.context[ContinuationInterceptor] as? CoroutineDispatcher
        if (dispatcher?.isDispatchNeeded(waiting.context) == true && !mayRunHere(dispatcher)) {
            waiting.resume(Unit)
        } else {
            Callbacks.responses.execute { waiting.resume(Unit) }
        }
    }

    /** An executor of the program may run a task on this thread, as a full one does with `CallerRunsPolicy`. */
    private fun mayRunHere(dispatcher: CoroutineDispatcher): Boolean =
        dispatcher is ExecutorCoroutineDispatcher && dispatcher !== Dispatchers.Default && dispatcher !== Dispatchers.IO

    /** Waits for the end, or for the cancellation of the coroutine. */
    suspend fun await(): End {
        suspendCancellableCoroutine(::waits)
        return state.get() as End
    }

    /** Waits for the end, even if the coroutine is cancelled. */
    suspend fun awaitAnyway(): End {
        suspendCoroutine(::waits)
        return state.get() as End
    }

    private fun waits(continuation: Continuation<Unit>) {
        while (true) {
            val before = state.get()
            if (before is End) return continuation.resume(Unit)
            if (state.compareAndSet(before, continuation)) return
        }
    }
}

/** How a call ended. */
internal sealed interface End {
    /** With an answer, whose field [reply] has the message. */
    class Answered(val reply: Int, val message: Reader) : End

    /** Without an answer: the library has failed. */
    class Failed(val error: DEngineException) : End
}

/**
 * A dispatcher that does not count towards the thread limit of [Dispatchers.IO], so that callbacks that block there cannot
 * delay it. It occupies no thread while it is idle.
 */
@OptIn(ExperimentalCoroutinesApi::class)
internal fun ownDispatcher(): CoroutineDispatcher = Dispatchers.IO.limitedParallelism(1)
