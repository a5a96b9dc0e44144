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
