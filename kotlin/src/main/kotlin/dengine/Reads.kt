package dengine

import dengine.internal.Request
import dengine.internal.Writer
import dengine.internal.generated.ConsistencyValue
import dengine.internal.generated.RangeOrderValue
import dengine.internal.generated.deleteRangeRequest
import dengine.internal.generated.deleteRequest
import dengine.internal.generated.putRequest
import dengine.internal.generated.rangePage
import dengine.internal.generated.rangeRequest
import dengine.internal.generated.readOptions
import kotlin.time.Duration

/** The consistency level of a read: how fresh the result is. */
public enum class Consistency {
    /** Returns the latest committed value, without relying on clocks. */
    LINEARIZABLE,

    /** Returns the latest committed value, as long as clocks run at about the same rate. It is cheaper for the leader. */
    LEASE,

    /** Returns a committed value from any node, which may be stale. */
    EVENTUAL,
}

/** `ReadOptions` of the protocol. */
internal class ReadOptions(val consistency: Consistency?, val minRevision: Long, val revision: Long) {
    fun write(to: Writer) {
        to.readOptions(consistency.number, minRevision, revision)
    }
}

/** Its number in the protocol; 0: the server's default. */
internal val Consistency?.number: Long
    get() = when (this) {
        null -> 0
        Consistency.LINEARIZABLE -> ConsistencyValue.LINEARIZABLE.number
        Consistency.LEASE -> ConsistencyValue.LEASE.number
        Consistency.EVENTUAL -> ConsistencyValue.EVENTUAL.number
    }

internal class RangeRequest(
    val keys: Keys,
    val read: ReadOptions? = null,
    val limit: Long = 0,
    val descending: Boolean = false,
    val keysOnly: Boolean = false,
    val countOnly: Boolean = false,
    val throughCompaction: Boolean = false,
) {
    init {
        require(limit >= 0) { "the limit is $limit keys: it must be 0, for no limit, or more" }
    }

    fun write(to: Writer) {
        val order = if (descending) RangeOrderValue.DESCENDING else RangeOrderValue.ASCENDING
        // A range within a transaction must have no read options.
        to.rangeRequest(keys::write, read?.let { it::write }, limit, order.number, keysOnly, countOnly)
    }

    /** The request for the page at [cursor]. Without [limitPerPage], the [limit] applies to all pages together. */
    fun page(cursor: String?, limitPerPage: Boolean): Request = {
        rangePage(this@RangeRequest::write, cursor.orEmpty().encodeToByteArray(), limitPerPage, throughCompaction)
    }
}

internal fun putting(
    key: ByteArray,
    value: ByteArray,
    lease: Long,
    ttl: Duration?,
    returnPrevious: Boolean,
): Request = {
    // 0 would mean no time to live.
    putRequest(key, value, lease, returnPrevious, ttl?.inWholeMilliseconds?.coerceAtLeast(1) ?: 0)
}

internal fun deleting(key: ByteArray, returnPrevious: Boolean): Request = { deleteRequest(key, returnPrevious) }

internal fun deleting(keys: Keys, returnPrevious: Boolean): Request = {
    deleteRangeRequest(keys::writeForDeletion, returnPrevious)
}
