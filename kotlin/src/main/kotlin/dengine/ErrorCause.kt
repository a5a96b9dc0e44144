// Generated from proto/vocabulary.toml by `make generate`; change it there.

package dengine

/**
 * Tells apart errors with the same code, such as a full quota and a full disk.
 * Later versions add causes, so a `when` needs an `else`.
 */
public enum class ErrorCause(
    /** The same in every language. */
    public val number: Int,
) {
    /** The store has reached its storage quota, and the write would make it larger. */
    QUOTA_EXCEEDED(1),

    /** The disk of a member is nearly full, and the request needs more space. */
    DISK_FULL(2),

    /** A member has no memory for a larger store. */
    MEMORY_FULL(3),

    /** The response would be larger than `answer_bytes_max`. */
    RESPONSE_TOO_LARGE(4),

    /** The node serves other hosts only over TLS, and with a certificate or a user. */
    HOST_DENIED(5),

    /** Too many authentication attempts from the client's address have failed. */
    LOGIN_THROTTLED(6),

    /** Too many clients are authenticating at the same time. */
    LOGIN_OVERLOADED(7),

    /** A member without a quorum finds the password wrong, but may have missed a password change. */
    PASSWORD_UNCONFIRMED(8),

    /** The member that received the request does not know its operation. */
    UNKNOWN_OPERATION(9),

    /** Members responded, but none of them named a leader in time. */
    NO_LEADER(100),

    /** The login that the request needs did not finish in time. */
    LOGIN_TIMED_OUT(101),

    /** The member could not complete the login that the request needs, for example without a quorum. */
    LOGIN_UNAVAILABLE(102),

    /** The Tokio runtime in which the Rust client was built is not running. */
    RUNTIME_STALLED(103),

    /** The server asks for a client certificate, and the client has none. */
    CERTIFICATE_REQUIRED(104),

    /** The server rejected the client certificate, because it is revoked. */
    CERTIFICATE_REVOKED(105),

    /** The server rejected the client certificate, for example because it has expired. */
    CERTIFICATE_REJECTED(106),

    /** The client rejected the server's certificate, or the TLS settings of the two sides do not match. */
    TLS_FAILED(107),

    /** The DNS lookup of a node's host name failed, or has not finished. */
    DNS_FAILED(108),

    /** A service that does not speak gRPC responds at the endpoint. */
    WRONG_PORT(109),

    /** A lock, a leadership, a job run or a kept lease is no longer held. */
    HOLD_LOST(110),
}
