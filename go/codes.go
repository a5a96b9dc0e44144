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

// The causes of an [*Error].
const (
	// The error has no cause that this version knows.
	CauseNone Cause = 0
	// The store has reached its storage quota, and the write would make it larger.
	CauseQuotaExceeded Cause = 1
	// The disk of a member is nearly full, and the request needs more space.
	CauseDiskFull Cause = 2
	// A member has no memory for a larger store.
	CauseMemoryFull Cause = 3
	// The response would be larger than `answer_bytes_max`.
	CauseResponseTooLarge Cause = 4
	// The node serves other hosts only over TLS, and with a certificate or a user.
	CauseHostDenied Cause = 5
	// Too many authentication attempts from the client's address have failed.
	CauseLoginThrottled Cause = 6
	// Too many clients are authenticating at the same time.
	CauseLoginOverloaded Cause = 7
	// A member without a quorum finds the password wrong, but may have missed a password change.
	CausePasswordUnconfirmed Cause = 8
	// The member that received the request does not know its operation.
	CauseUnknownOperation Cause = 9
	// Members responded, but none of them named a leader in time.
	CauseNoLeader Cause = 100
	// The login that the request needs did not finish in time.
	CauseLoginTimedOut Cause = 101
	// The member could not complete the login that the request needs, for example without a quorum.
	CauseLoginUnavailable Cause = 102
	// The Tokio runtime in which the Rust client was built is not running.
	CauseRuntimeStalled Cause = 103
	// The server asks for a client certificate, and the client has none.
	CauseCertificateRequired Cause = 104
	// The server rejected the client certificate, because it is revoked.
	CauseCertificateRevoked Cause = 105
	// The server rejected the client certificate, for example because it has expired.
	CauseCertificateRejected Cause = 106
	// The client rejected the server's certificate, or the TLS settings of the two sides do not match.
	CauseTlsFailed Cause = 107
	// The DNS lookup of a node's host name failed, or has not finished.
	CauseDnsFailed Cause = 108
	// A service that does not speak gRPC responds at the endpoint.
	CauseWrongPort Cause = 109
	// A lock, a leadership, a job run or a kept lease is no longer held.
	CauseHoldLost Cause = 110
)

// String returns the cause in words.
func (c Cause) String() string {
	switch c {
	case CauseQuotaExceeded:
		return "quota exceeded"
	case CauseDiskFull:
		return "disk full"
	case CauseMemoryFull:
		return "memory full"
	case CauseResponseTooLarge:
		return "response too large"
	case CauseHostDenied:
		return "host denied"
	case CauseLoginThrottled:
		return "login throttled"
	case CauseLoginOverloaded:
		return "login overloaded"
	case CausePasswordUnconfirmed:
		return "password unconfirmed"
	case CauseUnknownOperation:
		return "unknown operation"
	case CauseNoLeader:
		return "no leader"
	case CauseLoginTimedOut:
		return "login timed out"
	case CauseLoginUnavailable:
		return "login unavailable"
	case CauseRuntimeStalled:
		return "runtime stalled"
	case CauseCertificateRequired:
		return "certificate required"
	case CauseCertificateRevoked:
		return "certificate revoked"
	case CauseCertificateRejected:
		return "certificate rejected"
	case CauseTlsFailed:
		return "tls failed"
	case CauseDnsFailed:
		return "dns failed"
	case CauseWrongPort:
		return "wrong port"
	case CauseHoldLost:
		return "hold lost"
	default:
		return "none"
	}
}
