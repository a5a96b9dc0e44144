package dengine.javaapi

import dengine.Client
import dengine.ElectionObserver
import dengine.SnapshotWatch
import dengine.Watch
import dengine.internal.Callbacks
import dengine.internal.Log
import dengine.waitUninterruptibly
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.Job
import kotlinx.coroutines.asContextElement
import kotlinx.coroutines.future.await
import kotlinx.coroutines.job
import kotlinx.coroutines.joinAll
import kotlinx.coroutines.launch
import kotlinx.coroutines.withContext
import kotlinx.coroutines.withTimeoutOrNull
import java.time.Duration
import java.util.Optional
import java.util.concurrent.CompletableFuture
import java.util.concurrent.ConcurrentHashMap
import java.util.concurrent.atomic.AtomicReference
import kotlin.time.toKotlinDuration
import kotlin.time.Duration as KotlinDuration

/** Calls a [Listener] until it is closed, its client is closed, or an error ends it. */
public interface Subscription : AutoCloseable {
    /** Completes once the subscription has ended and the last call of its listener has returned. */
    public fun ended(): CompletableFuture<Void?>

    /** Ends the subscription, without waiting for a call of the listener that is in progress. The listener may call this. */
    override fun close()

    /**
     * Like [close], but waits up to [timeout] for the last call of the listener, such as [CandidateListener.onDeposed]. Returns
     * whether that call has returned, so a listener that calls this gets false at once. An interrupt does not end the wait.
     */
    public fun shutdown(timeout: Duration): Boolean {
        close()
        // The timer of `completeOnTimeout` is one thread, which any callback in the process can block.
        waitUninterruptibly { withTimeoutOrNull(timeout.toKotlinDuration()) { ended().await() } }
        return ended().isDone
    }
}

/** The [Subscription] of a [WatchListener]. */
public interface WatchSubscription : Subscription {
    /** The revision after which the watch started. To resume a watch, store the revision of each update in the listener. */
    public val startRevision: Long
}

/** The subscription whose listener the current thread is calling. */
private val current = ThreadLocal<Job?>()

private class Delivery(private val job: Job) : Subscription {
    private val end = CompletableFuture<Void?>().also { end -> job.invokeOnCompletion { end.complete(null) } }

    override fun ended(): CompletableFuture<Void?> = end.copy()

    override fun close() = job.cancel()

    override fun shutdown(timeout: Duration): Boolean = super.shutdown(if (job === current.get()) Duration.ZERO else timeout)
}

/** The subscriptions of a client that have not ended. */
internal class Subscriptions(private val log: Log) {
    private val running: MutableSet<Job> = ConcurrentHashMap.newKeySet()

    /** Runs [deliver], which calls [listener], in the background, and closes [source] afterwards. */
    @JvmSynthetic
    fun start(
        listener: Listener,
        source: AutoCloseable? = null,
        threads: Callbacks = Callbacks.events,
        deliver: suspend () -> Unit,
    ): Subscription {
        val job = CoroutineScope(threads).launch {
            withContext(current.asContextElement(coroutineContext.job)) {
                try {
                    deliver()
                } catch (error: Throwable) {
                    if (error !is CancellationException) call("its error") { listener.onError(error) }
                }
            }
        }
        running += job
        job.invokeOnCompletion {
            running -= job
            source?.close()
        }
        return Delivery(job)
    }

    /** Calls a [method] of a listener, and logs what it throws. One bad [event] must not end the listener on every replica. */
    @JvmSynthetic
    fun call(event: String, method: () -> Unit) {
        runCatching(method).onFailure { log.warn("a listener has failed on $event: $it", it) }
    }

    /** Waits until the subscriptions of a closed client have ended, except for the caller's own. Returns whether all have. */
    @JvmSynthetic
    suspend fun endWithin(timeout: KotlinDuration): Boolean {
        val others = running.toMutableList().apply { remove(current.get()) }
        withTimeoutOrNull(timeout) { others.joinAll() }
        return others.all(Job::isCompleted)
    }
}

@JvmSynthetic
internal fun SnapshotWatch.deliverTo(client: Client, listener: SnapshotListener): WatchSubscription {
    // The subscription must not retain the keys.
    val pending = AtomicReference(this)
    return watch.deliverTo(client, listener) { pending.getAndSet(null).run { listener.onSnapshot(revision, kvs) } }
}

/** Calls [first] like a method of the listener, and then passes it the updates. */
@JvmSynthetic
internal fun Watch.deliverTo(client: Client, listener: WatchListener, first: () -> Unit = {}): WatchSubscription {
    val start = cursor
    val subscriptions = client.queue.subscriptions
    val subscription = subscriptions.start(listener, this) {
        subscriptions.call("revision $start", first)
        while (true) {
            val update = next()
            subscriptions.call("revision ${update.revision}") { listener.onUpdate(update) }
        }
    }
    return object : WatchSubscription, Subscription by subscription {
        override val startRevision: Long = start
    }
}

@JvmSynthetic
internal fun ElectionObserver.deliverTo(client: Client, listener: LeaderListener): Subscription {
    val subscriptions = client.queue.subscriptions
    return subscriptions.start(listener, this) {
        while (true) {
            val leader = Optional.ofNullable(next())
            subscriptions.call("a change of leader") { listener.onLeader(leader) }
        }
    }
}
