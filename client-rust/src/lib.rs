//! The Rust client for d-engine. It discovers the members and the leader, enforces a deadline on every request, and
//! deduplicates retries so that a write is never applied twice. If the outcome of a write is unknown, the error says
//! so.
//!
//! ```
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
//! # fn main() { run(async |_| {
//! use d_engine_client::{Client, Outcome};
//!
//! let client = Client::builder().environment().connect().await?;
//! match client.put("greeting", "hello").await {
//!     Ok(answer) => println!("written at revision {}", answer.header.revision),
//!     Err(error) if error.outcome() == Outcome::Unknown => println!("read it before writing again: {error}"),
//!     Err(error) => println!("not written: {error}"),
//! }
//! # Ok(()) }) }
//! ```
//!
//! The crate has the following modules. Each depends only on those below it, and its documentation starts with its
//! scope:
//!
//! ```text
//!   recipes      locks, semaphores, elections, scheduled jobs, registrations and updates
//!   watch lease  streams of changes, caches; leases and their keeper
//!   requests     put, get, range, txn, ...: builders that are awaited
//!   client       the handle, and how it is built
//!   calls        one deadline, retries, the session, the fast path
//!   topology     which node to ask
//!   connection   connections and the streams on them: TCP, TLS, or in-process
//!   protocol     requests and replies as protocol messages
//!   observe      observers, counters, metrics
//!   types        keys, values, events, errors
//! ```
//!
//! The client never depends on the server. A language binding adds no semantics of its own.

#![warn(missing_debug_implementations)]

/// Compiles and runs the programs in the guides, like those in this documentation.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/rust.md")]
struct Guide;
/// Runs the functions of that guide, which `tests/integration/repository/doc_examples.rs` extracts into a file.
///
/// ```
/// include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/guide.rs"));
/// include!(env!("RUST_GUIDE_FUNCTIONS", "`scripts/xtask test rustdoc` sets RUST_GUIDE_FUNCTIONS"));
/// fn main() { run_examples(EXAMPLES) }
/// ```
#[cfg(doctest)]
struct GuideFunctions;
#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/counters.md")]
struct GuideToCounters;
#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/service-discovery.md")]
struct GuideToServiceDiscovery;

mod calls;
mod client;
mod connection;
mod lease;
mod observe;
mod protocol;
mod recipes;
mod requests;
mod topology;
mod types;
mod watch;

pub use calls::WorkGuard;
pub use client::{Client, ClientBuilder};
#[cfg(feature = "tls")]
pub use connection::TlsOptions;
#[doc(hidden)]
pub use connection::{InProcessNode, allows_clear_text};
#[cfg(feature = "tls")]
#[doc(hidden)]
pub use connection::{open_channel, open_private_channel};
pub use lease::{
    GrantLease, KeepAlive, KeepLease, LeaseGrantResponse, LeaseKeeper, LeasePages, LeaseRenewResponse,
    LeaseRevokeResponse, LeaseSummary, LeaseTimeToLive, LeaseTimeToLiveResponse, Leases, LeasesResponse, RenewLease,
    RevokeLease,
};
#[cfg(feature = "metrics")]
pub use observe::ClientMetrics;
pub use observe::{Attempt, Call, End, LogRecord, Notice, Observer, Stats, TraceContext};
#[doc(hidden)]
pub use protocol::explain_no_grpc;
#[doc(hidden)]
pub use recipes::{Candidate, Commit, UpdateSteps};
pub use recipes::{
    Change, Election, ElectionLeader, ElectionObserver, FencingToken, InvalidFencingToken, JobRun, Leadership, Lock,
    LockClaimant, LockGuard, LockStatus, MissReason, Once, OnceResult, Register, Registration, RegistrationState,
    RunRecord, RunStatus, SkipReason, Update, UpdateResponse,
};
#[doc(hidden)]
pub use requests::Paging;
pub use requests::{
    ChangeHistory, ChangeHistoryResponse, History, HistoryPage, HistoryPages, HistoryResponse, HistoryRulesResponse,
};
pub use requests::{
    ChangeMember, ChangeMemberResponse, CheckFinding, CheckResponse, Compact, CompactResponse, Compare, CompareAndSwap,
    CompareAndSwapResponse, Delete, DeleteRange, DeleteRangeResponse, DeleteResponse, Get, GetMany, GetManyResponse,
    GetResponse, MemberCheck, Op, Pages, Put, PutResponse, Range, RangeCutShort, RangePage, RangeResponse, Relation,
    Request, Snapshot, TransferLeadership, TransferLeadershipResponse, Txn, TxnCall, TxnResponse, TxnResult,
};
pub use requests::{CheckReadiness, ConditionalWrite, Increment, IncrementResponse, Readiness};
pub use types::{
    Consistency, Error, ErrorCause, ErrorKind, Header, HistoryBegin, HistoryGap, HistoryRule, HoldState, IntoBytes,
    KeyChange, KeyRange, KeyValue, Leader, LeaseState, LossReason, Member, MemberRole, Members, NodeRole, NodeStatus,
    Outcome, WatchEvent, WatchEvents, WatchUpdate,
};
#[doc(hidden)]
pub use watch::CacheGenerations;
pub use watch::{
    Cache, CacheCall, CacheChange, CacheChanges, CacheState, CacheView, SnapshotWatch, SnapshotWatchCall, Watch,
    WatchStream,
};

pub use bytes::Bytes;
pub use d_engine_proto::{Epoch, LeaseId, LogIndex, NodeId, Revision, SessionId, Term};
pub use tokio_util::sync::CancellationToken;
