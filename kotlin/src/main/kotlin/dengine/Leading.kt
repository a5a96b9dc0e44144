package dengine

import dengine.internal.Request
import dengine.internal.generated.OperationField.CANDIDATE
import dengine.internal.generated.OperationField.NEXT_TERM
import dengine.internal.generated.finishRun
import dengine.internal.patiently
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.ensureActive
import kotlinx.coroutines.isActive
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
        var hasFailed = false
        while (true) {
            val leadership = unlessClosed { candidate.nextTerm(hasFailed) } ?: break
            hasFailed = false
            try {
                return leadership.during {
                    runCatching { work(leadership) }.getOrElse { error ->
                        // Work that was told to stop may throw anything.
                        hasFailed = currentCoroutineContext().isActive && leadership.state != HoldState.LOST
                        if (hasFailed && error is Exception) queue.library.log.warn(failureIn(election, error), error)
                        throw error
                    }
                }
            } catch (_: Exception) {
                currentCoroutineContext().ensureActive()
            }
        }
    }
    return null
}

private fun failureIn(election: ByteArray, error: Exception): String =
    "the leader's work in the election \"${election.decodeToString()}\" has failed, so it resigns and campaigns again: $error"

private suspend fun Resource.nextTerm(afterFailure: Boolean): Leadership {
    val request: Request = { finishRun(handle, afterFailure, ByteArray(0)) }
    return client.open(NEXT_TERM, null, request) { term, opened ->
        Leadership(term, opened.token, opened.lease, opened.stillHeld)
    }
}

private suspend fun <T> unlessClosed(request: suspend () -> T): T? = try {
    patiently(request)
} catch (failed: DEngineException) {
    if (failed.kind == ErrorKind.CLOSED) null else throw failed
}
