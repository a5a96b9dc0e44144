package dengine

import kotlinx.coroutines.flow.first
import kotlinx.coroutines.flow.flow
import kotlin.coroutines.Continuation
import kotlin.coroutines.CoroutineContext
import kotlin.coroutines.EmptyCoroutineContext
import kotlin.coroutines.startCoroutine

/**
 * Whether a flow checks the context of an emission with this function, or ends its producer with this exception.
 *
 * Their classes are not public, and their names change with a version, with shading and with obfuscation. So this observes a flow
 * once. If a later version works differently, nothing matches: an emission inside a block then fails with the flow's own error.
 */
internal val Any.belongsToFlows: Boolean get() = javaClass in flowClasses

private val flowClasses: Set<Class<*>> = buildSet {
    val context = object : CoroutineContext by EmptyCoroutineContext {
        override fun <R> fold(initial: R, operation: (R, CoroutineContext.Element) -> R): R {
            add(operation.javaClass)
            return initial
        }
    }
    val observed = flow<Unit> { runCatching { emit(Unit) }.onFailure { add(it.javaClass) }.getOrThrow() }
    // It never suspends.
    suspend { observed.first() }.startCoroutine(Continuation(context) {})
}
