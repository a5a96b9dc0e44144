package dengine.javaapi

import dengine.Client
import dengine.DEngineException
import dengine.Election
import dengine.ErrorKind
import dengine.Held
import dengine.Leadership
import dengine.Outcome
import dengine.internal.patiently
import kotlinx.coroutines.Job
import kotlinx.coroutines.awaitCancellation
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.delay
import kotlinx.coroutines.ensureActive
import kotlinx.coroutines.joinAll
import kotlinx.coroutines.launch
import kotlinx.coroutines.withTimeoutOrNull
import java.util.concurrent.ConcurrentHashMap
import kotlin.time.Duration
import kotlin.time.Duration.Companion.days
import kotlin.time.Duration.Companion.seconds

/** With a timeout, the library retries until that has passed. Without one, it reports a cluster that it has never reached. */
private val FOREVER: Duration = 36_500.days

/**
 * The candidates of [DEngineClient.lead] and [DEngineClient.joinElection], for a client and all of its views. Applications rely on
 * still leading while they wind down, whereas a closing client counts its leaderships as lost. So [stop] comes before it closes.
 */
internal class Candidates {
    private val running = Job()

    /** A term is added before [running] is checked, so either [stop] sees the term, or its work never starts. */
    private val terms: MutableMap<Held, Job> = ConcurrentHashMap()

    @JvmSynthetic
    fun join(client: Client, name: String, value: String, ttl: Duration?, listener: CandidateListener): Subscription =
        client.queue.subscriptions.start(listener) {
            val election = client.election(name)
            while (running.isActive) patiently { election.win(value, ttl) }.use { serveTerm(HeldLeadership(it), listener) }
            currentCoroutineContext().ensureActive()
            throw DEngineException(ErrorKind.CLOSED, Outcome.NOT_APPLIED, "the client was closed")
        }

    /** Returns whether the work has finished. */
    @JvmSynthetic
    suspend fun lead(election: Election, value: String, ttl: Duration?, work: LeaderWork): Boolean {
        var hasFinished = false
        untilStopped {
            hasFinished = election.keepLeading(value, ttl) { term ->
                inTerm(term) { if (running.isActive) WorkThread(term, work).runToEnd() else awaitCancellation() }
            } != null
        }
        return hasFinished
    }

    /** Stops the leaders, and waits up to [timeout] for their work, except for work that waits for this itself. */
    @JvmSynthetic
    suspend fun stop(timeout: Duration) {
        (Thread.currentThread() as? WorkThread)?.takeIf { it.leadership in terms }?.acknowledgeStop()
        running.complete()
        val others = terms.filterKeys { !it.threadHolds.waitsForCaller(it) }.values
        withTimeoutOrNull(timeout) { others.joinAll() }
    }

    private suspend fun serveTerm(leadership: HeldLeadership, listener: CandidateListener) {
        val term = leadership.held
        inTerm(term) {
            if (!running.isActive || term.beginWork() != null) return
            try {
                term.call { listener.onElected(leadership) }
                untilStopped { term.awaitLost() }
            } finally {
                term.call { listener.onDeposed(leadership) }
            }
        }
    }

    private inline fun inTerm(term: Held, work: () -> Unit) {
        val working = Job().also { terms[term] = it }
        try {
            work()
        } finally {
            terms -= term
            working.complete()
        }
    }

    private suspend fun untilStopped(work: suspend () -> Unit): Unit = coroutineScope {
        val working = launch { work() }
        val stopping = running.invokeOnCompletion { working.cancel() }
        working.invokeOnCompletion { stopping.dispose() }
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
