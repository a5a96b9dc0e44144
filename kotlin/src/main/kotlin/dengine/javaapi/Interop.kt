package dengine.javaapi

import dengine.Change
import dengine.KeyValue
import dengine.internal.Callbacks
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.CoroutineStart
import kotlinx.coroutines.launch
import java.time.Duration
import java.util.Optional
import java.util.concurrent.CompletableFuture
import java.util.function.Function
import kotlin.time.toKotlinDuration
import kotlin.time.Duration as KotlinDuration

// Converts between the types of Java and of Kotlin.

@get:JvmSynthetic
internal val Duration?.kotlin: KotlinDuration? get() = this?.toKotlinDuration()

@JvmSynthetic
internal fun List<String>.encoded(): Array<ByteArray> = map(String::encodeToByteArray).toTypedArray()

/** Java does not enforce the type of the result, and `null` must not be taken for a deletion. */
@JvmSynthetic
internal fun Function<Optional<KeyValue>, Change>.changeOf(current: KeyValue?): Change {
    val change: Change? = apply(Optional.ofNullable(current))
    return change ?: throw NullPointerException("the function of an update returned null: return Change.put, delete or keep")
}

/**
 * Runs [work] for a future. If the caller completes the future first, as `cancel` and `orTimeout` do, the work is cancelled,
 * and [discard] gets a result that it still returns. The `future` of kotlinx.coroutines would drop that result, which may be a
 * lock.
 */
@JvmSynthetic
internal fun <T> future(discard: (T) -> Unit = {}, work: suspend () -> T): CompletableFuture<T> {
    val future = CompletableFuture<T>()
    // The request is encoded on the caller's thread, which has the current span and may reuse its arrays afterwards.
    val job = CoroutineScope(Callbacks.responses).launch(start = CoroutineStart.UNDISPATCHED) {
        runCatching { work() }.onSuccess { if (!future.complete(it)) discard(it) }.onFailure(future::completeExceptionally)
    }
    future.whenComplete { _, _ -> job.cancel() }
    return future
}

/** A [future] without a result. */
@JvmSynthetic
internal fun completion(work: suspend () -> Unit): CompletableFuture<Void?> = future {
    work()
    null
}
