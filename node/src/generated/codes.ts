// Generated from proto/vocabulary.toml by `make generate`; change it there.

/** The error codes, with the numbers that they have in every language. */
export const ERROR_NUMBERS = {
  /** The request is malformed or exceeds a fixed limit of the data model. */
  InvalidArgument: 1,
  /** The request needs the leader, and this node is not the leader. */
  NotLeader: 2,
  /** The cluster has no leader or no quorum, or the node is starting, stopping or unreachable. */
  Unavailable: 3,
  /** The request timed out before a response arrived. */
  DeadlineExceeded: 4,
  /** A limit or quota is exceeded, such as the request size or the storage quota; the message names it. */
  ResourceExhausted: 5,
  /** The requested revision has been compacted. */
  Compacted: 6,
  /** The requested revision is newer than the current revision. */
  FutureRevision: 7,
  /** The node did not reach the requested minimum revision before the deadline. */
  Behind: 8,
  /** Leadership was lost after the write was accepted; the next leader may still commit it. */
  LeadershipLost: 9,
  /** Permission is denied, or the server's configuration or the cluster's state does not allow the request. */
  FailedPrecondition: 10,
  /** The responding node belongs to another cluster or restore epoch, or is not the expected node. */
  WrongCluster: 11,
  /** The server does not implement the operation. */
  Unsupported: 12,
  /** The node stopped because of an internal error, such as a disk failure, or the client library failed. */
  Internal: 13,
  /** The lease does not exist: it has expired, was revoked, or was never granted. */
  LeaseNotFound: 14,
  /** A lease with this ID already exists. */
  LeaseExists: 15,
  /** The session does not exist: it was idle for longer than its TTL, or was closed. */
  SessionExpired: 16,
  /** The request was already processed; its response was acknowledged or too large, and is no longer kept. */
  AlreadyAcknowledged: 17,
  /** The caller cancelled the operation. */
  Cancelled: 18,
  /** Authentication is enabled and the request has no valid credentials. */
  Unauthenticated: 19,
  /** The key to increment does not hold a signed 64-bit integer in decimal text. */
  NotANumber: 20,
  /** The result of the increment does not fit in a signed 64-bit integer. */
  CounterOverflow: 21,
  /** The result of the increment would be below its minimum or above its maximum. */
  OutOfBounds: 22,
  /** The client or one of its resources was closed, or the client's runtime has shut down. */
  Closed: 100,
  /** The server sent an error code that this version of the client does not know. */
  Unrecognized: 101,
  /** The client's queue of operations is full. */
  QueueFull: 102,
  /** The client was created before the process forked, and the child process uses it. */
  UsedAfterFork: 103,
  /** The lock is already held, and the request does not wait for it. */
  Locked: 104,
  /** The condition of a write did not hold, so that write was not made. */
  Mismatch: 105,
} as const;

/** The causes of errors, with the numbers that they have in every language. */
export const CAUSE_NUMBERS = {
  /** The store has reached its storage quota, and the write would make it larger. */
  QuotaExceeded: 1,
  /** The disk of a member is nearly full, and the request needs more space. */
  DiskFull: 2,
  /** A member has no memory for a larger store. */
  MemoryFull: 3,
  /** The response would be larger than `answer_bytes_max`. */
  ResponseTooLarge: 4,
  /** The node serves other hosts only over TLS, and with a certificate or a user. */
  HostDenied: 5,
  /** Too many authentication attempts from the client's address have failed. */
  LoginThrottled: 6,
  /** Too many clients are authenticating at the same time. */
  LoginOverloaded: 7,
  /** A member without a quorum finds the password wrong, but may have missed a password change. */
  PasswordUnconfirmed: 8,
  /** The member that received the request does not know its operation. */
  UnknownOperation: 9,
  /** Members responded, but none of them named a leader in time. */
  NoLeader: 100,
  /** The login that the request needs did not finish in time. */
  LoginTimedOut: 101,
  /** The member could not complete the login that the request needs, for example without a quorum. */
  LoginUnavailable: 102,
  /** The Tokio runtime in which the Rust client was built is not running. */
  RuntimeStalled: 103,
  /** The server asks for a client certificate, and the client has none. */
  CertificateRequired: 104,
  /** The server rejected the client certificate, because it is revoked. */
  CertificateRevoked: 105,
  /** The server rejected the client certificate, for example because it has expired. */
  CertificateRejected: 106,
  /** The client rejected the server's certificate, or the TLS settings of the two sides do not match. */
  TlsFailed: 107,
  /** The DNS lookup of a node's host name failed, or has not finished. */
  DnsFailed: 108,
  /** A service that does not speak gRPC responds at the endpoint. */
  WrongPort: 109,
  /** A lock, a leadership, a job run or a kept lease is no longer held. */
  HoldLost: 110,
} as const;

/** Whether the cluster could not serve the request in time, despite retries. */
export function isOutageCode(code: string): boolean {
  return ["NotLeader", "Unavailable", "DeadlineExceeded", "Behind", "LeadershipLost"].includes(code);
}
