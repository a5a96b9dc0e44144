package dengine.javaapi

import dengine.Client
import dengine.Condition
import dengine.FencingToken
import dengine.JobRun
import dengine.OnceResult
import dengine.RunRecord
import dengine.SkipReason
import dengine.Skipped
import dengine.during
import dengine.wait
import dengine.waitUninterruptibly
import java.time.Duration
import java.time.Instant
import java.util.Optional
import java.util.concurrent.CompletableFuture

/** The result of [DEngineClient.once]. */
public class RunClaim internal constructor(result: OnceResult) {
    /** The run, if the caller has won. */
    public val run: Optional<HeldRun> = Optional.ofNullable((result as? JobRun)?.let(::HeldRun))

    /** Why the caller must not run the job. It is empty if the caller has won. */
    public val skipReason: Optional<SkipReason> = Optional.ofNullable((result as? Skipped)?.reason)

    /** The job's last run. For the winner, that is its own run as it started. */
    public val record: RunRecord = result.record

    /** The warning that the client has logged about a skipped run or missed times, if any. */
    public val warning: Optional<String> = Optional.ofNullable(result.warning)
}

/** A run that this process has won. It is held like a lock until it finishes. Releasing it first abandons it. */
public class HeldRun internal constructor(private val run: JobRun) : Hold(run) {
    /** The fencing token, which is greater than that of every earlier run of the job. */
    public val token: FencingToken get() = run.token

    /** The ID of the lease behind the run. Keys attached to it are deleted when the run ends. */
    public val lease: Long get() = run.lease

    /** The condition that the run is still held, for a transaction of a client with the same namespace. */
    public fun stillHeld(): Condition = run.stillHeld

    /**
     * Runs [work] on this thread, and finishes the run with its result. If the run is lost meanwhile, the thread is interrupted,
     * and this fails with `LEASE_NOT_FOUND`. A closing client does the same, and abandons the run. It also fails if a success
     * could not be recorded.
     */
    public fun execute(work: Runnable) {
        run.checkNotEnded()
        run.assignToThread()
        waitUninterruptibly { run.during { interruptibly(work) } }
    }

    /**
     * Records that the run has succeeded, or failed with [error], and releases it. Only the first call records. The [timeout] is
     * the client's call timeout by default. It fails with `LEASE_NOT_FOUND` if the run was lost. After any error, the run is no
     * longer held.
     * With takeover, the default timeout is an hour. After a timeout, the client keeps trying to record the result.
     */
    @JvmOverloads
    public fun finish(error: String? = null, timeout: Duration? = null): Unit =
        waitUninterruptibly { run.finish(error, timeout.kotlin) }

    /** Like [finish], with a future. */
    @JvmOverloads
    public fun finishAsync(error: String? = null): CompletableFuture<Void?> = completion { run.finish(error) }
}

/** The options of [DEngineClient.once]. */
public data class OnceOptions private constructor(
    private val ttl: Duration?,
    private val label: String,
    private val overlap: Boolean,
    private val takeover: Boolean,
    private val nextTime: Instant?,
    private val manual: Boolean,
    private val retention: Duration?,
) {
    /** Builds immutable [OnceOptions]. */
    public class Builder internal constructor() {
        private var ttl: Duration? = null
        private var label: String = ""
        private var overlap: Boolean = false
        private var takeover: Boolean = false
        private var nextTime: Instant? = null
        private var manual: Boolean = false
        private var retention: Duration? = null

        /** The time after which the run counts as abandoned if this process dies. Default: 10 seconds. */
        public fun ttl(ttl: Duration): Builder = apply { this.ttl = ttl }

        /** Text of up to 256 bytes that other clients see beside the winner's host and process ID. */
        public fun label(label: String): Builder = apply { this.label = label }

        /** Whether to start even while a run for an earlier time is in progress. Default: false. */
        public fun overlap(overlap: Boolean): Builder = apply { this.overlap = overlap }

        /** Whether to wait while the winner of this time is running, and take over if it ends without a result. Default: false. */
        public fun takeover(takeover: Boolean): Builder = apply { this.takeover = takeover }

        /** Announces the job's next scheduled time, which counts as missed if no caller claims it. */
        public fun nextTime(nextTime: Instant): Builder = apply { this.nextTime = nextTime }

        /** Whether a user has started the run outside the schedule. It then waits instead of being skipped. Default: false. */
        public fun manual(manual: Boolean): Builder = apply { this.manual = manual }

        /** The TTL (100 ms to one year) of the keys of a job that does not recur. Its time can then be won again. */
        public fun retention(retention: Duration): Builder = apply { this.retention = retention }

        /** Returns the options. */
        public fun build(): OnceOptions = OnceOptions(ttl, label, overlap, takeover, nextTime, manual, retention)
    }

    @JvmSynthetic
    internal suspend fun claim(client: Client, name: String, scheduled: Instant, timeout: Duration?): RunClaim = RunClaim(
        client.once(name, scheduled, ttl.kotlin, timeout.kotlin, label, overlap, takeover, nextTime, manual, retention.kotlin),
    )

    /** Creates options. */
    public companion object {
        /** Returns a builder with the defaults. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}
