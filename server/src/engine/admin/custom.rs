//! The admin API (members, status, backups, consistency checks) of a node with a custom state machine. The sibling
//! modules implement these requests, as they do for the key-value store. Such a node has no users, so `services`
//! authorizes the requests by their certificates.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use d_engine_proto::{Epoch, ErrorCode, Revision, v1};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::alarms::{self, CUSTOM_CONDITIONS};
use super::backup::{BackupChunkStream, Backups};
use super::check::{ConsistencyChecker, stop_if_diverged};
use super::{members, status};
use crate::backup::Backup;
use crate::consensus::Consensus;
use crate::engine::availability::{not_confirmed_leader_error, readiness_problem, unavailable};
use crate::engine::{CustomEngine, Deadline, EngineConfig, EngineError, deadline_exceeded, header};
use crate::limits::CHECK_TIMEOUT;
use crate::metrics::Metrics;
use crate::state_machine::StateMachine;
use crate::tls::OwnCertificates;

/// How long a backup waits for this node to apply the entries that the leader has committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The admin API of a node with a custom state machine. Its methods do the same as those of
/// [`Engine`](crate::engine::Engine) with the same names.
pub(crate) struct CustomAdmin {
    pub(super) consensus: Consensus,
    state_machine: Arc<dyn StateMachine>,
    config: EngineConfig,
    backups: Backups,
    /// The consistency checks; `None` if the state machine offers no digest to compare.
    pub(super) consistency_checker: Option<ConsistencyChecker>,
    pub(super) certificates: OwnCertificates,
    pub(super) metrics: Arc<Metrics>,
    started: Instant,
    tasks: Mutex<JoinSet<()>>,
}

impl CustomAdmin {
    pub(crate) fn start(
        engine: &CustomEngine,
        config: EngineConfig,
        has_digest: bool,
        certificates: OwnCertificates,
        metrics: &Arc<Metrics>,
    ) -> Arc<Self> {
        let consensus = engine.consensus();
        let directory = config.data_directories.first().cloned();
        let admin = Arc::new(Self {
            consensus: consensus.clone(),
            state_machine: engine.state_machine.clone(),
            config,
            backups: Backups::new(metrics.clone(), directory.as_ref()),
            consistency_checker: has_digest.then(|| ConsistencyChecker::new(consensus.clone(), metrics.clone())),
            certificates,
            metrics: metrics.clone(),
            started: Instant::now(),
            tasks: Mutex::default(),
        });
        let (fatal_error, mut tasks) = (consensus.fatal_error(), JoinSet::new());
        tasks.spawn(fatal_error.guard("alarm monitoring", publish_alarms(Arc::downgrade(&admin))));
        if has_digest {
            tasks.spawn(fatal_error.guard("state hashing", consensus.clone().publish_state_digests()));
            tasks.spawn(fatal_error.guard("divergence detection", stop_if_diverged(consensus.clone(), directory)));
            if let Some(interval) = admin.config.check_interval {
                let checking = check_periodically(Arc::downgrade(&admin), interval);
                tasks.spawn(fatal_error.guard("the periodic consistency check", checking));
            }
        }
        *admin.tasks.lock() = tasks;
        admin
    }

    pub(crate) fn stop(&self) {
        self.backups.abort();
        self.tasks.lock().abort_all();
    }

    /// A node that is not a member, with its own incarnation, rejects the request, so that the client asks another one.
    pub(crate) fn members(&self) -> Result<v1::MembersResponse, EngineError> {
        let consensus = &self.consensus;
        let listed_incarnation =
            consensus.reported_members().get(&consensus.node_id()).map(|listed| listed.member.incarnation);
        if listed_incarnation != Some(consensus.incarnation()) {
            return Err(unavailable(
                consensus,
                readiness_problem(consensus).unwrap_or_else(|| "it is not a member".to_owned()),
            ));
        }
        Ok(status::members_response(consensus, self.header()))
    }

    pub(crate) async fn status(self: &Arc<Self>, deadline: Deadline) -> Result<v1::StatusResponse, EngineError> {
        let admin = self.clone();
        let report = move || {
            let Self { consensus, config, metrics, started, .. } = &*admin;
            let alarms = alarms::active_alarms(CUSTOM_CONDITIONS, &*admin);
            let (read_method_names, write_method_names) = (&[], &[]);
            let measured_load = metrics.load(&consensus.scrape_gauges(), read_method_names, write_method_names);
            // A custom state machine's commands may have to wait while a backup is saved.
            let load = v1::NodeLoad { alarms, backup_may_pause_writes: true, ..measured_load };
            let status = status::common_status(consensus, config, *started, readiness_problem(consensus), load);
            v1::StatusResponse { header: admin.header(), ..status }
        };
        status::status_on_blocking_thread(&self.consensus, deadline, report).await
    }

    pub(crate) async fn change_member(
        &self,
        request: v1::ChangeMemberRequest,
        deadline: Deadline,
    ) -> Result<v1::ChangeMemberResponse, EngineError> {
        members::change_membership(&self.consensus, request, deadline).await?;
        let v1::MembersResponse { header, members, .. } = status::members_response(&self.consensus, self.header());
        Ok(v1::ChangeMemberResponse { header, members })
    }

    pub(crate) async fn transfer_leadership(
        &self,
        request: v1::TransferLeadershipRequest,
        deadline: Deadline,
    ) -> Result<v1::TransferLeadershipResponse, EngineError> {
        let leader = members::transfer_leadership(&self.consensus, request, deadline).await?;
        Ok(v1::TransferLeadershipResponse { header: self.header(), leader })
    }

    pub(crate) async fn backup(&self) -> Result<BackupChunkStream, EngineError> {
        // The CLI prefers to take a backup from a follower, so first try to catch up with the leader's latest writes. A
        // failure is ignored, because a backup must also work without a quorum.
        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, self.consensus.confirm_read()).await;
        if !self.consensus.has_joined() {
            return Err(unavailable(&self.consensus, "it has no data to back up yet"));
        }
        let machine = self.state_machine.clone();
        let begin = move |into: &Path, origin| Backup::begin_custom(&*machine, into, origin);
        self.backups.stream(&self.consensus, self.backups.try_acquire_slot()?, begin, Backup::write_archive).await
    }

    pub(crate) async fn check(&self, deadline: Deadline) -> Result<v1::CheckResponse, EngineError> {
        let Some(consistency_checker) = &self.consistency_checker else {
            let message = "the members cannot be compared, because their custom state machine offers no hash of its \
                           state: implement `Machine::digest` or `StateMachine::state_digest`";
            return Err(EngineError::of(ErrorCode::FailedPrecondition, v1::Outcome::NotApplied, message.to_owned()));
        };
        let propose = async {
            let applied = tokio::time::timeout_at(deadline, self.consensus.propose_consistency_check()).await;
            let waiting_for = "the leader to hash its state";
            let index = applied.map_err(|_| deadline_exceeded(waiting_for))?;
            Ok((self.header(), index.ok_or_else(|| not_confirmed_leader_error(&self.consensus))?))
        };
        consistency_checker.run(propose, deadline).await
    }

    /// The response header. Its epoch and its revision are 0, because only the key-value store has them.
    fn header(&self) -> Option<v1::ResponseHeader> {
        header(&self.consensus, Epoch(0), Revision(0))
    }
}

async fn publish_alarms(admin: Weak<CustomAdmin>) {
    loop {
        tokio::time::sleep(alarms::PERIOD).await;
        let Some(admin) = admin.upgrade() else { return };
        alarms::update_metric_and_log(CUSTOM_CONDITIONS, &*admin, &admin.metrics);
    }
}

async fn check_periodically(admin: Weak<CustomAdmin>, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        let Some(admin) = admin.upgrade() else { return };
        if admin.consensus.is_leader()
            && let Err(error) = admin.check(Deadline::now() + CHECK_TIMEOUT).await
        {
            tracing::debug!(%error, "the consistency check did not complete");
        }
    }
}
