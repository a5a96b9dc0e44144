package dengine.javaapi

import dengine.DEngineException
import dengine.Election
import dengine.ErrorKind
import dengine.Held
import dengine.Leadership
import dengine.Outcome
import dengine.internal.patiently
import kotlinx.coroutines.Job
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.delay
import kotlinx.coroutines.ensureActive
import kotlinx.coroutines.launch
import kotlinx.coroutines.withTimeoutOrNull
import java.util.concurrent.ConcurrentHashMap
import kotlin.time.Duration
import kotlin.time.Duration.Companion.days
import kotlin.time.Duration.Companion.seconds

/** With a timeout, the library retries until that has passed. Without one, it reports a cluster that it has never reached. */
private val FOREVER: Duration = 36_500.days

/**
 * The candidates of [DEngineClient.joinElection], for a client and all of its views. Applications rely on still leading in
 * `onDeposed`, whereas a closing client counts its leaderships as lost. So [stop] comes before the client closes.
 */
internal class Candidates {
    private val running = Job()

    /** A term is added before [running] is checked, so either [stop] sees the term, or its work never starts. */
    private val terms: MutableSet<Held> = ConcurrentHashMap.newKeySet()

    @JvmSynthetic
    fun join(election: Election, value: String, ttl: Duration?, listener: CandidateListener): Subscription = subscribe(listener) {
        while (running.isActive) patiently { election.win(value, ttl) }.use { lead(HeldLeadership(it), listener) }
        currentCoroutineContext().ensureActive()
        throw DEngineException(ErrorKind.CLOSED, Outcome.NOT_APPLIED, "the client was closed")
    }

    /** Deposes the leaders, and waits up to [timeout] until they have resigned, except for a listener that calls this itself. */
    @JvmSynthetic
    suspend fun stop(timeout: Duration) {
        running.complete()
        val others = terms.filterNot { it.threadHolds.isOwn(it) }
        withTimeoutOrNull(timeout) { others.forEach { it.awaitLost() } }
    }

    private suspend fun lead(leadership: HeldLeadership, listener: CandidateListener) {
        val term = leadership.held.also(terms::add)
        try {
            if (!running.isActive || term.beginWork() != null) return
            try {
                term.call { listener.onElected(leadership) }
                coroutineScope {
                    val leading = launch { term.awaitLost() }
                    val stopping = running.invokeOnCompletion { leading.cancel() }
                    leading.invokeOnCompletion { stopping.dispose() }
                }
            } finally {
                term.call { listener.onDeposed(leadership) }
            }
        } finally {
            terms -= term
        }
    }
}

private fun Held.call(listener: () -> Unit) {
    assignToThread()
    try {
        listener()
    } finally {
        threadHolds.remove(this)
    }
}

private suspend fun Election.win(value: String, ttl: Duration?): Leadership {
    while (true) {
        try {
            return campaign(value, ttl, FOREVER)
        } catch (error: DEngineException) {
            if (error.kind != ErrorKind.WRONG_CLUSTER) throw error
        }
        delay(1.seconds)
        // This fails too, unless the client has moved to a restored cluster.
        leader(FOREVER)
    }
}
