package dengine

import dengine.internal.generated.OperationField.CANDIDATE
import dengine.internal.generated.OperationField.NEXT_TERM
import dengine.internal.generated.handle
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.ensureActive
import kotlin.time.Duration

/** Runs [work] in each term of a candidate, until it returns. The library decides what is retried, and when. */
internal suspend fun <T> Client.keepLeading(
    election: ByteArray,
    value: ByteArray,
    ttl: Duration?,
    work: suspend (Leadership) -> T,
): T? {
    val candidate = unlessClosed { open(CANDIDATE, null, claiming(election, value, ttl)) { resource, _ -> resource } }
    candidate?.use {
        while (true) {
            val leadership = unlessClosed { candidate.nextTerm() } ?: break
            val term = leadership.runBlock(candidate.handle) { work(leadership) }
            val failure = term.result.exceptionOrNull()
            if (failure != null && (failure is Error || failure.endsFlow)) throw failure
            currentCoroutineContext().ensureActive()
            if (!term.verdict.campaignAgain) return term.result.getOrThrow()
            if (failure != null && term.verdict.workFailed) queue.library.log.warn(failureIn(election, failure), failure)
        }
    }
    return null
}

/** Whether the work emits into a flow whose collector has enough, as with `first`, or has failed. No later term could emit. */
private val Throwable.endsFlow: Boolean
    get() = (this is CancellationException && belongsToFlows) ||
        (this is IllegalStateException && message.orEmpty().startsWith("Flow exception transparency is violated"))

private fun failureIn(election: ByteArray, error: Throwable): String =
    "the leader's work in the election \"${election.decodeToString()}\" has failed, so it resigns and campaigns again: $error"

private suspend fun Resource.nextTerm(): Leadership = client.open(NEXT_TERM, null, { handle(handle) }) { term, opened ->
    Leadership(term, opened.token, opened.lease, opened.stillHeld)
}

private suspend fun <T> unlessClosed(request: suspend () -> T): T? = try {
    request()
} catch (failed: DEngineException) {
    if (failed.kind == ErrorKind.CLOSED) null else throw failed
}
