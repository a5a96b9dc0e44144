//! The status and the member list that a node reports.

use std::future::{Ready, ready};
use std::time::Instant;

use d_engine_proto::{Revision, v1};

use crate::clock::milliseconds;
use crate::consensus::{Consensus, FeatureLevel, ReportedMember, Role};
use crate::engine::operation::read_and_write_methods;
use crate::engine::{Deadline, Engine, EngineConfig, EngineError, Inner, availability, deadline_exceeded};
use crate::metrics::ScrapeGauges;
use crate::state_machine::StoreTime;
use crate::state_machine::kv::Store;
use crate::storage::disk_bytes;

/// The version of this software.
pub const VERSION: &str = crate::VERSION;

impl Engine {
    /// The members and the leader, as this node knows them. A membership change shows once it is committed.
    #[must_use]
    pub fn members(&self) -> v1::MembersResponse {
        members_response(self.consensus(), self.header(self.revision()))
    }

    /// The store's revision, as far as this node has applied the log.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.inner.kv.with_store(Store::revision)
    }

    /// The oldest revision that can be read.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.inner.kv.with_store(Store::compacted)
    }

    /// The status of this node. Needs no quorum. Reads the size of the data directories, so keep it off hot paths.
    #[must_use]
    pub fn status(&self) -> v1::StatusResponse {
        let Inner { consensus, kv, config, metrics, started, .. } = &*self.inner;
        let store = kv.current();
        let (read_method_names, write_method_names) = read_and_write_methods();
        let load = v1::NodeLoad {
            history_retention_ms: config.version_retention.map_or(0, milliseconds),
            alarms: self.alarms(),
            feature_level: self.feature_level().number(),
            supported_feature_level: FeatureLevel::advertised().number(),
            ..metrics.load(&self.scrape_gauges(), &read_method_names, &write_method_names)
        };
        v1::StatusResponse {
            header: self.header(store.revision()),
            keys: store.key_count(),
            ..common_status(consensus, config, *started, self.problem(), load)
        }
    }

    /// As [`status`](Self::status), but if the request sets `revision_times`, adds this node's samples of which
    /// revision was current at which time. A client can estimate the age of a revision from them.
    #[must_use]
    pub fn status_with(&self, request: v1::StatusRequest) -> v1::StatusResponse {
        let mut status = self.status();
        if let Some(load) = status.load.as_mut().filter(|_| request.revision_times) {
            load.revision_times = self.inner.revision_times.all_samples();
        }
        status
    }

    /// Serves a request for the member list. Adds the median of the voters' wall clocks, or 0 if it is unknown.
    pub(in crate::engine) fn serve_members_request(
        &self,
        _: v1::MembersRequest,
        _: Deadline,
    ) -> Ready<Result<v1::MembersResponse, EngineError>> {
        let unix_time_ms = Some(self.inner.consensus.cluster_time_ms().unwrap_or(0));
        ready(self.check_is_member().map(|()| v1::MembersResponse { unix_time_ms, ..self.members() }))
    }

    /// As [`status_with`](Self::status_with), on a blocking thread.
    pub(in crate::engine) async fn serve_status_request(
        &self,
        request: v1::StatusRequest,
        deadline: Deadline,
    ) -> Result<v1::StatusResponse, EngineError> {
        let engine = self.clone();
        status_on_blocking_thread(self.consensus(), deadline, move || engine.status_with(request)).await
    }

    /// The reason why this node is not ready; `None` if it is ready.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let joining = || self.is_joining().then(|| "this node is new: it is receiving the cluster's data".to_owned());
        availability::readiness_problem(&self.inner.consensus).or_else(joining)
    }

    /// The reason why this node's state may be stale; `None` if it is current.
    pub(crate) fn staleness_reason(&self) -> Option<String> {
        availability::staleness_reason(&self.inner.consensus)
    }

    /// The current values of the metrics that are sampled at each scrape.
    #[must_use]
    pub(crate) fn scrape_gauges(&self) -> ScrapeGauges {
        let (puts, deletes) = self.inner.kv.put_and_delete_counts();
        let store = self.inner.kv.current();
        ScrapeGauges {
            revision: store.revision(),
            compacted: store.compacted(),
            keys: store.key_count(),
            store_bytes: store.bytes(),
            store_bytes_max: self.store_bytes_max(),
            leases: store.lease_count(),
            sessions: store.session_count(),
            expired: self.inner.kv.expired(),
            is_learner: self.inner.consensus.role() == Role::Learner,
            journal_bytes: store.journal_bytes(),
            journal_bytes_max: store.journal_bytes_max(),
            journal_evicted_bytes: store.journal_evicted_bytes(),
            puts,
            deletes,
            ..self.inner.consensus.scrape_gauges()
        }
    }
}

pub(super) fn members_response(consensus: &Consensus, header: Option<v1::ResponseHeader>) -> v1::MembersResponse {
    let members = consensus.reported_members();
    let members = members
        .iter()
        .map(|(id, ReportedMember { member, is_voter, awaits_promotion })| v1::Member {
            id: id.get(),
            role: if *is_voter { v1::MemberRole::Voter } else { v1::MemberRole::Learner } as i32,
            peer_address: member.peer_address.clone(),
            client_address: member.client_address.clone(),
            application_address: member.application_address.clone(),
            promotable: *awaits_promotion,
        })
        .collect();
    v1::MembersResponse { header, members, leader: availability::leader_hint(consensus), unix_time_ms: None }
}

/// The part of [`Engine::status`] that is the same for every state machine. Blocks on disk I/O.
/// `problem` is the reason why the node is not ready, if any.
pub(super) fn common_status(
    consensus: &Consensus,
    config: &EngineConfig,
    started: Instant,
    problem: Option<String>,
    load: v1::NodeLoad,
) -> v1::StatusResponse {
    let progress = consensus.progress();
    let leader = availability::leader_hint(consensus);
    let is_reported_leader = leader.as_ref().is_some_and(|leader| leader.node_id == consensus.node_id().get());
    let sizes = config.data_directories.iter().map(|directory| disk_bytes(directory));
    let alarm_messages = load.alarms.iter().filter(|alarm| !alarm.is_warning).map(|alarm| alarm.message.as_str());
    let alarm = alarm_messages.collect::<Vec<_>>().join("; ");
    v1::StatusResponse {
        role: match consensus.role() {
            _ if is_reported_leader => v1::NodeRole::Leader,
            Role::Learner => v1::NodeRole::Learner,
            Role::Candidate => v1::NodeRole::Candidate,
            // A `Role::Leader` that gets here is a leader to which no quorum responds. It is reported as a follower.
            Role::Follower | Role::Leader => v1::NodeRole::Follower,
        } as i32,
        leader,
        last_log_index: progress.last_log.get(),
        committed_index: progress.committed.get(),
        applied_index: progress.applied.get(),
        // `sizes` is lazy, so the disk is read while the guard delays the node's shutdown. Once the node has closed its
        // files, the size is reported as 0.
        disk_bytes: consensus.file_io_gate().try_acquire().map_or(0, |_file_io_guard| sizes.sum()),
        version: VERSION.to_owned(),
        ready: problem.is_none(),
        problem: problem.unwrap_or_default(),
        alarm,
        uptime_ms: milliseconds(started.elapsed()),
        load: Some(Box::new(v1::NodeLoad {
            store_time_ms: consensus.store_time().map(|StoreTime(now)| milliseconds(now)),
            leader_priority: Some(consensus.leader_priority()),
            ..load
        })),
        ..v1::StatusResponse::default()
    }
}

pub(super) async fn status_on_blocking_thread(
    consensus: &Consensus,
    deadline: Deadline,
    status: impl FnOnce() -> v1::StatusResponse + Send + 'static,
) -> Result<v1::StatusResponse, EngineError> {
    match tokio::time::timeout_at(deadline, crate::work::spawn_blocking(status)).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(_)) => Err(availability::unavailable(consensus, "it is stopping")),
        Err(_) => {
            let waiting_for = "the size of the data directories";
            Err(deadline_exceeded(waiting_for))
        }
    }
}
