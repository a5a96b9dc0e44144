//! This node's health, as it reports it to its peers and to readiness checks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use d_engine_proto::v1;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Findings;
use super::stalls::describe_hung_state_machine;
use crate::consensus::cluster::{HealthProblem, PeerTable};
use crate::consensus::election::Failover;
use crate::consensus::failure::FatalError;
use crate::consensus::log::{ApplyProgress, Log, LogWriteTimes};
use crate::consensus::snapshots::SnapshotStore;
use crate::storage::LogPosition;

/// The sources of this node's health problems.
pub(crate) struct NodeHealth {
    pub(crate) is_disk_full: AtomicBool,
    pub(crate) is_stopping: AtomicBool,
    pub(super) findings: Mutex<Findings>,
    log_write_times: Arc<Mutex<LogWriteTimes>>,
    durable: watch::Receiver<Option<LogPosition>>,
    applied: watch::Receiver<ApplyProgress>,
    /// Weak, so that no task keeps a directory locked after the node has stopped.
    snapshots: Weak<SnapshotStore>,
    table: Arc<PeerTable>,
    failover: Arc<Failover>,
    fatal_error: FatalError,
}

impl NodeHealth {
    pub(crate) fn new(
        log: &Log,
        applied: watch::Receiver<ApplyProgress>,
        snapshots: &Arc<SnapshotStore>,
        table: Arc<PeerTable>,
        failover: Arc<Failover>,
        fatal_error: &FatalError,
    ) -> Self {
        let (is_disk_full, is_stopping, findings) = Default::default();
        let (log_write_times, durable) = (Arc::clone(&log.write_times), log.watch_durable_position());
        let (snapshots, fatal_error) = (Arc::downgrade(snapshots), fatal_error.clone());
        Self {
            is_disk_full,
            is_stopping,
            findings,
            log_write_times,
            durable,
            applied,
            snapshots,
            table,
            failover,
            fatal_error,
        }
    }

    /// This node's fitness to lead, for the response to a hello.
    pub(crate) fn candidacy(&self) -> v1::Candidacy {
        let reachable = self.table.with_peers(|peers| {
            peers.iter().filter(|(_, peer)| peer.responded_to_last_hello()).map(|(id, _)| *id).collect()
        });
        let problem = self.first_problem();
        v1::Candidacy {
            priority: self.table.own_priority(),
            problem: problem.map_or(0, HealthProblem::number),
            obstacle: problem.map(|problem| problem.to_string()).unwrap_or_default(),
            applied_index: self.applied_index(),
            reachable,
        }
    }

    /// A stalled disk comes last, because a leader may still choose a successor that has no other problem.
    fn first_problem(&self) -> Option<HealthProblem> {
        let findings = self.findings.lock().clone();
        let problems = [
            (HealthProblem::HungStateMachine, self.apply_problem().is_some()),
            (HealthProblem::ApplyLag, findings.has_apply_lag),
            (HealthProblem::SlowLinks, self.table.with_quorums(|quorums| quorums.are_slow())),
            (HealthProblem::Restarted, !self.failover.may_campaign()),
            (HealthProblem::Failed, self.fatal_error.failure().borrow().is_some()),
            (HealthProblem::ReplicationStalled, findings.replication.is_some()),
            (HealthProblem::CorruptSnapshot, self.is_snapshot_corrupt()),
            (HealthProblem::Stopping, self.is_stopping.load(Ordering::Relaxed)),
            (HealthProblem::FullDisk, self.is_disk_full.load(Ordering::Relaxed)),
            (HealthProblem::StalledDisk, self.pending_write() >= self.table.timings.election_max),
        ];
        problems.into_iter().find_map(|(problem, is_present)| is_present.then_some(problem))
    }

    /// Describes a hung state machine; `None` as soon as it makes progress again.
    pub(crate) fn apply_problem(&self) -> Option<String> {
        let hung_index = self.findings.lock().hung_index;
        hung_index.filter(|index| *index == self.applied_index() + 1).map(describe_hung_state_machine)
    }

    /// Why this node cannot commit entries as the leader, or receives none as a follower.
    pub(crate) fn replication_problem(&self) -> Option<String> {
        self.findings.lock().replication.as_ref().map(ToString::to_string)
    }

    pub(super) fn applied_index(&self) -> u64 {
        self.applied.borrow().position.map_or(0, |position| position.index.get())
    }

    pub(super) fn is_log_open(&self) -> bool {
        self.durable.has_changed().is_ok()
    }

    pub(super) fn durable_index(&self) -> u64 {
        self.durable.borrow().map_or(0, |position| position.index.get())
    }

    pub(super) fn pending_write(&self) -> Duration {
        self.log_write_times.lock().pending_write_duration()
    }

    pub(super) fn is_snapshot_corrupt(&self) -> bool {
        self.snapshots.upgrade().is_some_and(|snapshots| snapshots.is_current_corrupt())
    }
}
