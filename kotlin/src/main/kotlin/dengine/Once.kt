package dengine

import dengine.internal.Request
import dengine.internal.generated.LastRunMessage
import dengine.internal.generated.OperationField.FINISH
import dengine.internal.generated.claimRun
import dengine.internal.generated.finishRun
import java.time.Instant
import kotlin.time.Duration

/** The result of [Client.once]. */
public sealed interface OnceResult {
    /** The job's last run. For the winner, that is its own run as it started. */
    public val record: RunRecord

    /** The warning that the client has logged about a skipped run or missed times, or `null` if it has logged none. */
    public val warning: String?
}

/** The caller must not run the job. */
public data class Skipped internal constructor(
    /** Why it has not won. */
    val reason: SkipReason,
    override val record: RunRecord,
    override val warning: String?,
) : OnceResult

/** A run that this process has won. It is held like a lock until it finishes. Releasing it first abandons it. */
public class JobRun internal constructor(
    resource: Resource,
    opened: Opened,
    override val record: RunRecord,
    override val warning: String?,
) : Held(resource), OnceResult {
    /** The fencing token, which is greater than that of every earlier run of the job. */
    public val token: FencingToken = opened.token

    /** The lease behind the run. Keys attached to it are deleted when the run ends. */
    public val lease: Long = opened.lease

    /** The condition that the run is still held, for a transaction of a client with the same namespace. */
    public val stillHeld: Condition = opened.stillHeld

    /**
     * Runs [work], and finishes the run with its result. If the run is lost meanwhile, the work is cancelled, and this fails with
     * [ErrorKind.LEASE_NOT_FOUND]. It also fails if a success could not be recorded. Cancelling the coroutine or closing the
     * client abandons the run.
     */
    public suspend fun <T> execute(work: suspend (JobRun) -> T): T {
        checkNotEnded()
        return during(work)
    }

    /**
     * Records that the run has succeeded, or failed with [error], and releases it. Only the first call records. [timeout] is the
     * client's call timeout unless set. It fails with [ErrorKind.LEASE_NOT_FOUND] if the run was lost. After any error, the run
     * is no longer held.
     * With takeover, the default timeout is an hour. After a timeout, the client keeps trying to record the result.
     */
    public suspend fun finish(error: String? = null, timeout: Duration? = null) {
        endWith(recordsResult = true) {
            resource.ask(FINISH, timeout, {}) { finishRun(it, error != null, error.orEmpty().encodeToByteArray()) }
        }
    }

    /** Abandons the run unless it has finished, and releases it as [Lock.release] does. */
    public suspend fun release(timeout: Duration? = null) {
        giveUp(timeout)
    }

    internal fun checkNotEnded() {
        check(state != HoldState.RELEASED) { "this run has ended: call once() again for the next scheduled time" }
    }
}

/** Why a caller has not won a scheduled time. */
public enum class SkipReason {
    /** This time was already won. */
    TAKEN,

    /** A later time was already won. */
    SUPERSEDED,

    /** A run for an earlier time is in progress. */
    RUNNING,
}

/** The status of a run. */
public enum class RunStatus {
    /** Its winner holds its lease, and has not finished. */
    RUNNING,

    /** It finished without an error. */
    SUCCEEDED,

    /** It finished with an error. */
    FAILED,

    /** Its winner died, lost its lease or released it without a result. */
    ABANDONED,
}

/** The last run of a job. Its start and end are measured by the cluster's clock. */
public data class RunRecord internal constructor(
    /** The time for which it was scheduled. */
    val scheduled: Instant,
    /** The user, host, process and label of its winner. */
    val holder: String,
    /** The winner's fencing token. */
    val token: FencingToken,
    /** 1, plus the number of takeovers. */
    val attempt: Int,
    /** When this attempt started. */
    val started: Instant,
    /** When it finished, or `null` if it is running or was abandoned. */
    val ended: Instant?,
    /** Its status when the record was read. */
    val status: RunStatus,
    /** Why it failed, cut after 400 characters. Empty unless it failed. */
    val error: String,
)

internal fun claimingRun(
    name: String,
    scheduled: Instant,
    ttl: Duration?,
    label: String,
    overlap: Boolean,
    takeover: Boolean,
    nextTime: Instant?,
    manual: Boolean,
    retention: Duration?,
): Request = {
    // 0 would mean no next time.
    val nextMillis = nextTime?.unixMillis?.coerceAtLeast(1) ?: 0
    claimRun(
        name.encodeToByteArray(), scheduled.unixMillis, ttl.asTtlMillis, label.encodeToByteArray(), overlap, takeover,
        nextMillis, retention.asTtlMillis, manual,
    )
}

/** A time out of range is 0, which the library rejects. */
private val Instant.unixMillis: Long get() = runCatching { toEpochMilli() }.getOrDefault(0).coerceAtLeast(0)

internal fun Opened.onceResult(client: Client): OnceResult {
    val last = checkNotNull(lastRun)
    val warning = last.warning.ifEmpty { null }
    if (handle == 0L) return Skipped(SkipReason.valueOf(last.skipReason.uppercase()), last.record(), warning)
    return JobRun(Resource(client, handle), this, last.record(), warning)
}

internal fun LastRunMessage.record(): RunRecord = RunRecord(
    Instant.ofEpochMilli(scheduledMs),
    holder,
    FencingToken(epoch, revision),
    attempt.toInt(),
    Instant.ofEpochMilli(startedMs),
    endedMs.takeIf { it != 0L }?.let(Instant::ofEpochMilli),
    RunStatus.valueOf(status.uppercase()),
    error,
)
