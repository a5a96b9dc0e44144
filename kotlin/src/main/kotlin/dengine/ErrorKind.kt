// Generated from proto/vocabulary.toml by `make generate`; change it there.

package dengine

/** What a caller acts on. Later versions add kinds, so a `when` needs an `else`. */
public enum class ErrorKind(
    /** The same in every language. */
    public val number: Int,
) {
    /** The request is malformed or exceeds a fixed limit of the data model. */
    INVALID_ARGUMENT(1),

    /** The request needs the leader, and this node is not the leader. */
    NOT_LEADER(2),

    /** The cluster has no leader or no quorum, or the node is starting, stopping or unreachable. */
    UNAVAILABLE(3),

    /** The request timed out before a response arrived. */
    DEADLINE_EXCEEDED(4),

    /** A limit or quota is exceeded, such as the request size or the storage quota; the message names it. */
    RESOURCE_EXHAUSTED(5),

    /** The requested revision has been compacted. */
    COMPACTED(6),

    /** The requested revision is newer than the current revision. */
    FUTURE_REVISION(7),

    /** The node did not reach the requested minimum revision before the deadline. */
    BEHIND(8),

    /** Leadership was lost after the write was accepted; the next leader may still commit it. */
    LEADERSHIP_LOST(9),

    /** Permission is denied, or the server's configuration or the cluster's state does not allow the request. */
    FAILED_PRECONDITION(10),

    /** The responding node belongs to another cluster or restore epoch, or is not the expected node. */
    WRONG_CLUSTER(11),

    /** The server does not implement the operation. */
    UNSUPPORTED(12),

    /** The node stopped because of an internal error, such as a disk failure, or the client library failed. */
    INTERNAL(13),

    /** The lease does not exist: it has expired, was revoked, or was never granted. */
    LEASE_NOT_FOUND(14),

    /** A lease with this ID already exists. */
    LEASE_EXISTS(15),

    /** The session does not exist: it was idle for longer than its TTL, or was closed. */
    SESSION_EXPIRED(16),

    /** The request was already processed; its response was acknowledged or too large, and is no longer kept. */
    ALREADY_ACKNOWLEDGED(17),

    /** The caller cancelled the operation. */
    CANCELLED(18),

    /** Authentication is enabled and the request has no valid credentials. */
    UNAUTHENTICATED(19),

    /** The key to increment does not hold a signed 64-bit integer in decimal text. */
    NOT_A_NUMBER(20),

    /** The result of the increment does not fit in a signed 64-bit integer. */
    COUNTER_OVERFLOW(21),

    /** The result of the increment would be below its minimum or above its maximum. */
    OUT_OF_BOUNDS(22),

    /** The client or one of its resources was closed, or the client's runtime has shut down. */
    CLOSED(100),

    /** The server sent an error code that this version of the client does not know. */
    UNRECOGNIZED(101),

    /** The client's queue of operations is full. */
    QUEUE_FULL(102),

    /** The client was created before the process forked, and the child process uses it. */
    USED_AFTER_FORK(103),

    /** The lock is already held, and the request does not wait for it. */
    LOCKED(104),

    /** The condition of a write did not hold, so that write was not made. */
    MISMATCH(105),

    ;

    /** Whether the cluster could not serve the request in time, despite retries. */
    internal val isOutage: Boolean
        get() = this in setOf(NOT_LEADER, UNAVAILABLE, DEADLINE_EXCEEDED, BEHIND, LEADERSHIP_LOST)

    internal companion object {
        fun of(number: Int): ErrorKind = entries.find { it.number == number } ?: UNRECOGNIZED
    }
}
