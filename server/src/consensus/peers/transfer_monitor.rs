//! Decides when a leader transfers leadership by itself, and to which voter.
//!
//! A slow disk or link is no error. The other members hear their leader and elect no other, and yet every client waits:
//! ```text
//! leader A                                   voters B and C
//! heartbeats, entry X ─────────────────────► on both disks: committed and applied
//! has yet to store and apply X: responds to no write, and to no read that has to show it
//! ```
//! So a leader with an [obstacle](super::health) gives way to a voter that does better in that respect. A healthy leader
//! gives way to a voter of higher priority. While it has neither reason, it sends nothing.
//!
//! openraft blocks once it waits for the disk to store the vote for the successor. By then this node has given up its
//! lease, and rejects requests for a leader by itself: see `Leadership::lease_was_given_up`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::quorum::Quorum;
use d_engine_common::{reached, without};
use d_engine_proto::v1;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;

use super::health::Health;
use crate::clock::Moment;
use crate::consensus::election::{
    Candidate, Ineligible, LAG_ROUND, MANUAL_TRANSFER_HOLD, Obstacle, Preference, Reason, Requirements, Transfer,
    TransferBackoff, TransferError, responsive_members,
};
use crate::consensus::types::{LogId, StoredMembership};
use crate::limits::LEARNER_LAG_ENTRIES_MAX;

/// For how long the links must be slow, or incoming connections fail. The other voters have noticed by then whether
/// theirs do too.
const NETWORK_PROBLEM_MIN: Duration = Duration::from_secs(10);

/// The pause between two searches for a successor, while no voter does better.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// The cluster as its leader sees it.
struct View {
    me: u32,
    term: u64,
    membership: Arc<StoredMembership>,
    is_membership_changing: bool,
    last_index: u64,
    committed_index: u64,
    /// How many entries the log has. A member that lacks more needs a snapshot.
    retained: u64,
    /// The members that respond to heartbeats, with how many entries each lacks.
    responsive: BTreeMap<u32, u64>,
}

impl View {
    /// The other voters; during joint consensus, those of the new configuration.
    fn voters(&self) -> impl Iterator<Item = u32> {
        self.membership.get_joint_config().last().into_iter().flatten().copied().filter(|id| *id != self.me)
    }

    fn responsive_voters(&self) -> impl Iterator<Item = u32> {
        self.voters().filter(|id| self.responsive.contains_key(id))
    }

    /// Whether a successor that lacks this many entries gets them from the log, and soon.
    fn can_catch_up(&self, behind: u64) -> bool {
        behind <= self.retained.min(LEARNER_LAG_ENTRIES_MAX)
    }

    fn needs_snapshot(&self) -> Option<u32> {
        self.responsive.iter().find(|(_, behind)| **behind > self.retained).map(|(id, _)| *id)
    }
}

/// What a leader remembers while its term and the membership stay the same.
#[derive(Default)]
struct Memory {
    of: (u64, Option<LogId>),
    /// For how long each obstacle has lasted, counted in rounds.
    obstacles: BTreeMap<Obstacle, Duration>,
    next_search: Moment,
    /// When the voters of higher priority were last checked, and the last and the last committed entry then.
    priority_check: Option<(Moment, u64, u64)>,
    preference: Preference,
    /// What was logged last, so that it is not repeated.
    ineligible: BTreeMap<u32, Ineligible>,
    warning: String,
    has_logged_hold: bool,
}

/// The task that transfers leadership.
pub(crate) struct TransferMonitor {
    health: Health,
    transfer: Transfer,
    backoff: TransferBackoff,
    memory: Memory,
}

impl TransferMonitor {
    pub(crate) fn new(health: Health, transfer: Transfer) -> Self {
        Self { health, transfer, backoff: TransferBackoff::default(), memory: Memory::default() }
    }

    /// Runs until openraft stops.
    pub(crate) async fn run(mut self) {
        while self.transfer.raft.metrics().borrow_watched().running_state.is_ok() {
            if let Some(view) = self.view() {
                let of = (view.term, *view.membership.log_id());
                if self.memory.of != of {
                    self.memory = Memory { of, ..Memory::default() };
                }
                if !self.check_obstacles(&view).await {
                    self.check_priorities(&view).await;
                }
            }
            tokio::time::sleep(LAG_ROUND).await;
        }
    }

    /// `None` unless this node leads. After a failed transfer, the membership manager tries again.
    fn view(&self) -> Option<View> {
        let view = {
            let metrics = self.transfer.raft.metrics();
            let metrics = metrics.borrow_watched();
            let (membership, last_index) = (&metrics.membership_config, metrics.last_log_index.unwrap_or(0));
            View {
                responsive: responsive_members(&metrics, &self.transfer.latency)?,
                me: metrics.id,
                term: metrics.current_term,
                membership: Arc::clone(membership),
                is_membership_changing: membership.get_joint_config().len() > 1
                    || membership.log_id() != metrics.committed_membership_config.log_id(),
                last_index,
                committed_index: metrics.local_committed.as_ref().map_or(0, LogId::index),
                retained: metrics.purged.as_ref().map_or(u64::MAX, |purged| last_index.saturating_sub(purged.index())),
            }
        };
        (!self.transfer.leadership.lease_was_given_up(view.term)).then_some(view)
    }

    /// Returns whether it has tried a transfer.
    async fn check_obstacles(&mut self, view: &View) -> bool {
        let obstacles = self.health.obstacles().chain(self.is_unreachable(view).then_some(Obstacle::Unreachable));
        let before = std::mem::take(&mut self.memory.obstacles);
        self.memory.obstacles =
            obstacles.map(|it| (it, before.get(&it).copied().unwrap_or_default() + LAG_ROUND)).collect();
        let due = self.memory.obstacles.iter().filter(|(obstacle, lasted)| self.is_due(view, **obstacle, **lasted));
        let mut due: Vec<Obstacle> = due.map(|(obstacle, _)| *obstacle).collect();
        if due.is_empty() || Moment::now() < self.memory.next_search {
            return false;
        }
        // These have said so already, and asking again would take another slow round trip.
        let faster = self.transfer.latency.faster_voters();
        let faster = view.responsive_voters().filter(|id| faster.contains(id) && due.contains(&Obstacle::SlowLinks));
        if let Some(successor) = faster.max_by_key(|id| self.transfer.priorities.of_healthy(*id)) {
            self.give_way(view, Obstacle::SlowLinks, successor).await;
            return true;
        }
        let candidates = self.ask(view, view.responsive_voters()).await;
        self.memory.next_search = Moment::now() + SEARCH_PAUSE;
        // The obstacle may have gone meanwhile.
        let Some(view) = self.view().filter(|now| now.term == view.term) else { return false };
        // The regular hellos are rare if the lease is long, so what they said may be out of date.
        let is_reachable = candidates.iter().any(|(_, hello)| connects(hello, view.me));
        due.retain(|obstacle| *obstacle != Obstacle::Unreachable || !is_reachable);
        let required = self.requirements(&view, 0, 0);
        for obstacle in due {
            let better = candidates.iter().filter(|(voter, hello)| self.does_better(&view, obstacle, voter, hello));
            if let Some((successor, _)) = better.max_by_key(|(voter, _)| voter.rank(&required)) {
                self.give_way(&view, obstacle, successor.id).await;
                return true;
            } else if let Some(member) = view.needs_snapshot().filter(|_| obstacle == Obstacle::CorruptSnapshot) {
                self.warn(format!(
                    "member {member} needs a snapshot, this node's snapshot is corrupt, and no other voter can take \
                     over. Start the voters that are down. If there are none, keep this node running, export the keys \
                     with `d-engine kv export`, and import them into a new cluster"
                ));
            }
        }
        false
    }

    /// Whether an obstacle calls for a transfer now. The back-off delays none while this leader serves nothing.
    fn is_due(&self, view: &View, obstacle: Obstacle, lasted: Duration) -> bool {
        let peers = &self.health.peers;
        let (is_due, is_urgent) = match obstacle {
            Obstacle::Lag => {
                let lag = self.health.lag.lock();
                (lag.overdue_entry().is_some() && !without!("slow-leader"), lag.hangs())
            }
            Obstacle::SlowLinks => (
                lasted >= NETWORK_PROBLEM_MIN || !peers.latency.faster_voters().is_empty(),
                self.transfer.leadership.has_lost_quorum(),
            ),
            Obstacle::Unreachable => (lasted >= NETWORK_PROBLEM_MIN && !without!("unreachable-leader"), false),
            Obstacle::Replication => (peers.replication.others_could_replicate(), false),
            Obstacle::CorruptSnapshot => (view.needs_snapshot().is_some(), false),
            // These cause lag, or other parts of the node deal with them.
            Obstacle::HungStateMachine
            | Obstacle::StalledDisk
            | Obstacle::Restarted
            | Obstacle::Failed
            | Obstacle::Stopping
            | Obstacle::FullDisk => (false, false),
        };
        is_due && (is_urgent || self.backoff.pause(Moment::now(), Reason::Obstacle(obstacle)).is_none())
    }

    /// Whether a voter would lead without this obstacle.
    fn does_better(&self, view: &View, obstacle: Obstacle, voter: &Candidate, hello: &v1::HelloResponse) -> bool {
        match obstacle {
            // If this node's disk lacks the entry, that also proves that the others are a quorum.
            Obstacle::Lag => {
                let lag = self.health.lag.lock();
                let applied = hello.applied_index.unwrap_or(view.committed_index);
                lag.overdue_entry().is_some_and(|index| applied >= index) && (lag.hangs() || !voter.has_stalled_disk())
            }
            Obstacle::SlowLinks => hello.has_fast_quorum && self.transfer.latency.quorum_is_slow(),
            // This node reaches that voter, so the same rule does not move leadership again.
            Obstacle::Unreachable => {
                Quorum::is_reached_in(view.membership.get_joint_config(), |id| connects(hello, id))
            }
            // It lacks entries, so it declines to take over at once. But openraft sends no more heartbeats after a
            // transfer has begun, and so the others elect a leader among themselves.
            Obstacle::Replication => self.health.peers.replication.others_could_replicate(),
            Obstacle::CorruptSnapshot => voter.log.is_some_and(|(_, behind)| view.can_catch_up(behind)),
            _ => false,
        }
    }

    /// Whether no voter can connect to this node, as behind a firewall.
    fn is_unreachable(&self, view: &View) -> bool {
        // A voter also reports no connection if only one of its connections is congested.
        if self.health.peers.connectivity.take_was_called() || view.responsive_voters().next().is_none() {
            return false;
        }
        let hellos = self.health.peers.last_hellos.lock();
        !view.responsive_voters().any(|id| hellos.get(&id).is_some_and(|(hello, _)| connects(hello, view.me)))
    }

    async fn give_way(&mut self, view: &View, obstacle: Obstacle, successor: u32) {
        self.warn(self.explain(view, obstacle, successor));
        self.transfer_to(successor, Reason::Obstacle(obstacle)).await;
    }

    fn explain(&self, view: &View, obstacle: Obstacle, successor: u32) -> String {
        let part = match obstacle {
            Obstacle::Lag if Some(self.health.stalls.durable_index()) < self.health.lag.lock().overdue_entry() => {
                "Raft log's disk"
            }
            Obstacle::Lag => "state machine",
            Obstacle::SlowLinks => "network",
            Obstacle::Unreachable => "network for incoming connections",
            Obstacle::Replication => {
                return "this leader's log entries reach no quorum; transferring leadership".into();
            }
            Obstacle::CorruptSnapshot => {
                return format!(
                    "member {} needs a snapshot, and this node's snapshot is corrupt; transferring leadership. Check \
                     this node's disk; if the node raises the alarm `corruption`, replace it once that member has \
                     caught up",
                    view.needs_snapshot().unwrap_or_default()
                );
            }
            other => return format!("transferring leadership, because {other}"),
        };
        reached!("transfer/slow-leader");
        format!("this leader lags behind its quorum: its {part} is slow or hung; member {successor} takes over")
    }

    async fn check_priorities(&mut self, view: &View) {
        let (priorities, now) = (Arc::clone(&self.transfer.priorities), Moment::now());
        let is_preferred = |id: &u32| priorities.of(*id) > priorities.of(view.me);
        if !view.voters().any(|id| is_preferred(&id)) {
            return self.memory.preference.start_over();
        }
        if priorities.is_chosen(view.term, now) {
            if !std::mem::replace(&mut self.memory.has_logged_hold, true) {
                tracing::info!(
                    "leader priorities are ignored for {MANUAL_TRANSFER_HOLD:?} after a manual leadership transfer"
                );
            }
            return self.memory.preference.start_over();
        }
        // A voter gets as much time to store and apply an entry as a transfer would give it.
        let allowed = self.transfer.timings.election_min + self.transfer.slow_store_time().unwrap_or_default();
        let mark = (now, view.last_index, view.committed_index);
        let (checked, last_index, committed_index) = *self.memory.priority_check.get_or_insert(mark);
        if now.since(checked) < allowed {
            return;
        }
        self.memory.priority_check = Some(mark);
        let asked = self.ask(view, view.voters().filter(is_preferred)).await;
        // A response may have brought a new priority.
        let candidates: Vec<Candidate> =
            asked.into_iter().map(|(it, _)| it).filter(|it| is_preferred(&it.id)).collect();
        let required = self.requirements(view, last_index, committed_index);
        let decision = self.memory.preference.decide(Moment::now(), &required, &candidates, &self.backoff);
        for (id, reason) in decision.ineligible.iter().filter(|(id, it)| self.memory.ineligible.get(id) != Some(it)) {
            tracing::info!(
                reason = reason.to_string(),
                "member {id} has a higher leader priority, but cannot lead yet"
            );
        }
        self.memory.ineligible = decision.ineligible;
        // Without a lease, this leader has no quorum or is transferring leadership already.
        let may_transfer = self.transfer.leadership.lease_is_valid()
            && self.view().is_some_and(|now| now.term == view.term && !now.is_membership_changing)
            && !priorities.is_chosen(view.term, Moment::now());
        let Some(successor) = decision.successor.filter(|_| may_transfer) else { return };
        let (priority, own_priority) = (priorities.of(successor), priorities.of(view.me));
        reached!("transfer/priority");
        tracing::info!(priority, own_priority, "member {successor} has a higher leader priority and is ready to lead");
        self.memory.preference.start_over();
        if let Some(has_taken_over) = self.transfer_to(successor, Reason::Priority(successor)).await {
            self.transfer.metrics.priority_transfer(has_taken_over);
            if !has_taken_over {
                reached!("transfer/priority-failed");
                tracing::warn!("member {successor} did not take over leadership despite its higher leader priority");
            }
        }
    }

    fn requirements(&self, view: &View, last_index: u64, committed_index: u64) -> Requirements {
        let voters = view.responsive_voters().chain([view.me]).collect();
        Requirements {
            last_index,
            committed_index,
            voters,
            allows_slow_disk: self.transfer.slow_store_time().is_some(),
        }
    }

    /// Asks these voters how they are. One that does not respond to heartbeats is not waited for.
    async fn ask(&self, view: &View, ids: impl Iterator<Item = u32>) -> Vec<(Candidate, v1::HelloResponse)> {
        let ask = async |id: u32| {
            let behind = *view.responsive.get(&id)?;
            let hello = self.health.peers.ask_member(id).await?;
            self.transfer.priorities.note_response(id, hello.candidacy.as_ref());
            let (report, matched) =
                (hello.candidacy.clone().unwrap_or_default(), view.last_index.saturating_sub(behind));
            Some((Candidate { id, process: hello.process, report, log: Some((matched, behind)) }, hello))
        };
        let ids: Vec<u32> = ids.collect();
        let asked = ids.iter().zip(join_all(ids.iter().copied().map(ask)).await);
        asked
            .map(|(id, it)| it.unwrap_or_else(|| (Candidate { id: *id, ..Default::default() }, Default::default())))
            .collect()
    }

    /// Returns whether `successor` has taken over; `None` if the transfer has not begun, so that no write was paused.
    async fn transfer_to(&mut self, successor: u32, reason: Reason) -> Option<bool> {
        // This node may learn of its successor only when its slow part continues.
        let has_taken_over = match self.transfer.run(Some(successor)).await {
            Ok(leader) => leader.leader_id == successor,
            Err(TransferError::NotTaken { .. }) => false,
            Err(TransferError::NotLeader | TransferError::Stopped) => return None,
            Err(error) => {
                tracing::warn!(%error, "cannot transfer leadership");
                self.memory.next_search = Moment::now() + NETWORK_PROBLEM_MIN;
                return None;
            }
        };
        self.backoff.note_transfer(Moment::now(), reason);
        Some(has_taken_over)
    }

    fn warn(&mut self, warning: String) {
        if warning != self.memory.warning {
            tracing::warn!("{warning}");
            self.memory.warning = warning;
        }
    }
}

/// Whether the sender of `hello` has its connections to member `id` open.
fn connects(hello: &v1::HelloResponse, id: u32) -> bool {
    hello.connected.iter().any(|member| member.id == id)
}
