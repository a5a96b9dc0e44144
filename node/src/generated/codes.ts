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

/** Whether the cluster could not serve the request in time, despite retries. */
export function isOutageCode(code: string): boolean {
  return ["NotLeader", "Unavailable", "DeadlineExceeded", "Behind", "LeadershipLost"].includes(code);
}
