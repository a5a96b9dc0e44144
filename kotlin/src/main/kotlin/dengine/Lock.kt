package dengine

import dengine.internal.Proxyable
import dengine.internal.Reader
import dengine.internal.Request
import dengine.internal.generated.LeaderMessage
import dengine.internal.generated.OperationField.ASK_LEADER
import dengine.internal.generated.OperationField.CAMPAIGN
import dengine.internal.generated.OperationField.NEXT_LEADER
import dengine.internal.generated.OperationField.OBSERVE
import dengine.internal.generated.OperationField.PROCLAIM
import dengine.internal.generated.claim
import dengine.internal.generated.proclaim
import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.flow
import kotlin.time.Duration

/**
 * A fencing token: each holder of a lock, or leader of an election, has a greater token than earlier ones.
 *
 * A process cannot be certain that it still holds a lock when its request reaches another system. Send the token with the
 * request, so that the resource can remember the greatest token and reject smaller ones.
 */
public data class FencingToken(
    /** The restore epoch of the cluster. Comparisons ignore it, and it is 0 in a token that was parsed from one integer. */
    val epoch: Long,
    /** The revision at which the lock or the leadership was claimed. */
    val revision: Long,
) : Comparable<FencingToken> {
    override fun compareTo(other: FencingToken): Int = revision.compareTo(other.revision)

    override fun equals(other: Any?): Boolean = other is FencingToken && revision == other.revision

    override fun hashCode(): Int = revision.hashCode()

    /** The token as one integer, its revision, which fits a signed 64-bit column. */
    override fun toString(): String = revision.toString()

    /** Creates tokens from text. */
    public companion object {
        /**
         * Parses the format of [FencingToken.toString], and the form `epoch.revision` of releases up to 0.8.0.
         *
         * @throws IllegalArgumentException if [text] has any other format
         */
        @JvmStatic
        public fun parse(text: String): FencingToken {
            // The standard parser would accept a sign, and the digits of other scripts.
            val numbers = text.split('.').map { part -> part.takeIf { it.all { digit -> digit in '0'..'9' } }?.toLongOrNull() }
            require(numbers.size <= 2 && null !in numbers) {
                "\"$text\" is not a fencing token: expected an integer, such as 42"
            }
            val (epoch, revision) = (listOf(0L) + numbers.filterNotNull()).takeLast(2)
            return FencingToken(epoch, revision)
        }
    }
}

/** A lock, or a permit of a semaphore, held by this process. */
public class Lock internal constructor(
    resource: Resource,
    /** The fencing token, which is greater than that of every earlier holder. */
    public val token: FencingToken,
    /** The lease behind the lock. Keys attached to it are deleted when the lock ends. */
    public val lease: Long,
    /**
     * The condition that the lock is still held, for a transaction of a client with the same namespace. The store then rejects
     * the writes of a former holder.
     */
    public val stillHeld: Condition,
) : Held(resource) {
    /**
     * Runs [work], and releases the lock afterwards. If the lock is lost meanwhile, the work is cancelled, and this fails with
     * [ErrorKind.LEASE_NOT_FOUND]. A lock has one block: a second one throws [IllegalStateException].
     */
    public suspend fun <T> use(work: suspend (Lock) -> T): T = during(work)

    /** Like [release], but in the background and without an error. If the release fails, the lock expires after its TTL. */
    public fun close(): Unit = discard()

    /**
     * Releases the lock, and returns once other clients can acquire it. [timeout] is 5 seconds unless set. After an error, call
     * it again to retry.
     */
    public suspend fun release(timeout: Duration? = null) {
        giveUp(timeout)
    }
}

/** An election, in which at most one candidate leads at a time. */
@Proxyable
public class Election internal constructor(private val client: Client, private val name: ByteArray) {
    /**
     * Waits until this candidate is elected, at most for [timeout] if that is set. Other clients can see its [value]. If this
     * process dies, the next candidate is elected after [ttl] (default: 10 seconds).
     */
    public suspend fun campaign(value: String = "", ttl: Duration? = null, timeout: Duration? = null): Leadership =
        campaign(value.encodeToByteArray(), ttl, timeout)

    /** Like the other overload, with arbitrary bytes as the value. */
    public suspend fun campaign(value: ByteArray, ttl: Duration? = null, timeout: Duration? = null): Leadership =
        client.open(CAMPAIGN, timeout, claiming(name, value, ttl)) { resource, opened ->
            Leadership(resource, opened.token, opened.lease, opened.stillHeld)
        }

    /**
     * Leads for one term: waits until this candidate is elected, runs [work], and resigns. If the leadership is lost meanwhile,
     * the work is cancelled, and this fails with [ErrorKind.LEASE_NOT_FOUND]. [keepLeading] campaigns again instead.
     */
    public suspend fun <T> withLeadership(
        value: String = "",
        ttl: Duration? = null,
        timeout: Duration? = null,
        work: suspend (Leadership) -> T,
    ): T = campaign(value, ttl, timeout).during(work)

    /**
     * Runs [work] whenever this process is the leader, until the work returns. [value] and [ttl] are those of [campaign].
     *
     * - It waits for a cluster that is unavailable, also at the start.
     * - After a loss, it cancels the work, waits for it, and campaigns again.
     * - If the work throws an exception, it logs that, resigns, and campaigns again after a pause that grows from 1 to 30 seconds.
     * - If the coroutine is cancelled or the client closes, it cancels the work, waits for it, and resigns.
     *
     * It fails only with an error that cannot pass, such as [ErrorKind.INVALID_ARGUMENT] or [ErrorKind.WRONG_CLUSTER].
     *
     * @return the result of the work, or `null` if the client was closed first
     */
    public suspend fun <T> keepLeading(value: String = "", ttl: Duration? = null, work: suspend (Leadership) -> T): T? =
        client.keepLeading(name, value.encodeToByteArray(), ttl, work)

    /** The current leader, or `null` if there is no leader. */
    public suspend fun leader(timeout: Duration? = null): ElectionLeader? =
        client.ask(ASK_LEADER, timeout, claiming(name), Reader::leader)

    /**
     * Emits the current leader and then each new one, or `null` while there is no leader. A leader that was replaced quickly may
     * be skipped.
     */
    public fun observe(): Flow<ElectionLeader?> = flow {
        observer(timeout = null).use { while (true) emit(it.next()) }
    }

    internal suspend fun observer(timeout: Duration?): ElectionObserver =
        client.open(OBSERVE, timeout, claiming(name)) { resource, _ -> ElectionObserver(resource) }
}

/** The leaders of an election, one after the other. */
internal class ElectionObserver(private val resource: Resource) : AutoCloseable by resource {
    suspend fun next(): ElectionLeader? = resource.ask(NEXT_LEADER, null, Reader::leader)
}

/** The leader of an election. */
public data class ElectionLeader internal constructor(
    /** The value that the leader published, such as its address. */
    val value: Bytes,
    /** The fencing token, which is greater than that of every earlier leader. */
    val token: FencingToken,
)

/** A leadership held by this process. */
public class Leadership internal constructor(
    resource: Resource,
    /** The fencing token, which is greater than that of every earlier leader. */
    public val token: FencingToken,
    /** The lease behind the leadership. Keys attached to it are deleted when the leadership ends. */
    public val lease: Long,
    /**
     * The condition that this process still leads, for a transaction of a client with the same namespace. The store then rejects
     * the writes of a deposed leader.
     */
    public val stillLeads: Condition,
) : Held(resource) {
    /**
     * Runs [work], and resigns afterwards. If the leadership is lost meanwhile, the work is cancelled, and this fails with
     * [ErrorKind.LEASE_NOT_FOUND]. A leadership has one block: a second one throws [IllegalStateException].
     */
    public suspend fun <T> use(work: suspend (Leadership) -> T): T = during(work)

    /** Like [resign], but in the background and without an error. If that fails, the leadership expires after its TTL. */
    public fun close(): Unit = discard()

    /** Publishes a new value to the observers. [timeout] is the client's [ClientOptions.callTimeout] unless set. */
    public suspend fun proclaim(value: String, timeout: Duration? = null) {
        proclaim(value.encodeToByteArray(), timeout)
    }

    /** Like the other overload, with arbitrary bytes as the value. */
    public suspend fun proclaim(value: ByteArray, timeout: Duration? = null) {
        resource.ask(PROCLAIM, timeout, {}) { proclaim(it, value) }
    }

    /**
     * Resigns, and returns once another candidate can be elected. [timeout] is 5 seconds unless set. After an error, call it
     * again to retry.
     */
    public suspend fun resign(timeout: Duration? = null) {
        giveUp(timeout)
    }
}

internal fun claiming(
    name: ByteArray,
    value: ByteArray = ByteArray(0),
    ttl: Duration? = null,
    now: Boolean = false,
    permits: Int = 1,
    label: String = "",
): Request = {
    claim(name, value, ttl.asTtlMillis, now, permits.coerceAtLeast(0).toLong(), label.encodeToByteArray())
}

/** The TTL for the library, where 0 is the default. */
internal val Duration?.asTtlMillis: Long get() = this?.inWholeMilliseconds?.coerceAtLeast(1) ?: 0

private fun Reader.leader(): ElectionLeader? =
    LeaderMessage(this).run { if (present) ElectionLeader(value, FencingToken(epoch, revision)) else null }
