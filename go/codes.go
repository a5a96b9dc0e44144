// Code generated from proto/vocabulary.toml by `make generate`; change it there. DO NOT EDIT.

package dengine

// What a call can fail with. The message of an [*Error] says what to do about it.
const (
	// The request is malformed or exceeds a fixed limit of the data model.
	ErrInvalidArgument Code = 1
	// The request needs the leader, and this node is not the leader.
	ErrNotLeader Code = 2
	// The cluster has no leader or no quorum, or the node is starting, stopping or unreachable.
	ErrUnavailable Code = 3
	// The request timed out before a response arrived.
	ErrDeadlineExceeded Code = 4
	// A limit or quota is exceeded, such as the request size or the storage quota; the message names it.
	ErrResourceExhausted Code = 5
	// The requested revision has been compacted.
	ErrCompacted Code = 6
	// The requested revision is newer than the current revision.
	ErrFutureRevision Code = 7
	// The node did not reach the requested minimum revision before the deadline.
	ErrBehind Code = 8
	// Leadership was lost after the write was accepted; the next leader may still commit it.
	ErrLeadershipLost Code = 9
	// Permission is denied, or the server's configuration or the cluster's state does not allow the request.
	ErrFailedPrecondition Code = 10
	// The responding node belongs to another cluster or restore epoch, or is not the expected node.
	ErrWrongCluster Code = 11
	// The server does not implement the operation.
	ErrUnsupported Code = 12
	// The node stopped because of an internal error, such as a disk failure, or the client library failed.
	ErrInternal Code = 13
	// The lease does not exist: it has expired, was revoked, or was never granted.
	ErrLeaseNotFound Code = 14
	// A lease with this ID already exists.
	ErrLeaseExists Code = 15
	// The session does not exist: it was idle for longer than its TTL, or was closed.
	ErrSessionExpired Code = 16
	// The request was already processed; its response was acknowledged or too large, and is no longer kept.
	ErrAlreadyAcknowledged Code = 17
	// The caller cancelled the operation.
	ErrCancelled Code = 18
	// Authentication is enabled and the request has no valid credentials.
	ErrUnauthenticated Code = 19
	// The key to increment does not hold a signed 64-bit integer in decimal text.
	ErrNotANumber Code = 20
	// The result of the increment does not fit in a signed 64-bit integer.
	ErrCounterOverflow Code = 21
	// The result of the increment would be below its minimum or above its maximum.
	ErrOutOfBounds Code = 22
	// The client or one of its resources was closed, or the client's runtime has shut down.
	ErrClosed Code = 100
	// The server sent an error code that this version of the client does not know.
	ErrUnrecognized Code = 101
	// The client's queue of operations is full.
	ErrQueueFull Code = 102
	// The client was created before the process forked, and the child process uses it.
	ErrUsedAfterFork Code = 103
	// The lock is already held, and the request does not wait for it.
	ErrLocked Code = 104
	// The condition of a write did not hold, so that write was not made.
	ErrMismatch Code = 105
)

// The code in words; none for one from a newer version.
func (c Code) words() string {
	switch c {
	case ErrInvalidArgument:
		return "invalid argument"
	case ErrNotLeader:
		return "not leader"
	case ErrUnavailable:
		return "unavailable"
	case ErrDeadlineExceeded:
		return "deadline exceeded"
	case ErrResourceExhausted:
		return "resource exhausted"
	case ErrCompacted:
		return "compacted"
	case ErrFutureRevision:
		return "future revision"
	case ErrBehind:
		return "behind"
	case ErrLeadershipLost:
		return "leadership lost"
	case ErrFailedPrecondition:
		return "failed precondition"
	case ErrWrongCluster:
		return "wrong cluster"
	case ErrUnsupported:
		return "unsupported"
	case ErrInternal:
		return "internal"
	case ErrLeaseNotFound:
		return "lease not found"
	case ErrLeaseExists:
		return "lease exists"
	case ErrSessionExpired:
		return "session expired"
	case ErrAlreadyAcknowledged:
		return "already acknowledged"
	case ErrCancelled:
		return "cancelled"
	case ErrUnauthenticated:
		return "unauthenticated"
	case ErrNotANumber:
		return "not a number"
	case ErrCounterOverflow:
		return "counter overflow"
	case ErrOutOfBounds:
		return "out of bounds"
	case ErrClosed:
		return "closed"
	case ErrUnrecognized:
		return "unrecognized"
	case ErrQueueFull:
		return "queue full"
	case ErrUsedAfterFork:
		return "used after fork"
	case ErrLocked:
		return "locked"
	case ErrMismatch:
		return "mismatch"
	default:
		return ""
	}
}
