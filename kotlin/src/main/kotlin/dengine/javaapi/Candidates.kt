package dengine.javaapi

import dengine.DEngineException
import dengine.Election
import dengine.ErrorKind
import dengine.Held
import dengine.Leadership
import dengine.Outcome
import dengine.internal.defaultLogger
import dengine.internal.patiently
import dengine.isOutage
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
 * The candidates of [DEngineClient.joinElection], for a client and all of its views. Closing the native client releases every
 * leadership at once, so [stop] comes first. Otherwise, a successor would lead while `onDeposed` still stops the work.
 */
internal class Candidates {
    private val running = Job()

    /** A term is added before [running] is checked, so either [stop] sees the term, or its work never starts. */
    private val terms: MutableSet<Term> = ConcurrentHashMap.newKeySet()

    @JvmSynthetic
    fun join(election: Election, value: String, ttl: Duration?, listener: CandidateListener): Subscription = subscribe(listener) {
        election.warnOfOutage()
        while (running.isActive) patiently { election.win(value, ttl) }.use { lead(HeldLeadership(it), listener) }
        currentCoroutineContext().ensureActive()
        throw DEngineException(ErrorKind.CLOSED, Outcome.NOT_APPLIED, "the client was closed")
    }

    /**
     * Deposes the leaders, and returns whether they have resigned within [timeout]. It waits neither for a listener that calls
     * this itself, nor for one whose leadership is lost anyway.
     */
    @JvmSynthetic
    suspend fun stop(timeout: Duration): Boolean {
        running.complete()
        val others = terms.filter { it.listenerThread !== Thread.currentThread() }.map { it.held }
        withTimeoutOrNull(timeout) { others.forEach { it.awaitLost() } }
        if (others.none(Held::isHeld)) return true
        val text = "a CandidateListener has not returned within $timeout: the client closes, and another candidate may lead"
        defaultLogger.log(System.Logger.Level.WARNING, text)
        return false
    }

    private suspend fun lead(leadership: HeldLeadership, listener: CandidateListener) {
        val term = Term(leadership.held).also(terms::add)
        try {
            if (!running.isActive) return
            try {
                term.call { listener.onElected(leadership) }
                coroutineScope {
                    val leading = launch { term.held.awaitLost() }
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

private class Term(val held: Held) {
    @Volatile
    var listenerThread: Thread? = null

    @JvmSynthetic
    fun call(listener: () -> Unit) {
        listenerThread = Thread.currentThread()
        try {
            listener()
        } finally {
            listenerThread = null
        }
    }
}

/** A candidate with wrong endpoints would otherwise wait in silence. The campaign reports all other errors. */
private suspend fun Election.warnOfOutage() {
    try {
        leader()
    } catch (error: DEngineException) {
        if (error.isOutage) defaultLogger.log(System.Logger.Level.WARNING, "a candidate waits for the cluster: ${error.message}")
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
