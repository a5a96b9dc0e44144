package dengine.javaapi

import dengine.internal.Callbacks
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.CoroutineStart
import kotlinx.coroutines.launch
import java.time.Duration
import java.util.concurrent.CompletableFuture
import kotlin.time.toKotlinDuration
import kotlin.time.Duration as KotlinDuration

// Converts between the types of Java and of Kotlin.

@get:JvmSynthetic
internal val Duration?.kotlin: KotlinDuration? get() = this?.toKotlinDuration()

@JvmSynthetic
internal fun List<String>.encoded(): Array<ByteArray> = map(String::encodeToByteArray).toTypedArray()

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
