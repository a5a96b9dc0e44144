//! The engine: the single internal interface behind the gRPC services and the embedded clients.
//!
//! Requests are validated here, so that every API has the same limits. A read first passes a read barrier that depends
//! on its consistency, and is then served from memory, without a log entry:
//!
//! | consistency | barrier |
//! | --- | --- |
//! | linearizable | a quorum confirms the leader, after the read arrived |
//! | lease | the leader lease is valid; else as linearizable |
//! | eventual | none |
//!
//! A lease read also waits until the leader has applied up to the highest commit index that it has sent to a follower,
//! because that follower may already have shown those entries to a reader.
//!
//! Writes, linearizable reads and lease reads then wait until every overdue client lease has expired: see
//! `lease::expiry`.

mod admin;
mod auth;
mod availability;
mod custom;
mod error;
mod etcd;
mod headroom;
mod lease;
mod machine;
mod operation;
mod pipeline;
mod read;
#[cfg(test)]
mod tests;
mod write;

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use d_engine_proto::{Epoch, Revision, limits, v1};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

pub(crate) use admin::alarms::QUOTA_ALARM;
pub(crate) use admin::custom::CustomAdmin;
pub use admin::status::VERSION;
pub(crate) use auth::caller::Caller;
pub(crate) use auth::jwt::JwtVerifier;
pub(crate) use custom::CustomEngine;
pub use error::EngineError;
pub(crate) use lease::streams::KeepAliveApi;
pub(crate) use machine::{LeaderTasks, Submission, Submitter};
pub(crate) use operation::{UNARY_METHODS, decode_unary_request, encode_unary_response};
pub(crate) use pipeline::{GRPC_ENVELOPE_BYTES, Pipeline, ResponseBatch, ResponseCount};
pub(crate) use read::responses::{MemoryPermit, ResponseMemory, ResponsePools, SMALL_RESPONSE_BYTES_MAX};

use crate::consensus::{Consensus, FatalError, LeaderInfo, StartError};
use crate::limits::{DENIAL_LOG_PAUSE, LogRateLimit, RANGES_AT_ONCE_MAX};
use crate::metrics::Metrics;
use crate::state_machine::kv::{KvStateMachine, Store};
use crate::tls::OwnCertificates;
use crate::watch::{RegistrySettings, WatchRegistry};
use admin::backup::Backups;
use admin::check;
use admin::check::ConsistencyChecker;
use admin::revision_times::{Compactor, RevisionTimes};
use auth::audit::AuditLog;
use auth::login::PasswordAuth;
use headroom::Headroom;
use lease::expiry::Expirer;
use lease::holders::LockHolders;
use lease::keeper::Lessor;
use lease::renewals::RenewalQueue;
use write::pacing::Pacing;

/// The time by which a request must have its response.
pub type Deadline = tokio::time::Instant;

/// The default read consistency, and whether a request may override it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadPolicy {
    /// The consistency of a request that names none.
    pub(crate) default: v1::Consistency,
    /// Whether a request may ask for another consistency.
    pub(crate) allow_client_override: bool,
}

impl ReadPolicy {
    /// The consistency with which a read that asks for `requested` is served.
    fn choose(self, requested: v1::Consistency) -> Result<v1::Consistency, EngineError> {
        let Self { default, allow_client_override } = self;
        match requested {
            v1::Consistency::Unspecified => Ok(default),
            requested if requested == default || allow_client_override => Ok(requested),
            _ => Err(EngineError::PolicyFixed { default }),
        }
    }
}

/// The settings of an engine: its background tasks, and the features that it offers to callers.
#[derive(Clone, Debug)]
pub(crate) struct EngineConfig {
    pub(crate) read_policy: ReadPolicy,
    pub(crate) watches_enabled: bool,
    /// Whether leases, and keys with a TTL, may be created through this node.
    pub(crate) leases_enabled: bool,
    /// How long past revisions are kept, in store time; `None`: until a client compacts them.
    pub(crate) version_retention: Option<Duration>,
    /// How often the leader runs a consistency check of the members' states; `None`: only on request.
    pub(crate) check_interval: Option<Duration>,
    /// Directories whose size is part of the status. If a consistency check finds that this node's state has diverged
    /// from the others', that is recorded in the first directory.
    pub(crate) data_directories: Vec<PathBuf>,
    /// `etcd.request_bytes_max`
    pub(crate) request_bytes_max: usize,
    /// `raft.state_machine.history.retained_revisions`
    pub(crate) retained_revisions: u64,
    /// `access.token_ttl_ms`
    pub(crate) token_ttl: Duration,
    /// `access.token_idle_timeout_ms`
    pub(crate) token_idle_timeout: Duration,
}

/// A running node, as its services and embedded clients use it. Clones share it.
///
/// Its background tasks handle lease expiry and renewal, compaction, consistency checks and disk failures. They end
/// with the node, or when the last clone is dropped.
#[derive(Clone)]
pub struct Engine {
    inner: Arc<Inner>,
    /// The client on whose behalf this handle acts; `None`: the node itself or the embedding application, which have
    /// all permissions.
    caller: Option<Arc<Caller>>,
    /// A client with a member's certificate. It has all permissions, so it is not the `caller`.
    member: Option<Arc<Caller>>,
}

struct Inner {
    consensus: Consensus,
    kv: Arc<KvStateMachine>,
    /// `None`: watches are disabled.
    watches: Option<WatchRegistry>,
    config: EngineConfig,
    /// The storage quota; 0: there is none.
    store_bytes_max: AtomicU64,
    expirer: Expirer,
    lessor: Arc<Lessor>,
    renewal_queue: RenewalQueue,
    lock_holders: Mutex<LockHolders>,
    /// Limits the concurrent reads whose responses may be large.
    range_slots: Arc<Semaphore>,
    /// Limits the concurrent reads at past revisions, which may wait for the disk.
    past_range_slots: Arc<Semaphore>,
    /// Limits the concurrent plans (etcd transactions) that read past revisions: such a plan keeps its partial response
    /// in memory from one of its reads to the next.
    past_txn_slots: Semaphore,
    responses: ResponsePools,
    pacing: Pacing,
    headroom: Arc<Headroom>,
    revision_times: Arc<RevisionTimes>,
    consistency_checker: ConsistencyChecker,
    backups: Backups,
    password_auth: PasswordAuth,
    /// For the requests that the authentication dry run logs.
    dry_run_log_limit: LogRateLimit,
    /// Unset: there is no audit log.
    audit_log: OnceLock<AuditLog>,
    /// Unset if JWT authentication is disabled.
    jwt_verifier: OnceLock<JwtVerifier>,
    certificates: OnceLock<OwnCertificates>,
    /// Whether an operator has disarmed the quota alarm, and no write has been rejected since.
    alarm_disarmed: AtomicBool,
    metrics: Arc<Metrics>,
    started: Instant,
    /// Set when the node stops: clones of the engine may outlive the node, but serve no more reads.
    stopped: AtomicBool,
    /// Aborted when the node ends or this is dropped.
    tasks: Mutex<JoinSet<()>>,
}

impl Engine {
    /// Connects a consensus node with its state machine. Must be called within a tokio runtime.
    #[must_use]
    pub(crate) fn new(
        consensus: Consensus,
        kv: Arc<KvStateMachine>,
        config: EngineConfig,
        metrics: Arc<Metrics>,
    ) -> Self {
        let build_inner = |engine: &Weak<Inner>| {
            let fatal_error = consensus.fatal_error();
            let mut tasks = JoinSet::new();
            let watches = config
                .watches_enabled
                .then(|| WatchRegistry::start(kv.clone(), RegistrySettings::default(), metrics.clone(), fatal_error));
            let lessor = Arc::new(Lessor::new(consensus.clone(), kv.clone()));
            let expirer = Expirer::start(consensus.clone(), kv.clone(), lessor.clone(), &mut tasks);
            let renewal_queue = RenewalQueue::start(engine.clone(), metrics.clone(), fatal_error, &mut tasks);
            let revision_times = RevisionTimes::start(kv.clone(), fatal_error, &mut tasks);
            if let Some(retention) = config.version_retention {
                let (consensus, kv, revision_times) = (consensus.clone(), kv.clone(), revision_times.clone());
                let retained_revisions = config.retained_revisions;
                let compactor = Compactor { consensus, kv, revision_times, retention, retained_revisions };
                tasks.spawn(fatal_error.guard("history compaction", compactor.run()));
            }
            let ticking = write::stamps::tick_journal_clock(consensus.clone(), kv.clone());
            tasks.spawn(fatal_error.guard("the clock of the history", ticking));
            let weak_kv = Arc::downgrade(&kv);
            // Unsent responses may keep overwritten values alive, so the pools track how much was overwritten.
            let replaced_bytes = move || weak_kv.upgrade().map_or(0, |kv| kv.replaced_bytes());
            let responses = ResponsePools::new(replaced_bytes, &metrics);
            tasks.spawn(fatal_error.guard("the response memory pool", responses.clone().run()));
            let headroom =
                Arc::new(Headroom::new(consensus.clone(), &kv, revision_times.clone(), &config, metrics.clone()));
            tasks.spawn(fatal_error.guard("disk space monitoring", headroom.clone().run()));
            tasks.spawn(fatal_error.guard("state hashing", check::hash_states(kv.clone(), consensus.clone())));
            let directory = config.data_directories.first().cloned();
            tasks.spawn(
                fatal_error.guard("divergence detection", check::stop_if_diverged(consensus.clone(), directory)),
            );
            if let Some(interval) = config.check_interval {
                let checking = check::check_periodically(engine.clone(), interval);
                tasks.spawn(fatal_error.guard("the periodic consistency check", checking));
            }
            tasks.spawn(fatal_error.guard("alarm monitoring", admin::alarms::publish_periodically(engine.clone())));
            let consistency_checker = ConsistencyChecker::new(consensus.clone(), metrics.clone());
            let backups = Backups::new(metrics.clone(), config.data_directories.first());
            tasks.spawn(fatal_error.guard("freeing recent changes", free_idle_changes(Arc::downgrade(&kv))));
            tasks.spawn(fail_on_write_error(Arc::downgrade(&kv), fatal_error.clone()));
            let password_auth = PasswordAuth::new(&config);
            Inner {
                consensus,
                kv,
                watches,
                config,
                store_bytes_max: AtomicU64::new(0),
                expirer,
                lessor,
                renewal_queue,
                lock_holders: Mutex::default(),
                range_slots: Arc::new(Semaphore::new(RANGES_AT_ONCE_MAX)),
                past_txn_slots: Semaphore::new(RANGES_AT_ONCE_MAX),
                past_range_slots: Arc::new(Semaphore::new(RANGES_AT_ONCE_MAX)),
                pacing: Pacing::default(),
                responses,
                headroom,
                revision_times,
                consistency_checker,
                backups,
                password_auth,
                dry_run_log_limit: LogRateLimit::new(DENIAL_LOG_PAUSE),
                audit_log: OnceLock::new(),
                jwt_verifier: OnceLock::new(),
                certificates: OnceLock::new(),
                alarm_disarmed: AtomicBool::new(false),
                metrics,
                started: Instant::now(),
                stopped: AtomicBool::new(false),
                tasks: Mutex::new(tasks),
            }
        };
        let engine = Self::from_inner(Arc::new_cyclic(build_inner));
        engine.install_forward_handler();
        engine.start_provisional_token_task();
        engine.start_salting_restored_passwords();
        engine.publish_alarms();
        engine
    }

    /// A handle with all permissions.
    fn from_inner(inner: Arc<Inner>) -> Self {
        Self { inner, caller: None, member: None }
    }

    /// Aborts the background tasks and a running backup, ends all watches, and rejects every read from now on.
    pub(crate) fn stop(&self) {
        self.inner.stopped.store(true, Ordering::Release);
        if let Some(watches) = &self.inner.watches {
            watches.stop();
        }
        self.inner.backups.abort();
        self.inner.tasks.lock().abort_all();
    }

    /// Waits until the tasks that [`stop`](Self::stop) has aborted are gone. They hold the store, which the application
    /// may want to drop and open again.
    pub(crate) async fn wait_for_aborted_tasks(&self) {
        let mut tasks = std::mem::take(&mut *self.inner.tasks.lock());
        tasks.shutdown().await;
    }

    /// Flushes the queued lines of the audit log, and closes it. Blocks.
    pub(crate) fn close_audit_log(&self) {
        if let Some(audit) = self.inner.audit_log.get() {
            audit.close();
        }
    }

    /// Enables JWT authentication. Only the first call has an effect.
    pub(crate) fn set_jwt_verifier(&self, verifier: JwtVerifier) {
        let _ = self.inner.jwt_verifier.set(verifier);
    }

    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.inner.metrics
    }

    pub(crate) fn jwt_verifier(&self) -> Option<&JwtVerifier> {
        self.inner.jwt_verifier.get()
    }

    /// The watches of this node, unless they are disabled.
    #[must_use]
    pub(crate) fn watches(&self) -> Option<&WatchRegistry> {
        self.inner.watches.as_ref()
    }

    /// The node's consensus layer.
    #[must_use]
    pub fn consensus(&self) -> &Consensus {
        &self.inner.consensus
    }

    /// Whether this node is the leader and its leader lease is valid right now.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.inner.consensus.is_leader()
    }

    /// The leader, while one is known.
    #[must_use]
    pub fn leader(&self) -> Option<LeaderInfo> {
        self.inner.consensus.leader()
    }

    /// The header of a response at `revision`.
    pub(crate) fn header(&self, revision: Revision) -> Option<v1::ResponseHeader> {
        self.header_with_epoch(self.inner.kv.with_store(|store| store.state().epoch), revision)
    }

    fn header_of(&self, store: &Store) -> Option<v1::ResponseHeader> {
        self.header_with_epoch(store.state().epoch, store.revision())
    }

    fn header_with_epoch(&self, epoch: Epoch, revision: Revision) -> Option<v1::ResponseHeader> {
        header(&self.inner.consensus, epoch, revision)
    }

    pub(crate) fn not_leader(&self) -> EngineError {
        availability::not_leader(&self.inner.consensus)
    }

    fn not_confirmed_leader_error(&self) -> EngineError {
        availability::not_confirmed_leader_error(&self.inner.consensus)
    }

    pub(crate) fn unavailable(&self, reason: impl Into<String>) -> EngineError {
        availability::unavailable(&self.inner.consensus, reason)
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine").field("consensus", &self.inner.consensus).finish_non_exhaustive()
    }
}

#[inline]
fn header(consensus: &Consensus, epoch: Epoch, revision: Revision) -> Option<v1::ResponseHeader> {
    Some(v1::ResponseHeader {
        // 0 until this node knows its cluster's ID.
        cluster_id: consensus.cluster_id().unwrap_or(0),
        epoch: epoch.get(),
        revision: revision.get(),
        node_id: consensus.node_id().get(),
        term: consensus.term().get(),
    })
}

/// Fails the node once the state machine can no longer write to disk. Applying the next entry would detect that too,
/// but there may be no entry for a long time.
async fn fail_on_write_error(kv: Weak<KvStateMachine>, fatal_error: FatalError) {
    // The failure channel belongs to the history on disk. Installing a snapshot replaces the history and closes that
    // channel, so the loop subscribes again.
    while let Some(mut failure) = kv.upgrade().map(|kv| kv.failure()) {
        if let Ok(failure) = failure.wait_for(Option::is_some).await
            && let Some(failure) = failure.clone()
        {
            fatal_error.fail(StartError::Storage(Arc::new(failure)));
            return;
        }
    }
}

/// Frees the cache of recent changes one or two periods after writes have stopped. Ends with the store.
async fn free_idle_changes(kv: Weak<KvStateMachine>) {
    /// Longer than an election, after which many watches resume.
    const PERIOD: Duration = Duration::from_secs(3);
    loop {
        tokio::time::sleep(PERIOD).await;
        let Some(kv) = kv.upgrade() else { return };
        kv.shrink_change_cache_if_idle();
    }
}

fn check_size(bytes: usize) -> Result<(), EngineError> {
    let max = limits::REQUEST_BYTES_MAX;
    if bytes as u64 > max { Err(EngineError::TooLarge { bytes, max }) } else { Ok(()) }
}

/// The `waiting_for` text of a request that timed out before it started.
const WAITING_IN_QUEUE: &str = "the request to leave the queue";

/// The `waiting_for` text of a read that timed out at its read barrier.
const WAITING_FOR_QUORUM: &str = "a quorum to confirm the leader";

/// The error of a request that timed out without any effect.
fn deadline_exceeded(waiting_for: &'static str) -> EngineError {
    EngineError::DeadlineExceeded { waiting_for, outcome: v1::Outcome::NotApplied }
}

/// The error of a request that timed out and may still take effect.
fn timeout_with_unknown_outcome(waiting_for: &'static str) -> EngineError {
    EngineError::DeadlineExceeded { waiting_for, outcome: v1::Outcome::Unknown }
}
