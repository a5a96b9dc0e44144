package dengine.javaapi

import dengine.DEngineException
import dengine.ElectionLeader
import dengine.ErrorKind
import dengine.Event
import dengine.KeyValue
import dengine.RegistrationState
import dengine.Update
import dengine.internal.defaultLogger
import java.util.Optional

/**
 * What all listeners have in common. The methods of a listener are called one at a time and in order, on daemon threads of the
 * client. They may block, use the client and wait for each other. Up to 64 calls run at once in a process. Further ones wait,
 * and get more threads, ever more slowly, while no call can begin. Candidates have 64 threads of their own.
 *
 * If a method throws, the client logs that and goes on with the next event. A listener that must not skip an event catches the
 * exception, and closes its [Subscription].
 */
public interface Listener {
    /**
     * Called once if the [Subscription] ends for any other reason than its `close`. No method is called afterwards. An outage
     * does not end a subscription. By default, this logs the error, unless the client or the cache was closed.
     *
     * @param error a [DEngineException], unless the JVM has failed
     */
    public fun onError(error: Throwable) {
        if ((error as? DEngineException)?.kind == ErrorKind.CLOSED) return
        defaultLogger.log(System.Logger.Level.ERROR, "a listener receives no further events", error)
    }
}

/** Receives every change of the watched keys exactly once, in order. */
public fun interface WatchListener : Listener {
    /** Called with the changes of one or more complete revisions. */
    public fun onUpdate(update: Update)
}

/** Receives the watched keys as of one revision, and then every later change. */
public interface SnapshotListener : WatchListener {
    /** Called once, before any update, with the keys as of [revision]. */
    public fun onSnapshot(revision: Long, kvs: List<KeyValue>)
}

/** Receives the contents of a [LocalCache], and then its changes. */
public fun interface CacheListener : Listener {
    /**
     * Called with a put for each key that the cache has when the listener is added, and then for each change. The cache already
     * includes the change, and may include later ones. Several changes of a key are merged into one if the listener falls far
     * behind, or if the cache reloads after a compaction, a restore or an [error][LocalCache.error].
     */
    public fun onChange(event: Event)

    /** Called once, after the keys that the cache had when the listener was added. */
    public fun onInitialized() {}
}

/** Follows the state of a [ServiceRegistration]. */
public fun interface RegistrationListener : Listener {
    /** Called with the current state, and then for each new one. A brief state may be skipped. */
    public fun onState(state: RegistrationState)
}

/** Observes an election. */
public fun interface LeaderListener : Listener {
    /**
     * Called with the current leader, and then for each new leader or value. [leader] is empty while there is no leader. A leader
     * that was replaced quickly may be skipped.
     */
    public fun onLeader(leader: Optional<ElectionLeader>)
}

/** Starts and stops the work of a candidate: see [DEngineClient.joinElection]. */
public interface CandidateListener : Listener {
    /**
     * Called when this candidate is elected. Start the work on another thread and return, because [onDeposed] waits for this. If
     * it throws, the candidate resigns after [onDeposed], and campaigns again after a pause that grows from 1 to 30 seconds.
     */
    public fun onElected(leadership: HeldLeadership)

    /**
     * Called once after each [onElected]: stop the work. If the subscription or the client is being closed, the candidate resigns
     * when this returns. If the leadership was lost, [Hold.lossReason] says why, and another candidate may already lead.
     */
    public fun onDeposed(leadership: HeldLeadership)
}
