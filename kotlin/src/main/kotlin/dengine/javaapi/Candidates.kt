package dengine.javaapi

import dengine.Client
import dengine.DEngineException
import dengine.Election
import dengine.ErrorKind
import dengine.Held
import dengine.Leadership
import dengine.Outcome
import dengine.internal.Callbacks
import kotlinx.coroutines.Job
import kotlinx.coroutines.awaitCancellation
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.ensureActive
import kotlinx.coroutines.joinAll
import kotlinx.coroutines.launch
import kotlinx.coroutines.withTimeoutOrNull
import java.util.concurrent.ConcurrentHashMap
import java.util.concurrent.ExecutionException
import kotlin.time.Duration

/**
 * The candidates of [DEngineClient.lead] and [DEngineClient.joinElection], for a client and all of its views. Applications rely on
 * still leading while they wind down, whereas a closing client counts its leaderships as lost. So [stop] comes before it closes.
 */
internal class Candidates {
    private val running = Job()

    /** A term is added before [running] is checked, so either [stop] sees the term, or its work never starts. */
    private val terms: MutableMap<Held, Job> = ConcurrentHashMap()

    @JvmSynthetic
    fun join(client: Client, name: String, value: String, ttl: Duration?, listener: CandidateListener): Subscription {
        val subscriptions = client.queue.subscriptions
        return subscriptions.start(listener, threads = Callbacks.holds) {
            // A term counts as finished if the application has released it. This candidate campaigns again then, too.
            do {
                val hasFinished = serve(client.election(name), value, ttl) { it.serveTerm(listener, subscriptions) }
            } while (hasFinished)
            currentCoroutineContext().ensureActive()
            throw DEngineException(ErrorKind.CLOSED, Outcome.NOT_APPLIED, "the client was closed")
        }
    }

    /** Runs [work] in each term, until it finishes or [stop] is called. Returns whether it has finished. */
    @JvmSynthetic
    suspend fun serve(election: Election, value: String, ttl: Duration?, work: suspend (Leadership) -> Unit): Boolean {
        var hasFinished = false
        untilStopped {
            hasFinished = election.keepLeading(value, ttl) { term ->
                inTerm(term) { if (running.isActive) work(term) else awaitCancellation() }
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

private suspend fun Leadership.serveTerm(listener: CandidateListener, subscriptions: Subscriptions) {
    val leadership = HeldLeadership(this)
    try {
        call { listener.onElected(leadership) }
        awaitLost()
    } catch (error: Error) {
        // A candidate outlasts only exceptions, whereas a listener outlasts whatever it throws.
        throw ExecutionException(error)
    } finally {
        call { subscriptions.call("the end of its leadership") { listener.onDeposed(leadership) } }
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
