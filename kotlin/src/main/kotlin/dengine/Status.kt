package dengine

import dengine.internal.Reader
import dengine.internal.generated.JobMessage
import dengine.internal.generated.JobsMessage
import dengine.internal.generated.LastRunMessage
import dengine.internal.generated.LockClaimantMessage
import dengine.internal.generated.LockStatusMessage
import dengine.internal.generated.MissedRunMessage
import dengine.internal.generated.ReadinessMessage
import java.time.Instant

// What a readiness probe or an administration page asks for.

/** The result of [Client.readiness]. */
public data class Readiness internal constructor(
    /** Whether a quorum has confirmed a read of this client. */
    val isReady: Boolean,
    /** Why it is not ready, in one line for humans. Empty if it is ready. */
    val reason: String,
)

/** The holders and the waiters of a lock, a semaphore or an election, as of one revision. */
public data class LockStatus internal constructor(
    /** The holders, in the order of their requests. Only a semaphore has several. */
    val holders: List<LockClaimant>,
    /** The waiters, in the order in which they will acquire it. */
    val waiters: List<LockClaimant>,
)

/** A holder or a waiter. */
public data class LockClaimant internal constructor(
    /** Its key in the store. */
    val key: Bytes,
    /** The lease of that key, or 0 if there is none. */
    val lease: Long,
    /** The fencing token that it has, or will have as a holder. */
    val token: FencingToken,
    /** The number of permits with which it asked: 1 for a lock or an election. */
    val permits: Int,
    /** Its user, host, process and label, or the value of a candidate. */
    val description: String,
)

/** A job that has run: see [Client.jobs]. */
public data class JobStatus internal constructor(
    /** Its name. */
    val name: String,
    /** Its last run. */
    val lastRun: RunRecord,
    /** When a run last finished without an error, or `null` if none has. */
    val lastSuccess: Instant?,
    /** Its latest ten scheduled times without a result, oldest first. */
    val missed: List<MissedRun>,
)

/** A scheduled time that has no result. */
public data class MissedRun internal constructor(
    /** The time. */
    val scheduled: Instant,
    /** Why it has no result. */
    val reason: MissReason,
)

/** Why a scheduled time has no result. */
public enum class MissReason {
    /** Its winner died, lost its lease or released the run without a result. */
    ABANDONED,

    /** It was skipped, because a run for an earlier time was in progress. */
    BLOCKED,

    /** It was announced as the next time, and no caller claimed it. */
    UNCLAIMED,
}

internal fun Reader.readiness(): Readiness = ReadinessMessage(this).run { Readiness(ready, reason) }

internal fun Reader.lockStatus(): LockStatus =
    LockStatusMessage(this).run { LockStatus(holders.map(Reader::claimant), waiters.map(Reader::claimant)) }

private fun Reader.claimant(): LockClaimant =
    LockClaimantMessage(this).run { LockClaimant(key, lease, FencingToken(epoch, revision), permits.toInt(), description) }

internal fun Reader.jobs(): List<JobStatus> = JobsMessage(this).jobs.map(::JobMessage).map { job ->
    val lastSuccess = job.lastSuccessMs.takeIf { it != 0L }?.let(Instant::ofEpochMilli)
    JobStatus(job.name, LastRunMessage(checkNotNull(job.lastRun)).record(), lastSuccess, job.missed.map(Reader::missedRun))
}

private fun Reader.missedRun(): MissedRun =
    MissedRunMessage(this).run { MissedRun(Instant.ofEpochMilli(scheduledMs), MissReason.valueOf(reason.uppercase())) }
