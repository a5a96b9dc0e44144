// Generated from proto/vocabulary.toml by `make generate`; change it there.

use crate::RetryWhere;

/// Why a server refused a request. A code exists only if a caller would act differently on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorCode {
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
}

impl ErrorCode {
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
    ];

    /// The number, the same in every language; never reused. From 100 on it is of what only clients meet.
    #[must_use]
    pub const fn number(self) -> i32 {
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
        }
    }

    /// The name, the same in every language.
    #[must_use]
    pub const fn name(self) -> &'static str {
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
        }
    }

    /// The suggested remedy, in one sentence.
    #[must_use]
    pub const fn remedy(self) -> &'static str {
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
        }
    }

    /// What happened, in one sentence.
    #[must_use]
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::InvalidArgument => "The request is malformed or exceeds a fixed limit of the data model.",
            Self::NotLeader => "The request needs the leader, and this node is not the leader.",
            Self::Unavailable => {
                "The cluster has no leader or no quorum, or the node is starting, stopping or unreachable."
            }
            Self::DeadlineExceeded => "The request timed out before a response arrived.",
            Self::ResourceExhausted => {
                "A limit or quota is exceeded, such as the request size or the storage quota; the message names it."
            }
            Self::Compacted => "The requested revision has been compacted.",
            Self::FutureRevision => "The requested revision is newer than the current revision.",
            Self::Behind => "The node did not reach the requested minimum revision before the deadline.",
            Self::LeadershipLost => {
                "Leadership was lost after the write was accepted; the next leader may still commit it."
            }
            Self::FailedPrecondition => {
                "Permission is denied, or the server's configuration or the cluster's state does not allow the request."
            }
            Self::WrongCluster => {
                "The responding node belongs to another cluster or restore epoch, or is not the expected node."
            }
            Self::Unsupported => "The server does not implement the operation.",
            Self::Internal => {
                "The node stopped because of an internal error, such as a disk failure, or the client library failed."
            }
            Self::LeaseNotFound => "The lease does not exist: it has expired, was revoked, or was never granted.",
            Self::LeaseExists => "A lease with this ID already exists.",
            Self::SessionExpired => "The session does not exist: it was idle for longer than its TTL, or was closed.",
            Self::AlreadyAcknowledged => {
                "The request was already processed; its response was acknowledged or too large, and is no longer kept."
            }
            Self::Cancelled => "The caller cancelled the operation.",
            Self::Unauthenticated => "Authentication is enabled and the request has no valid credentials.",
            Self::NotANumber => "The key to increment does not hold a signed 64-bit integer in decimal text.",
            Self::CounterOverflow => "The result of the increment does not fit in a signed 64-bit integer.",
            Self::OutOfBounds => "The result of the increment would be below its minimum or above its maximum.",
        }
    }

    /// The gRPC status code that carries it.
    #[must_use]
    pub fn grpc(self) -> tonic::Code {
        match self {
            Self::InvalidArgument => tonic::Code::InvalidArgument,
            Self::NotLeader => tonic::Code::Unavailable,
            Self::Unavailable => tonic::Code::Unavailable,
            Self::DeadlineExceeded => tonic::Code::DeadlineExceeded,
            Self::ResourceExhausted => tonic::Code::ResourceExhausted,
            Self::Compacted => tonic::Code::OutOfRange,
            Self::FutureRevision => tonic::Code::OutOfRange,
            Self::Behind => tonic::Code::Unavailable,
            Self::LeadershipLost => tonic::Code::Aborted,
            Self::FailedPrecondition => tonic::Code::FailedPrecondition,
            Self::WrongCluster => tonic::Code::FailedPrecondition,
            Self::Unsupported => tonic::Code::Unimplemented,
            Self::Internal => tonic::Code::Internal,
            Self::LeaseNotFound => tonic::Code::NotFound,
            Self::LeaseExists => tonic::Code::AlreadyExists,
            Self::SessionExpired => tonic::Code::FailedPrecondition,
            Self::AlreadyAcknowledged => tonic::Code::FailedPrecondition,
            Self::Cancelled => tonic::Code::Cancelled,
            Self::Unauthenticated => tonic::Code::Unauthenticated,
            Self::NotANumber => tonic::Code::FailedPrecondition,
            Self::CounterOverflow => tonic::Code::OutOfRange,
            Self::OutOfBounds => tonic::Code::OutOfRange,
        }
    }

    /// Where the same request may be sent again, its outcome permitting.
    #[must_use]
    pub fn retry(self) -> RetryWhere {
        match self {
            Self::InvalidArgument => RetryWhere::Never,
            Self::NotLeader => RetryWhere::Leader,
            Self::Unavailable => RetryWhere::Leader,
            Self::DeadlineExceeded => RetryWhere::Here,
            Self::ResourceExhausted => RetryWhere::Here,
            Self::Compacted => RetryWhere::Never,
            Self::FutureRevision => RetryWhere::Never,
            Self::Behind => RetryWhere::Leader,
            Self::LeadershipLost => RetryWhere::Never,
            Self::FailedPrecondition => RetryWhere::Never,
            Self::WrongCluster => RetryWhere::Never,
            Self::Unsupported => RetryWhere::Never,
            Self::Internal => RetryWhere::Never,
            Self::LeaseNotFound => RetryWhere::Never,
            Self::LeaseExists => RetryWhere::Never,
            Self::SessionExpired => RetryWhere::Never,
            Self::AlreadyAcknowledged => RetryWhere::Never,
            Self::Cancelled => RetryWhere::Never,
            Self::Unauthenticated => RetryWhere::Never,
            Self::NotANumber => RetryWhere::Never,
            Self::CounterOverflow => RetryWhere::Never,
            Self::OutOfBounds => RetryWhere::Never,
        }
    }

    /// The one of a number; `None` for one from a newer version.
    #[must_use]
    pub fn from_number(number: i32) -> Option<Self> {
        Self::ALL.iter().copied().find(|known| known.number() == number)
    }
}

/// Tells apart errors with the same code, such as a full quota and a full disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorCause {
    /// The store has reached its storage quota, and the write would make it larger.
    QuotaExceeded,
    /// The disk of a member is nearly full, and the request needs more space.
    DiskFull,
    /// A member has no memory for a larger store.
    MemoryFull,
    /// The response would be larger than `answer_bytes_max`.
    ResponseTooLarge,
    /// The node serves other hosts only over TLS, and with a certificate or a user.
    HostDenied,
    /// Too many authentication attempts from the client's address have failed.
    LoginThrottled,
    /// Too many clients are authenticating at the same time.
    LoginOverloaded,
    /// A member without a quorum finds the password wrong, but may have missed a password change.
    PasswordUnconfirmed,
    /// The member that received the request does not know its operation.
    UnknownOperation,
    /// Members responded, but none of them named a leader in time.
    NoLeader,
    /// The login that the request needs did not finish in time.
    LoginTimedOut,
    /// The member could not complete the login that the request needs, for example without a quorum.
    LoginUnavailable,
    /// The Tokio runtime in which the Rust client was built is not running.
    RuntimeStalled,
    /// The server asks for a client certificate, and the client has none.
    CertificateRequired,
    /// The server rejected the client certificate, because it is revoked.
    CertificateRevoked,
    /// The server rejected the client certificate, for example because it has expired.
    CertificateRejected,
    /// The client rejected the server's certificate, or the TLS settings of the two sides do not match.
    TlsFailed,
    /// The DNS lookup of a node's host name failed, or has not finished.
    DnsFailed,
    /// A service that does not speak gRPC responds at the endpoint.
    WrongPort,
    /// A lock, a leadership, a job run or a kept lease is no longer held.
    HoldLost,
}

impl ErrorCause {
    /// Each of them, by ascending number.
    pub const ALL: &'static [Self] = &[
        Self::QuotaExceeded,
        Self::DiskFull,
        Self::MemoryFull,
        Self::ResponseTooLarge,
        Self::HostDenied,
        Self::LoginThrottled,
        Self::LoginOverloaded,
        Self::PasswordUnconfirmed,
        Self::UnknownOperation,
        Self::NoLeader,
        Self::LoginTimedOut,
        Self::LoginUnavailable,
        Self::RuntimeStalled,
        Self::CertificateRequired,
        Self::CertificateRevoked,
        Self::CertificateRejected,
        Self::TlsFailed,
        Self::DnsFailed,
        Self::WrongPort,
        Self::HoldLost,
    ];

    /// The number, the same in every language; never reused. From 100 on it is of what only clients meet.
    #[must_use]
    pub const fn number(self) -> i32 {
        match self {
            Self::QuotaExceeded => 1,
            Self::DiskFull => 2,
            Self::MemoryFull => 3,
            Self::ResponseTooLarge => 4,
            Self::HostDenied => 5,
            Self::LoginThrottled => 6,
            Self::LoginOverloaded => 7,
            Self::PasswordUnconfirmed => 8,
            Self::UnknownOperation => 9,
            Self::NoLeader => 100,
            Self::LoginTimedOut => 101,
            Self::LoginUnavailable => 102,
            Self::RuntimeStalled => 103,
            Self::CertificateRequired => 104,
            Self::CertificateRevoked => 105,
            Self::CertificateRejected => 106,
            Self::TlsFailed => 107,
            Self::DnsFailed => 108,
            Self::WrongPort => 109,
            Self::HoldLost => 110,
        }
    }

    /// The name, the same in every language.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::QuotaExceeded => "QuotaExceeded",
            Self::DiskFull => "DiskFull",
            Self::MemoryFull => "MemoryFull",
            Self::ResponseTooLarge => "ResponseTooLarge",
            Self::HostDenied => "HostDenied",
            Self::LoginThrottled => "LoginThrottled",
            Self::LoginOverloaded => "LoginOverloaded",
            Self::PasswordUnconfirmed => "PasswordUnconfirmed",
            Self::UnknownOperation => "UnknownOperation",
            Self::NoLeader => "NoLeader",
            Self::LoginTimedOut => "LoginTimedOut",
            Self::LoginUnavailable => "LoginUnavailable",
            Self::RuntimeStalled => "RuntimeStalled",
            Self::CertificateRequired => "CertificateRequired",
            Self::CertificateRevoked => "CertificateRevoked",
            Self::CertificateRejected => "CertificateRejected",
            Self::TlsFailed => "TlsFailed",
            Self::DnsFailed => "DnsFailed",
            Self::WrongPort => "WrongPort",
            Self::HoldLost => "HoldLost",
        }
    }

    /// The suggested remedy, in one sentence.
    #[must_use]
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::QuotaExceeded => "Delete keys, or raise the storage quota (store.max_bytes).",
            Self::DiskFull => "Free disk space on the member that the message names.",
            Self::MemoryFull => "Free memory on the member that the message names, or give it more.",
            Self::ResponseTooLarge => "Read less data in one request.",
            Self::HostDenied => "Connect with TLS and a certificate or a user, or from the node's own host.",
            Self::LoginThrottled => "Correct the passwords of the clients at this address, and retry later.",
            Self::LoginOverloaded => {
                "Retry with backoff: checking a password is slow, so logins queue up when many users log in at once."
            }
            Self::PasswordUnconfirmed => {
                "Check the user name and the password, and that a quorum of members is running and reachable."
            }
            Self::UnknownOperation => {
                "Upgrade the server to a version that has the operation. During a rolling upgrade, another member may have it already."
            }
            Self::NoLeader => {
                "Retry with backoff. If the error persists, check that a quorum of members is running and reachable."
            }
            Self::LoginTimedOut => {
                "Retry with backoff, or use a longer timeout: checking a password is slow, so logins queue up when many users log in at once."
            }
            Self::LoginUnavailable => {
                "Retry with backoff. If the error persists, check that a quorum of members is running and reachable."
            }
            Self::RuntimeStalled => "Keep the client's runtime running.",
            Self::CertificateRequired => "Set a client certificate and its key in the TLS options.",
            Self::CertificateRevoked => "Configure the client with a new certificate and key.",
            Self::CertificateRejected => "Configure the client with a certificate that the server accepts.",
            Self::TlsFailed => "Correct the TLS options or the certificate, as the message says.",
            Self::DnsFailed => "Check the host names of the endpoints and the members, and the name servers.",
            Self::WrongPort => "Check that every endpoint leads to the client port of a member.",
            Self::HoldLost => {
                "Stop the work that depends on it, and check what other clients have changed in the meantime."
            }
        }
    }

    /// The one of a number; `None` for one from a newer version.
    #[must_use]
    pub fn from_number(number: i32) -> Option<Self> {
        Self::ALL.iter().copied().find(|known| known.number() == number)
    }
}

/// Bounds that are part of the protocol.
pub mod limits {
    /// Size in bytes of the encoded keys and values in one response; a get-many or a transaction with a larger response is rejected.
    pub const ANSWER_BYTES_MAX: u64 = 4128768;
    /// Keys in one get-many request.
    pub const GET_MANY_KEYS_MAX: u64 = 1024;
    /// Lowest size limit of the kept history, in bytes.
    pub const HISTORY_BYTES_MIN: u64 = 65536;
    /// Changes in one page of a history; a longer history continues on the next page.
    pub const HISTORY_PAGE_CHANGES_MAX: u64 = 1000;
    /// Size in bytes of the prefix of a history rule; a prefix cannot be empty.
    pub const HISTORY_PREFIX_BYTES_MAX: u64 = 1024;
    /// Maximum retention of a history rule, in milliseconds (100 years).
    pub const HISTORY_RETENTION_MS_MAX: u64 = 3153600000000;
    /// Minimum retention of a history rule, in milliseconds.
    pub const HISTORY_RETENTION_MS_MIN: u64 = 1000;
    /// History rules in a cluster.
    pub const HISTORY_RULES_MAX: u64 = 64;
    /// Size of a key in bytes; a key cannot be empty.
    pub const KEY_BYTES_MAX: u64 = 65536;
    /// Leases in one page of a lease list; a longer list continues on the next page.
    pub const LEASE_PAGE_MAX: u64 = 10000;
    /// Maximum TTL of a lease or a key, in milliseconds (one year).
    pub const LEASE_TTL_MS_MAX: u64 = 31536000000;
    /// Minimum TTL of a lease or a key, in milliseconds.
    pub const LEASE_TTL_MS_MIN: u64 = 100;
    /// Size of a password in bytes.
    pub const PASSWORD_BYTES_MAX: u64 = 72;
    /// Size in bytes of the requests or responses in one pipeline message, unless a single request or response is larger.
    pub const PIPELINE_BATCH_BYTES_MAX: u64 = 1048576;
    /// Size in bytes of one page of a range; a longer result continues on the next page.
    pub const RANGE_PAGE_BYTES_MAX: u64 = 1048576;
    /// Keys in one page of a range; a longer result continues on the next page.
    pub const RANGE_PAGE_KEYS_MAX: u64 = 10000;
    /// Size in bytes of an encoded request, including its keys and values.
    pub const REQUEST_BYTES_MAX: u64 = 1572864;
    /// Permissions granted to one role.
    pub const ROLE_GRANTS_MAX: u64 = 1000;
    /// Size in bytes of a response that a session keeps for retries; for a larger response it records only that the request was processed.
    pub const SESSION_ANSWER_BYTES_MAX: u64 = 65536;
    /// Total size in bytes of the responses that a session keeps; further requests are rejected until some responses are acknowledged.
    pub const SESSION_ANSWERS_BYTES_MAX: u64 = 4194304;
    /// Maximum TTL of a session, in milliseconds (one hour).
    pub const SESSION_TTL_MS_MAX: u64 = 3600000;
    /// Minimum TTL of a session, in milliseconds.
    pub const SESSION_TTL_MS_MIN: u64 = 1000;
    /// Sequence numbers that a session may use above the last acknowledged one.
    pub const SESSION_WINDOW_CALLS: u64 = 4096;
    /// Sessions in a cluster; new sessions are rejected until one expires or is closed.
    pub const SESSIONS_MAX: u64 = 100000;
    /// Nesting depth of a transaction; a transaction without nesting has depth 1.
    pub const TXN_DEPTH_MAX: u64 = 8;
    /// Operations in a transaction, including comparisons and nested operations.
    pub const TXN_OPERATIONS_MAX: u64 = 128;
    /// Size in bytes of a user name or a role name.
    pub const USER_NAME_BYTES_MAX: u64 = 256;
    /// Roles granted to one user.
    pub const USER_ROLES_MAX: u64 = 100;
    /// Users in a cluster; the same limit applies to roles.
    pub const USERS_MAX: u64 = 10000;
}

/// Defaults of options that every language's client has.
pub mod defaults {
    /// Upper bound of the first retry's jittered delay; it doubles with each retry.
    pub const CLIENT_BACKOFF_INITIAL_MS: u64 = 20;
    /// Upper bound of any retry's jittered delay.
    pub const CLIENT_BACKOFF_MAX_MS: u64 = 1000;
    /// Total size in bytes of the requests in flight; further requests wait until their deadline.
    pub const CLIENT_BYTES_IN_FLIGHT_MAX: u64 = 67108864;
    /// Timeout of one request, including all retries.
    pub const CLIENT_CALL_TIMEOUT_MS: u64 = 5000;
    /// Requests in flight at once; further requests wait until their deadline.
    pub const CLIENT_CALLS_IN_FLIGHT_MAX: u64 = 65536;
    /// Time that closing a client gives running work and requests, in milliseconds.
    pub const CLIENT_CLOSE_TIMEOUT_MS: u64 = 5000;
    /// Time after which a request stops waiting for a connection, and tries another node.
    pub const CLIENT_CONNECT_TIMEOUT_MS: u64 = 1000;
    /// TTL of the lease behind a lock or a leadership, in milliseconds.
    pub const CLIENT_LOCK_TTL_MS: u64 = 10000;
    /// Size in bytes at which the kept history drops its oldest changes.
    pub const HISTORY_BYTES: u64 = 268435456;
    /// TTL of a session that does not request one, in milliseconds.
    pub const SESSION_TTL_MS: u64 = 60000;
}
