// Generated from proto/vocabulary.toml by `make generate`; change it there.

/// The kind of an error, which a caller acts on. All languages share the kinds; some never occur in Rust.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request is malformed or exceeds a fixed limit of the data model.
    InvalidArgument,
    /// The request needs the leader, and this node is not the leader.
    NotLeader,
    /// The cluster has no leader or no quorum, or the node is starting, stopping or unreachable.
    Unavailable,
    /// The request timed out before a response arrived.
    DeadlineExceeded,
    /// A limit or quota is exceeded, such as the request size or the storage quota; the message names it.
    ResourceExhausted,
    /// The requested revision has been compacted.
    Compacted,
    /// The requested revision is newer than the current revision.
    FutureRevision,
    /// The node did not reach the requested minimum revision before the deadline.
    Behind,
    /// Leadership was lost after the write was accepted; the next leader may still commit it.
    LeadershipLost,
    /// Permission is denied, or the server's configuration or the cluster's state does not allow the request.
    FailedPrecondition,
    /// The responding node belongs to another cluster or restore epoch, or is not the expected node.
    WrongCluster,
    /// The server does not implement the operation.
    Unsupported,
    /// The node stopped because of an internal error, such as a disk failure, or the client library failed.
    Internal,
    /// The lease does not exist: it has expired, was revoked, or was never granted.
    LeaseNotFound,
    /// A lease with this ID already exists.
    LeaseExists,
    /// The session does not exist: it was idle for longer than its TTL, or was closed.
    SessionExpired,
    /// The request was already processed; its response was acknowledged or too large, and is no longer kept.
    AlreadyAcknowledged,
    /// The caller cancelled the operation.
    Cancelled,
    /// Authentication is enabled and the request has no valid credentials.
    Unauthenticated,
    /// The key to increment does not hold a signed 64-bit integer in decimal text.
    NotANumber,
    /// The result of the increment does not fit in a signed 64-bit integer.
    CounterOverflow,
    /// The result of the increment would be below its minimum or above its maximum.
    OutOfBounds,
    /// The client or one of its resources was closed, or the client's runtime has shut down.
    Closed,
    /// The server sent an error code that this version of the client does not know.
    Unrecognized,
    /// The client's queue of operations is full.
    QueueFull,
    /// The client was created before the process forked, and the child process uses it.
    UsedAfterFork,
    /// The lock is already held, and the request does not wait for it.
    Locked,
    /// The condition of a write did not hold, so that write was not made.
    Mismatch,
}

impl ErrorKind {
    /// Each of them, by ascending number.
    pub const ALL: &'static [Self] = &[
        Self::InvalidArgument,
        Self::NotLeader,
        Self::Unavailable,
        Self::DeadlineExceeded,
        Self::ResourceExhausted,
        Self::Compacted,
        Self::FutureRevision,
        Self::Behind,
        Self::LeadershipLost,
        Self::FailedPrecondition,
        Self::WrongCluster,
        Self::Unsupported,
        Self::Internal,
        Self::LeaseNotFound,
        Self::LeaseExists,
        Self::SessionExpired,
        Self::AlreadyAcknowledged,
        Self::Cancelled,
        Self::Unauthenticated,
        Self::NotANumber,
        Self::CounterOverflow,
        Self::OutOfBounds,
        Self::Closed,
        Self::Unrecognized,
        Self::QueueFull,
        Self::UsedAfterFork,
        Self::Locked,
        Self::Mismatch,
    ];

    /// The number, the same in every language; never reused. From 100 on it is of what only clients meet.
    #[must_use]
    pub fn number(self) -> i32 {
        match self {
            Self::InvalidArgument => 1,
            Self::NotLeader => 2,
            Self::Unavailable => 3,
            Self::DeadlineExceeded => 4,
            Self::ResourceExhausted => 5,
            Self::Compacted => 6,
            Self::FutureRevision => 7,
            Self::Behind => 8,
            Self::LeadershipLost => 9,
            Self::FailedPrecondition => 10,
            Self::WrongCluster => 11,
            Self::Unsupported => 12,
            Self::Internal => 13,
            Self::LeaseNotFound => 14,
            Self::LeaseExists => 15,
            Self::SessionExpired => 16,
            Self::AlreadyAcknowledged => 17,
            Self::Cancelled => 18,
            Self::Unauthenticated => 19,
            Self::NotANumber => 20,
            Self::CounterOverflow => 21,
            Self::OutOfBounds => 22,
            Self::Closed => 100,
            Self::Unrecognized => 101,
            Self::QueueFull => 102,
            Self::UsedAfterFork => 103,
            Self::Locked => 104,
            Self::Mismatch => 105,
        }
    }

    /// The name, the same in every language.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::InvalidArgument => "InvalidArgument",
            Self::NotLeader => "NotLeader",
            Self::Unavailable => "Unavailable",
            Self::DeadlineExceeded => "DeadlineExceeded",
            Self::ResourceExhausted => "ResourceExhausted",
            Self::Compacted => "Compacted",
            Self::FutureRevision => "FutureRevision",
            Self::Behind => "Behind",
            Self::LeadershipLost => "LeadershipLost",
            Self::FailedPrecondition => "FailedPrecondition",
            Self::WrongCluster => "WrongCluster",
            Self::Unsupported => "Unsupported",
            Self::Internal => "Internal",
            Self::LeaseNotFound => "LeaseNotFound",
            Self::LeaseExists => "LeaseExists",
            Self::SessionExpired => "SessionExpired",
            Self::AlreadyAcknowledged => "AlreadyAcknowledged",
            Self::Cancelled => "Cancelled",
            Self::Unauthenticated => "Unauthenticated",
            Self::NotANumber => "NotANumber",
            Self::CounterOverflow => "CounterOverflow",
            Self::OutOfBounds => "OutOfBounds",
            Self::Closed => "Closed",
            Self::Unrecognized => "Unrecognized",
            Self::QueueFull => "QueueFull",
            Self::UsedAfterFork => "UsedAfterFork",
            Self::Locked => "Locked",
            Self::Mismatch => "Mismatch",
        }
    }

    /// The suggested remedy, in one sentence.
    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            Self::InvalidArgument => "Correct the argument that the message names.",
            Self::NotLeader => "Send the request to the leader, or to another member if no leader is known.",
            Self::Unavailable => {
                "Retry with backoff. If the error persists, check that a quorum of members is running and reachable."
            }
            Self::DeadlineExceeded => {
                "Use a longer timeout. If the outcome is unknown, read the key before writing again."
            }
            Self::ResourceExhausted => {
                "Stay below the limit that the message names. If the cluster is overloaded, retry with backoff."
            }
            Self::Compacted => "Read at the oldest revision that is still available, or at the current revision.",
            Self::FutureRevision => "Read at a revision that the server has returned.",
            Self::Behind => "Read from another node, or use a longer timeout.",
            Self::LeadershipLost => "Read the key before writing again.",
            Self::FailedPrecondition => {
                "Retrying will not help until the condition that the message names has changed."
            }
            Self::WrongCluster => {
                "Check that all endpoints belong to one cluster. If the cluster was restored or recreated, for example by a restart with --dev, create a new client or restart the application."
            }
            Self::Unsupported => "Upgrade the server to a version that has the operation.",
            Self::Internal => "Check the node's log. The other members keep serving requests.",
            Self::LeaseNotFound => "Grant a new lease and attach the keys to it.",
            Self::LeaseExists => "Choose another ID, or let the server choose one.",
            Self::SessionExpired => {
                "If the request was a retry, read the key before writing again. Register a new session for further requests."
            }
            Self::AlreadyAcknowledged => {
                "Check the outcome, and do not retry a request after acknowledging its response."
            }
            Self::Cancelled => "No action is needed: the caller cancelled the request.",
            Self::Unauthenticated => "Configure the client with a valid password, token or certificate.",
            Self::NotANumber => "Put a decimal integer into the key, delete the key, or increment another key.",
            Self::CounterOverflow => "Use a smaller delta, or reset the counter.",
            Self::OutOfBounds => "Retry after the counter has changed or expired, or use another delta or bound.",
            Self::Closed => "Open the resource again. If the client was closed, create a new client.",
            Self::Unrecognized => "Upgrade the client to the version of the server.",
            Self::QueueFull => "Drain responses from the queue, or keep fewer operations in flight.",
            Self::UsedAfterFork => "Create a new client in the child process.",
            Self::Locked => "Leave the work to the lock holder, or wait for the lock.",
            Self::Mismatch => "Read the key again, and retry if the write is still needed.",
        }
    }

    /// The one of a number; `None` for one from a newer version.
    #[must_use]
    pub fn from_number(number: i32) -> Option<Self> {
        Self::ALL.iter().copied().find(|known| known.number() == number)
    }
}

impl ErrorKind {
    /// Whether the cluster could not serve the request in time, despite retries.
    #[must_use]
    pub fn is_outage(self) -> bool {
        matches!(
            self,
            Self::NotLeader | Self::Unavailable | Self::DeadlineExceeded | Self::Behind | Self::LeadershipLost
        )
    }
}
