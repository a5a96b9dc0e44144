//! The errors with which the store rejects a command or a read.

use std::fmt;

use d_engine_proto::{ErrorCode, LeaseId, Revision, SessionId, limits, v1};

use super::access::{AccessError, Denied};
use super::journal::HistoryError;
use super::validation::{CLIENT_CHOSEN_LEASE_ID_MAX, RAISED_REVISION_MAX};
use crate::limits::{PLAN_ANSWER_BYTES_MAX, PLAN_KEYS_MAX};
use crate::storage::StorageError;

/// Why a command or a read was rejected. Each message says what is wrong and what is allowed;
/// [`outcome`](Self::outcome) tells whether the command was applied.
// Sessions cache responses, and members compare their states, sessions included, even while they run different
// versions. So the texts of `LeaseNotFound`, `LeaseExists` and `AnswerTooLarge`, which sessions cache, must never
// change. Nor may the texts of `Compacted` and `FutureRevision`: they are in the error details that the compatibility
// tests in `tests/released` compare.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KvError {
    /// A key is empty.
    #[error("{field} is empty: a key must have 1 to {} bytes", limits::KEY_BYTES_MAX)]
    EmptyKey {
        /// The field of the request.
        field: &'static str,
    },
    /// A key is too long.
    #[error("{field} has {bytes} bytes: a key must have 1 to {} bytes", limits::KEY_BYTES_MAX)]
    KeyTooLong {
        /// The field of the request.
        field: &'static str,
        /// The length of the key.
        bytes: u64,
    },
    /// A required field is missing.
    #[error("{field} is missing")]
    Missing {
        /// The field of the request.
        field: &'static str,
    },
    /// An enum field has a value that the protocol does not define.
    #[error("{field} has the unknown value {number}")]
    UnknownValue {
        /// The field of the request.
        field: &'static str,
        /// The unknown value.
        number: i32,
    },
    /// The end of a range is not greater than its start.
    #[error("the range end {end} must be greater than the range start {start}")]
    RangeReversed {
        /// Start of the range (inclusive).
        start: KeyText,
        /// End of the range (exclusive).
        end: KeyText,
    },
    /// A range sets both `keys_only` and `count_only`.
    #[error("keys_only and count_only are mutually exclusive")]
    KeysOrCount,
    /// A `GetMany` request has too many keys.
    #[error("the request has {keys} keys: at most {} are allowed", limits::GET_MANY_KEYS_MAX)]
    TooManyKeys {
        /// The number of keys requested.
        keys: u64,
    },
    /// Too many operations in one transaction.
    #[error(
        "the transaction has {operations} operations, including comparisons and nested operations: at most {} are \
         allowed",
        limits::TXN_OPERATIONS_MAX
    )]
    TooManyOperations {
        /// The number of operations.
        operations: u64,
    },
    /// A transaction is nested too deeply.
    #[error("the transaction is nested more than {} levels deep", limits::TXN_DEPTH_MAX)]
    NestedTooDeep,
    /// Two puts or increments of one key that could both take effect.
    #[error("the transaction puts or increments {key} twice")]
    TwoPuts {
        /// The key.
        key: KeyText,
    },
    /// Read options are set on a nested request, or on a transaction that writes.
    #[error("read options are only allowed on the outermost request of a read-only transaction")]
    MisplacedReadOptions,
    /// A transaction that writes was sent as a read.
    #[error("the transaction contains writes and cannot be served as a read")]
    NotReadOnly,
    /// A session is set on a request where it would have no effect.
    #[error(
        "session is only allowed on a single write, the outermost request of a transaction, a lease grant or a lease \
         revocation"
    )]
    MisplacedSession,
    /// A put sets both a lease and a TTL.
    #[error("lease and ttl_ms are mutually exclusive")]
    LeaseAndTtl,
    /// A TTL is out of bounds.
    // Clients raise a TTL below 1 ms to 1, because 0 means no TTL. So the message does not quote a value of 1, which
    // the user may never have given.
    #[error(
        "{}: a TTL must be between {min_ms} and {max_ms} milliseconds",
        if *ttl_ms == 1 { "the TTL is too short".to_owned() } else { format!("ttl_ms is {ttl_ms}") }
    )]
    TtlOutOfBounds {
        /// The requested TTL.
        ttl_ms: u64,
        /// The minimum TTL.
        min_ms: u64,
        /// The maximum TTL.
        max_ms: u64,
    },
    /// A lease ID that the client chose is too large.
    #[error("lease is {lease}: a lease id chosen by the client must be at most {CLIENT_CHOSEN_LEASE_ID_MAX}")]
    LeaseIdTooLarge {
        /// The requested ID.
        lease: LeaseId,
    },
    /// The lease does not exist, or is the implicit lease of a key with a TTL.
    #[error("lease {lease} does not exist")]
    LeaseNotFound {
        /// The requested lease.
        lease: LeaseId,
    },
    /// A put should keep the value or the lease of a key, but the key does not exist.
    #[error("the key does not exist, so it has no value or lease to keep")]
    NothingToKeep,
    /// A plan (an etcd transaction) scans too many keys, or its response is too large.
    #[error(
        "the transaction returns more than {PLAN_ANSWER_BYTES_MAX} bytes or scans more than {PLAN_KEYS_MAX} keys: \
         split it into smaller transactions"
    )]
    PlanTooLarge,
    /// As [`PlanTooLarge`](Self::PlanTooLarge), but only together with other plans of the same log entry.
    #[error("concurrent transactions return too much data or scan too many keys: try again")]
    PlansTooLarge,
    /// A lease with this ID already exists.
    #[error("lease {lease} exists already")]
    LeaseExists {
        /// The requested ID.
        lease: LeaseId,
    },
    /// Leases were requested at a past revision.
    #[error("leases can only be read at the current revision: leave revision unset")]
    PastLeases,
    /// The session has expired or was closed.
    #[error("session {session} does not exist: it expired or was closed")]
    SessionExpired {
        /// The requested session.
        session: SessionId,
    },
    /// The limit on the number of sessions is reached.
    #[error(
        "the limit of {} sessions is reached (sessions_max): close unused clients, or wait until their sessions expire",
        limits::SESSIONS_MAX
    )]
    TooManySessions,
    /// The sequence number was already used for a different command.
    #[error("sequence {sequence} was already used for a different command")]
    SequenceReused {
        /// The sequence number of the request.
        sequence: u64,
    },
    /// The client has already acknowledged this sequence number, so any response to it was discarded.
    #[error(
        "sequence {sequence} is already acknowledged: the session has discarded its responses up to \
         {acknowledged_through}"
    )]
    AlreadyAcknowledged {
        /// The sequence number of the request.
        sequence: u64,
        /// The greatest acknowledged sequence number.
        acknowledged_through: u64,
    },
    /// A retried request was applied before, but its response was too large to be cached.
    #[error(
        "sequence {sequence} was applied, but its response exceeded {} bytes and was not cached \
         (session_answer_bytes_max)",
        limits::SESSION_ANSWER_BYTES_MAX
    )]
    AnswerNotKept {
        /// The sequence number of the request.
        sequence: u64,
    },
    /// As [`AnswerNotKept`](Self::AnswerNotKept), for a request with a comparison, which may have changed nothing.
    #[error(
        "sequence {sequence} was processed, but its response exceeded {} bytes and was not cached \
         (session_answer_bytes_max): read the keys to find out whether its comparison succeeded",
        limits::SESSION_ANSWER_BYTES_MAX
    )]
    ComparisonNotKept {
        /// The sequence number of the request.
        sequence: u64,
    },
    /// The write was applied, but its response was dropped: the responses to the writes of its log entry would have
    /// exceeded `ENTRY_ANSWERS_BYTES_MAX` in total.
    #[error(
        "the write was applied, but its response of {bytes} bytes was dropped because concurrent writes return too \
         much data: read the keys again"
    )]
    AnswerLeftOut {
        /// The size of the dropped response.
        bytes: u64,
    },
    /// As [`AnswerLeftOut`](Self::AnswerLeftOut), but the write changed nothing and can be retried.
    #[error("concurrent writes return too much data: try again")]
    AnswersTooLarge,
    /// The sequence number is too far ahead of the acknowledged one.
    #[error(
        "sequence {sequence} is more than {} above the acknowledged sequence {acknowledged_through} \
         (session_window_calls): acknowledge earlier responses first",
        limits::SESSION_WINDOW_CALLS
    )]
    BeyondWindow {
        /// The sequence number of the request.
        sequence: u64,
        /// The greatest acknowledged sequence number.
        acknowledged_through: u64,
    },
    /// The session's response cache is too full to accept another request.
    #[error(
        "the session's cached responses have almost reached {} bytes (session_answers_bytes_max): acknowledge earlier \
         responses first",
        limits::SESSION_ANSWERS_BYTES_MAX
    )]
    TooManyAnswers,
    /// A compaction in the log must name the oldest revision to keep. This one has an age (`older_than_ms`), or a
    /// revision to which the store should jump (`raise_to`).
    #[error("older_than_ms and raise_to are not allowed in a replicated compaction command")]
    CompactByAge,
    /// The store's revision cannot be raised this high.
    #[error("revision {requested} is too large: the revision can be raised to at most {RAISED_REVISION_MAX}")]
    RevisionTooLarge {
        /// The requested revision.
        requested: Revision,
    },
    /// The keys and values exceed the size limit of a response.
    #[error(
        "the answer would have more than {} bytes (answer_bytes_max): ask for fewer keys or previous values, or for a \
         smaller transaction",
        limits::ANSWER_BYTES_MAX
    )]
    AnswerTooLarge,
    /// The revision has been compacted.
    #[error("revision {requested} is compacted: the oldest one left is {minimum}")]
    Compacted {
        /// The requested revision.
        requested: Revision,
        /// The oldest readable revision.
        minimum: Revision,
    },
    /// The revision is greater than the current one.
    #[error("revision {requested} has not been issued: the current one is {current}")]
    FutureRevision {
        /// The requested revision.
        requested: Revision,
        /// The current revision.
        current: Revision,
    },
    /// A command in the log cannot be decoded.
    #[error("the command cannot be decoded: {message}")]
    Undecodable {
        /// The decoder's error.
        message: String,
    },
    /// A change to users or roles is invalid.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// A request about the history was rejected, or a write lacks what a history rule needs.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// The caller is not authenticated, or lacks a permission.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The store received a query through the interface for custom state machines.
    #[error("the key-value store does not support custom queries")]
    NoQueries,
}

impl KvError {
    /// The error code that clients receive.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            // Not `ResourceExhausted`: these bounds are fixed, and a retry later would not help.
            Self::EmptyKey { .. }
            | Self::KeyTooLong { .. }
            | Self::Missing { .. }
            | Self::UnknownValue { .. }
            | Self::RangeReversed { .. }
            | Self::KeysOrCount
            | Self::TooManyKeys { .. }
            | Self::TooManyOperations { .. }
            | Self::NestedTooDeep
            | Self::TwoPuts { .. }
            | Self::MisplacedReadOptions
            | Self::NotReadOnly
            | Self::AnswerTooLarge
            | Self::PlanTooLarge
            | Self::MisplacedSession
            | Self::LeaseAndTtl
            | Self::TtlOutOfBounds { .. }
            | Self::LeaseIdTooLarge { .. }
            | Self::PastLeases
            | Self::SequenceReused { .. }
            | Self::CompactByAge
            | Self::RevisionTooLarge { .. }
            | Self::Undecodable { .. } => ErrorCode::InvalidArgument,
            Self::NoQueries => ErrorCode::Unsupported,
            Self::Access(rejected) => rejected.code(),
            Self::History(rejected) => rejected.code(),
            Self::Denied(denied) => denied.code(),
            Self::NothingToKeep => ErrorCode::FailedPrecondition,
            Self::LeaseNotFound { .. } => ErrorCode::LeaseNotFound,
            Self::LeaseExists { .. } => ErrorCode::LeaseExists,
            Self::SessionExpired { .. } => ErrorCode::SessionExpired,
            // Not `ResourceExhausted`: clients retry that error with a new sequence number, which would apply the
            // command twice.
            Self::AlreadyAcknowledged { .. }
            | Self::AnswerNotKept { .. }
            | Self::ComparisonNotKept { .. }
            | Self::AnswerLeftOut { .. } => ErrorCode::AlreadyAcknowledged,
            Self::TooManySessions
            | Self::BeyondWindow { .. }
            | Self::TooManyAnswers
            | Self::AnswersTooLarge
            | Self::PlansTooLarge => ErrorCode::ResourceExhausted,
            Self::Compacted { .. } => ErrorCode::Compacted,
            Self::FutureRevision { .. } => ErrorCode::FutureRevision,
        }
    }

    /// Whether the command was applied.
    #[must_use]
    pub fn outcome(&self) -> v1::Outcome {
        match self {
            Self::AlreadyAcknowledged { .. } | Self::ComparisonNotKept { .. } => v1::Outcome::Unknown,
            Self::AnswerNotKept { .. } | Self::AnswerLeftOut { .. } => v1::Outcome::Applied,
            _ => v1::Outcome::NotApplied,
        }
    }

    /// The revision that the error reports to the client: the oldest readable one for `Compacted`, and the current one
    /// for `FutureRevision`.
    #[must_use]
    pub fn revision(&self) -> Option<Revision> {
        match self {
            Self::Compacted { minimum, .. } => Some(*minimum),
            Self::FutureRevision { current, .. } => Some(*current),
            _ => None,
        }
    }
}

impl From<KvError> for v1::CommandError {
    fn from(rejection: KvError) -> Self {
        // In a `CommandError`, an unset outcome means `NotApplied`.
        let outcome = match rejection.outcome() {
            v1::Outcome::NotApplied => v1::Outcome::Unspecified,
            outcome => outcome,
        };
        let code = rejection.code().number().unsigned_abs();
        // Sessions cache a denial, which would make its text part of the replicated state. So only the kind of denial
        // is encoded, and the receiver of the response adds a text.
        if let KvError::Denied(denied) = &rejection {
            return Self { code, denial: denied.to_wire().into(), ..Self::default() };
        }
        Self { code, message: rejection.to_string(), outcome: outcome.into(), ..Self::default() }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Refused(#[from] KvError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The revision is applied in memory, but was not written to the history on disk in time.
    #[error("revision {requested} did not become readable in time: the history is written up to {written}")]
    NotWritten { requested: Revision, written: Revision },
    /// The read was cancelled, because the caller stopped waiting.
    #[error("the read was cancelled")]
    GivenUp,
}

/// A key formatted for messages: escaped, and truncated if it is long.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyText(String);

impl KeyText {
    const BYTES_MAX: usize = 64;

    pub(crate) fn new(key: &[u8]) -> Self {
        match key.get(..Self::BYTES_MAX) {
            Some(shown_prefix) if shown_prefix.len() < key.len() => {
                Self(format!("\"{}...\" ({} bytes)", shown_prefix.escape_ascii(), key.len()))
            }
            _ => Self(format!("\"{}\"", key.escape_ascii())),
        }
    }
}

impl fmt::Display for KeyText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for KeyText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
