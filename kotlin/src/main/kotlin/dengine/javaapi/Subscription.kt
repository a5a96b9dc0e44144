package dengine.javaapi

import dengine.ElectionObserver
import dengine.Watch
import dengine.internal.ownDispatcher
import dengine.internal.patiently
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.Job
import kotlinx.coroutines.isActive
import kotlinx.coroutines.launch
import java.util.Optional
import java.util.concurrent.CompletableFuture

/** Calls a [Listener] until it is closed, its client is closed, or an error ends it. */
public interface Subscription : AutoCloseable {
    /** Completes once the subscription has ended and the last call of its listener has returned. */
    public fun ended(): CompletableFuture<Void?>

    /** Ends the subscription, without waiting for a call of the listener that is in progress. The listener may call this. */
    override fun close()
}

/** The [Subscription] of a [WatchListener]. */
public interface WatchSubscription : Subscription {
    /** The revision after which the watch started. To resume a watch, store the revision of each update in the listener. */
    public val startRevision: Long
}

private class Delivery(private val job: Job) : Subscription {
    private val end = CompletableFuture<Void?>().also { end -> job.invokeOnCompletion { end.complete(null) } }

    override fun ended(): CompletableFuture<Void?> = end.copy()

    override fun close() = job.cancel()
}

/** Runs [deliver], which calls [listener], in the background, and closes [source] afterwards. */
@JvmSynthetic
internal fun subscribe(listener: Listener, source: AutoCloseable? = null, deliver: suspend () -> Unit): Subscription {
    val job = CoroutineScope(ownDispatcher()).launch {
        try {
            deliver()
        } catch (error: Throwable) {
            // A listener that joins a cancelled future also throws a CancellationException.
            if (isActive || error !is CancellationException) listener.onError(error)
        }
    }
    job.invokeOnCompletion { source?.close() }
    return Delivery(job)
}

@JvmSynthetic
internal fun Watch.deliverTo(listener: WatchListener): WatchSubscription {
    val start = cursor
    val subscription = subscribe(listener, this) { while (true) listener.onUpdate(patiently { next() }) }
    return object : WatchSubscription, Subscription by subscription {
        override val startRevision: Long = start
    }
}

@JvmSynthetic
internal fun ElectionObserver.deliverTo(listener: LeaderListener): Subscription =
    subscribe(listener, this) { while (true) listener.onLeader(Optional.ofNullable(patiently { next() })) }
