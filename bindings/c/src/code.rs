// Generated from proto/vocabulary.toml by `make generate`; change it there.

//! What functions return that failed.

/// The request is malformed or exceeds a fixed limit of the data model.
pub const D_ENGINE_INVALID_ARGUMENT: i32 = 1;
/// The request needs the leader, and this node is not the leader.
pub const D_ENGINE_NOT_LEADER: i32 = 2;
/// The cluster has no leader or no quorum, or the node is starting, stopping or unreachable.
pub const D_ENGINE_UNAVAILABLE: i32 = 3;
/// The request timed out before a response arrived.
pub const D_ENGINE_DEADLINE_EXCEEDED: i32 = 4;
/// A limit or quota is exceeded, such as the request size or the storage quota; the message names it.
pub const D_ENGINE_RESOURCE_EXHAUSTED: i32 = 5;
/// The requested revision has been compacted.
pub const D_ENGINE_COMPACTED: i32 = 6;
/// The requested revision is newer than the current revision.
pub const D_ENGINE_FUTURE_REVISION: i32 = 7;
/// The node did not reach the requested minimum revision before the deadline.
pub const D_ENGINE_BEHIND: i32 = 8;
/// Leadership was lost after the write was accepted; the next leader may still commit it.
pub const D_ENGINE_LEADERSHIP_LOST: i32 = 9;
/// Permission is denied, or the server's configuration or the cluster's state does not allow the request.
pub const D_ENGINE_FAILED_PRECONDITION: i32 = 10;
/// The responding node belongs to another cluster or restore epoch, or is not the expected node.
pub const D_ENGINE_WRONG_CLUSTER: i32 = 11;
/// The server does not implement the operation.
pub const D_ENGINE_UNSUPPORTED: i32 = 12;
/// The node stopped because of an internal error, such as a disk failure, or the client library failed.
pub const D_ENGINE_INTERNAL: i32 = 13;
/// The lease does not exist: it has expired, was revoked, or was never granted.
pub const D_ENGINE_LEASE_NOT_FOUND: i32 = 14;
/// A lease with this ID already exists.
pub const D_ENGINE_LEASE_EXISTS: i32 = 15;
/// The session does not exist: it was idle for longer than its TTL, or was closed.
pub const D_ENGINE_SESSION_EXPIRED: i32 = 16;
/// The request was already processed; its response was acknowledged or too large, and is no longer kept.
pub const D_ENGINE_ALREADY_ACKNOWLEDGED: i32 = 17;
/// The caller cancelled the operation.
pub const D_ENGINE_CANCELLED: i32 = 18;
/// Authentication is enabled and the request has no valid credentials.
pub const D_ENGINE_UNAUTHENTICATED: i32 = 19;
/// The key to increment does not hold a signed 64-bit integer in decimal text.
pub const D_ENGINE_NOT_A_NUMBER: i32 = 20;
/// The result of the increment does not fit in a signed 64-bit integer.
pub const D_ENGINE_COUNTER_OVERFLOW: i32 = 21;
/// The result of the increment would be below its minimum or above its maximum.
pub const D_ENGINE_OUT_OF_BOUNDS: i32 = 22;
/// The client or one of its resources was closed, or the client's runtime has shut down.
pub const D_ENGINE_CLOSED: i32 = 100;
/// The server sent an error code that this version of the client does not know.
pub const D_ENGINE_UNRECOGNIZED: i32 = 101;
/// The client's queue of operations is full.
pub const D_ENGINE_QUEUE_FULL: i32 = 102;
/// The client was created before the process forked, and the child process uses it.
pub const D_ENGINE_USED_AFTER_FORK: i32 = 103;
/// The lock is already held, and the request does not wait for it.
pub const D_ENGINE_LOCKED: i32 = 104;
/// The condition of a write did not hold, so that write was not made.
pub const D_ENGINE_MISMATCH: i32 = 105;

/// The error has no cause that this version knows.
pub const D_ENGINE_CAUSE_NONE: i32 = 0;
/// The store has reached its storage quota, and the write would make it larger.
pub const D_ENGINE_CAUSE_QUOTA_EXCEEDED: i32 = 1;
/// The disk of a member is nearly full, and the request needs more space.
pub const D_ENGINE_CAUSE_DISK_FULL: i32 = 2;
/// A member has no memory for a larger store.
pub const D_ENGINE_CAUSE_MEMORY_FULL: i32 = 3;
/// The response would be larger than `answer_bytes_max`.
pub const D_ENGINE_CAUSE_RESPONSE_TOO_LARGE: i32 = 4;
/// The node serves other hosts only over TLS, and with a certificate or a user.
pub const D_ENGINE_CAUSE_HOST_DENIED: i32 = 5;
/// Too many authentication attempts from the client's address have failed.
pub const D_ENGINE_CAUSE_LOGIN_THROTTLED: i32 = 6;
/// Too many clients are authenticating at the same time.
pub const D_ENGINE_CAUSE_LOGIN_OVERLOADED: i32 = 7;
/// A member without a quorum finds the password wrong, but may have missed a password change.
pub const D_ENGINE_CAUSE_PASSWORD_UNCONFIRMED: i32 = 8;
/// The member that received the request does not know its operation.
pub const D_ENGINE_CAUSE_UNKNOWN_OPERATION: i32 = 9;
/// Members responded, but none of them named a leader in time.
pub const D_ENGINE_CAUSE_NO_LEADER: i32 = 100;
/// The login that the request needs did not finish in time.
pub const D_ENGINE_CAUSE_LOGIN_TIMED_OUT: i32 = 101;
/// The member could not complete the login that the request needs, for example without a quorum.
pub const D_ENGINE_CAUSE_LOGIN_UNAVAILABLE: i32 = 102;
/// The Tokio runtime in which the Rust client was built is not running.
pub const D_ENGINE_CAUSE_RUNTIME_STALLED: i32 = 103;
/// The server asks for a client certificate, and the client has none.
pub const D_ENGINE_CAUSE_CERTIFICATE_REQUIRED: i32 = 104;
/// The server rejected the client certificate, because it is revoked.
pub const D_ENGINE_CAUSE_CERTIFICATE_REVOKED: i32 = 105;
/// The server rejected the client certificate, for example because it has expired.
pub const D_ENGINE_CAUSE_CERTIFICATE_REJECTED: i32 = 106;
/// The client rejected the server's certificate, or the TLS settings of the two sides do not match.
pub const D_ENGINE_CAUSE_TLS_FAILED: i32 = 107;
/// The DNS lookup of a node's host name failed, or has not finished.
pub const D_ENGINE_CAUSE_DNS_FAILED: i32 = 108;
/// A service that does not speak gRPC responds at the endpoint.
pub const D_ENGINE_CAUSE_WRONG_PORT: i32 = 109;
/// A lock, a leadership, a job run or a kept lease is no longer held.
pub const D_ENGINE_CAUSE_HOLD_LOST: i32 = 110;
