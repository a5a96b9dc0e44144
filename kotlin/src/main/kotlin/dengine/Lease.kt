package dengine

import dengine.internal.Reader
import dengine.internal.generated.LeaseGrantResponseMessage
import dengine.internal.generated.LeaseSummaryMessage
import dengine.internal.generated.LeaseTimeToLiveResponseMessage
import kotlin.time.Duration
import kotlin.time.Duration.Companion.milliseconds

/** A lease as it was granted or renewed. Keys are attached to it by `lease = id`, and deleted together when it ends. */
public data class Lease internal constructor(
    /** The responding node, and the revision of the store. */
    val header: Header,
    /** The ID of the lease. */
    val id: Long,
    /** The TTL in milliseconds: how long the lease lasts unless it is renewed. */
    val ttlMillis: Long,
) {
    /** The TTL: how long the lease lasts unless it is renewed. */
    val ttl: Duration get() = ttlMillis.milliseconds
}

/** The status of a lease. */
public data class LeaseStatus internal constructor(
    /** The ID of the lease. */
    val id: Long,
    /** The granted TTL, in milliseconds. */
    val ttlMillis: Long,
    /** The remaining TTL, in milliseconds. */
    val remainingMillis: Long,
    /** The number of keys attached to it. */
    val keyCount: Long,
    /** The attached keys, if they were requested. */
    val keys: List<Bytes>,
) {
    /** The granted TTL. */
    val ttl: Duration get() = ttlMillis.milliseconds

    /** The remaining TTL. */
    val remaining: Duration get() = remainingMillis.milliseconds
}

/** A lease that is renewed in the background, however busy this process is. Its block is [Client.withLease]. */
public class KeptLease internal constructor(
    resource: Resource,
    /** The ID of the lease: keys are attached to it by `lease = id`. */
    public val id: Long,
    /** The TTL in milliseconds: how long the lease lasts without a renewal. */
    public val ttlMillis: Long,
) : Held(resource) {
    /** Revokes the lease and deletes its keys. [timeout] is 5 seconds unless set. After an error, call it again to retry. */
    public suspend fun revoke(timeout: Duration? = null) {
        giveUp(timeout)
    }

    /** Stops renewing the lease. Its keys stay until its TTL has passed. */
    public fun close(): Unit = discard()
}

/** The replies to a grant and to a renewal have the same fields. */
internal fun Reader.lease(): Lease = LeaseGrantResponseMessage(this).run { Lease(headerOf(header), lease, ttlMs) }

internal fun Reader.leaseStatus(): LeaseStatus =
    LeaseTimeToLiveResponseMessage(this).run { LeaseStatus(lease, ttlMs, remainingMs, keyCount, keys) }

internal fun Reader.leaseSummary(): LeaseStatus =
    LeaseSummaryMessage(this).run { LeaseStatus(lease, ttlMs, remainingMs, keyCount, emptyList()) }
