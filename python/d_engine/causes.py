"""Generated from proto/vocabulary.toml by `make generate`; change it there."""

import enum


class ErrorCause(enum.Enum):
    """Tells apart errors with the same code, such as a full quota and a full disk."""

    QUOTA_EXCEEDED = 1
    """The store has reached its storage quota, and the write would make it larger."""

    DISK_FULL = 2
    """The disk of a member is nearly full, and the request needs more space."""

    MEMORY_FULL = 3
    """A member has no memory for a larger store."""

    RESPONSE_TOO_LARGE = 4
    """The response would be larger than `answer_bytes_max`."""

    HOST_DENIED = 5
    """The node serves other hosts only over TLS, and with a certificate or a user."""

    LOGIN_THROTTLED = 6
    """Too many authentication attempts from the client's address have failed."""

    LOGIN_OVERLOADED = 7
    """Too many clients are authenticating at the same time."""

    PASSWORD_UNCONFIRMED = 8
    """A member without a quorum finds the password wrong, but may have missed a password change."""

    UNKNOWN_OPERATION = 9
    """The member that received the request does not know its operation."""

    NO_LEADER = 100
    """Members responded, but none of them named a leader in time."""

    LOGIN_TIMED_OUT = 101
    """The login that the request needs did not finish in time."""

    LOGIN_UNAVAILABLE = 102
    """The member could not complete the login that the request needs, for example without a quorum."""

    RUNTIME_STALLED = 103
    """The Tokio runtime in which the Rust client was built is not running."""

    CERTIFICATE_REQUIRED = 104
    """The server asks for a client certificate, and the client has none."""

    CERTIFICATE_REVOKED = 105
    """The server rejected the client certificate, because it is revoked."""

    CERTIFICATE_REJECTED = 106
    """The server rejected the client certificate, for example because it has expired."""

    TLS_FAILED = 107
    """The client rejected the server's certificate, or the TLS settings of the two sides do not match."""

    DNS_FAILED = 108
    """The DNS lookup of a node's host name failed, or has not finished."""

    WRONG_PORT = 109
    """A service that does not speak gRPC responds at the endpoint."""

    HOLD_LOST = 110
    """A lock, a leadership, a job run or a kept lease is no longer held."""
