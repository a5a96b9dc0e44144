package dengine

import kotlinx.coroutines.ThreadContextElement
import kotlin.coroutines.Continuation
import kotlin.coroutines.CoroutineContext
import kotlin.coroutines.EmptyCoroutineContext
import kotlin.coroutines.intrinsics.startCoroutineUninterceptedOrReturn
import kotlin.coroutines.intrinsics.suspendCoroutineUninterceptedOrReturn
import kotlin.coroutines.jvm.internal.CoroutineStackFrame

// Tracks which blocks a caller is inside, because closing their client from there must not wait for them.
//
// `close` does not suspend, so it can learn that only from a thread-local, which needs an element in the coroutine's context. But
// a flow refuses to emit from a context with an element that its collector lacks, which rules out `withContext`. That rule keeps
// a producer's dispatcher and the like from leaking into the collector. This element may: a collector that the block calls is
// inside the block. So the work gets a context that shows the element to everything but that check.

private val blocksOfThread = ThreadLocal<List<Held>?>()

/** The blocks that the caller is inside. */
internal fun enclosingBlocks(caller: CoroutineContext): List<Held> =
    caller.fold(blocksOfThread.get().orEmpty()) { found, element -> (element as? Blocks)?.holds ?: found }

/** Runs [work] in the caller's coroutine, with this among its [enclosingBlocks]. */
internal suspend fun <T> Held.enclose(work: suspend () -> T): T = suspendCoroutineUninterceptedOrReturn { caller ->
    val blocks = Blocks(enclosingBlocks(caller.context) + this)
    val context = BlockContext(caller.context, blocks)
    // After a suspension, the dispatcher does this.
    val before = blocks.updateThreadContext(context)
    try {
        work.startCoroutineUninterceptedOrReturn(BlockFrame(caller, context))
    } finally {
        blocks.restoreThreadContext(context, before)
    }
}

/** Each has its own key, so that a nested block leaves the elements of its caller as they are. The innermost comes last. */
private class Blocks(val holds: List<Held>) : ThreadContextElement<List<Held>?>, CoroutineContext.Key<Blocks> {
    override val key: CoroutineContext.Key<Blocks> get() = this

    override fun updateThreadContext(context: CoroutineContext): List<Held>? =
        blocksOfThread.get().also { blocksOfThread.set(holds) }

    override fun restoreThreadContext(context: CoroutineContext, oldState: List<Held>?): Unit = blocksOfThread.set(oldState)
}

/** Like `rest + blocks`, but a flow sees only [rest]. Scopes within the block derive their contexts with [plus]. */
private data class BlockContext(private val rest: CoroutineContext, private val blocks: Blocks) : CoroutineContext {
    override fun <E : CoroutineContext.Element> get(key: CoroutineContext.Key<E>): E? = blocks[key] ?: rest[key]

    override fun <R> fold(initial: R, operation: (R, CoroutineContext.Element) -> R): R =
        rest.fold(initial, operation).let { if (operation.belongsToFlows) it else operation(it, blocks) }

    override fun plus(context: CoroutineContext): CoroutineContext =
        if (context === EmptyCoroutineContext) this else BlockContext(rest + context.minusKey(blocks), blocks)

    override fun minusKey(key: CoroutineContext.Key<*>): CoroutineContext =
        if (key === blocks) rest else BlockContext(rest.minusKey(key), blocks)
}

/** It is a stack frame, because an enclosing `withContext` is found through those, to restore its own thread-locals. */
private class BlockFrame<T>(private val caller: Continuation<T>, override val context: CoroutineContext) :
    Continuation<T>, CoroutineStackFrame {
    override val callerFrame: CoroutineStackFrame? get() = caller as? CoroutineStackFrame

    override fun getStackTraceElement(): StackTraceElement? = null

    override fun resumeWith(result: Result<T>): Unit = caller.resumeWith(result)
}
