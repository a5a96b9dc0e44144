//! The task that watches openraft and keeps [`Leadership`] up to date.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d_engine_common::guard;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{LeaderInfo, Leadership, Role, SoleVoter, duration_nanoseconds, nanoseconds, publish_if_changed};
use crate::clock::Moment;
use crate::config::consensus::Timings;
use crate::consensus::election::freshness::CommitReport;
use crate::consensus::election::promise::VotePromiseDurations;
use crate::consensus::log::{ApplyProgress, Raft};
use crate::consensus::types::watch_server_state;
use crate::limits::LEASE_MS_MIN;
use crate::metrics::Metrics;
use crate::state_machine::StoreTime;

pub(crate) struct LeadershipMonitor {
    pub(crate) raft: Raft,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) promise_durations: Arc<VotePromiseDurations>,
    pub(crate) applied: watch::Receiver<ApplyProgress>,
    pub(crate) timings: Timings,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) elected: Option<(u64, Moment)>,
}

/// A copy of the openraft metrics that the monitor needs, because borrowing the metrics blocks openraft's core task.
struct MetricsSnapshot {
    role: Role,
    term: u64,
    leader: Option<u32>,
    /// When this leader sent the last append that a quorum has acknowledged.
    quorum_acknowledged: Option<Moment>,
    is_sole_voter: bool,
    membership_index: Option<u64>,
    /// The last entry that the leader reported as committed, whether or not the local log has it.
    committed: Option<u64>,
    lease: Duration,
}

impl LeadershipMonitor {
    pub(crate) async fn run(mut self) {
        let mut changes = watch_server_state(&self.raft);
        let mut all_metrics = self.raft.metrics();
        let mut promise_changes = self.promise_durations.0.subscribe();
        let mut last_tick = Instant::now();
        loop {
            // openraft announces a change of role, vote or membership on `changes` before it updates the full metrics,
            // which `observe` reads. Until the two agree, this task also waits for the full metrics.
            let announced = changes.borrow_watched().clone();
            let metrics_are_current = {
                let metrics = all_metrics.borrow_watched();
                (metrics.state, metrics.vote, metrics.membership_config.log_id())
                    == (announced.state, announced.vote, announced.membership_config.log_id())
            };
            let Some(lease) = self.observe() else { break };
            // While this node's data is stale, watching the full metrics also detects at once that it has caught up.
            let awaits_metrics = !metrics_are_current || !self.leadership.has_fresh_data();
            let lease_left = self.leadership.lease_left();
            // The lease expires by the clock, whatever this task does. The period only bounds how soon the expiry is
            // published, and how much of a renewed lease is used.
            let period = lease.max(Duration::from_millis(LEASE_MS_MIN)) / 8;
            tokio::select! {
                changed = WatchReceiver::changed(&mut changes) => if changed.is_err() {
                    break;
                },
                changed = self.applied.changed(), if self.leadership.known_leader().is_none() => if changed.is_err() {
                    break;
                },
                changed = WatchReceiver::changed(&mut all_metrics), if awaits_metrics => if changed.is_err() {
                    break;
                },
                _ = promise_changes.changed() => {}
                () = tokio::time::sleep(lease_left), if !lease_left.is_zero() => {}
                () = tokio::time::sleep_until(last_tick + period) => {
                    last_tick = Instant::now();
                    // Members with shorter timeouts would campaign before this node's next regular heartbeat.
                    if lease < self.timings.lease && self.raft.trigger().heartbeat().await.is_err() {
                        break;
                    }
                }
            }
        }
    }

    fn observe(&mut self) -> Option<Duration> {
        // Taken before the metrics that it is compared with: a pause in between must not make a lease longer.
        let now = Moment::now();
        let observed = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.running_state.as_ref().ok()?;
            let membership = metrics.membership_config.membership();
            let mut voters = membership.voter_ids();
            MetricsSnapshot {
                role: match metrics.state {
                    ServerState::Leader => Role::Leader,
                    ServerState::Candidate => Role::Candidate,
                    ServerState::Follower => Role::Follower,
                    _ => Role::Learner,
                },
                term: metrics.current_term,
                // Only a leader whose address is known is published.
                leader: metrics.current_leader.filter(|leader| membership.get_node(leader).is_some()),
                quorum_acknowledged: metrics.last_quorum_acked.map(|acknowledged| acknowledged.into_inner().0),
                is_sole_voter: voters.next() == Some(metrics.id) && voters.next().is_none(),
                membership_index: metrics.membership_config.log_id().as_ref().map(|id| id.index()),
                committed: metrics.cluster_committed.as_ref().map(|id| id.index()),
                lease: match metrics.state {
                    ServerState::Leader => {
                        self.promise_durations.limit_lease(self.timings.lease, membership.nodes().map(|(id, _)| *id))
                    }
                    _ => self.timings.lease,
                },
            }
        };
        let applied = *self.applied.borrow_and_update();
        let first_entry_is_applied = applied.position.is_some_and(|position| position.term.get() == observed.term);
        let quorum_lost_at = self.quorum_lost_at(now, &observed);
        self.leadership.quorum_lost_at.store(quorum_lost_at.map_or(0, nanoseconds), Ordering::Relaxed);
        self.leadership.role.store(observed.role as u8, Ordering::Relaxed);
        self.leadership.term.store(observed.term, Ordering::Relaxed);
        // A sole voter is its own quorum.
        let acknowledged = if observed.is_sole_voter { Some(now) } else { observed.quorum_acknowledged };
        let last_contact = self.leadership.last_contact.load(Ordering::Relaxed);
        let silence_max = self.timings.election_max + self.leadership.vote_promise.extension(now);
        // A leader publishes itself only while its lease is valid. Any other node publishes its leader only while it
        // hears from that leader. Both wait until the first entry of the term is applied.
        let (leader_id, lease_end) = if observed.role == Role::Leader {
            let end = acknowledged.map(|at| if guard!("lease-end") { at } else { now } + observed.lease);
            let valid_end = end.filter(|end| guard!("first-entry", first_entry_is_applied) && *end > now);
            (valid_end.map(|_| self.raft.node_id()), valid_end.map_or(0, nanoseconds))
        } else {
            let in_contact = nanoseconds(now).saturating_sub(last_contact) < duration_nanoseconds(silence_max);
            (observed.leader.as_ref().filter(|_| in_contact && first_entry_is_applied), 0)
        };
        let leader = leader_id.map(|leader_id| LeaderInfo { leader_id: *leader_id, term: observed.term });
        let is_leading = observed.role == Role::Leader && guard!("first-entry", first_entry_is_applied);
        let acknowledged = if guard!("quorum-clock") { acknowledged } else { Some(now) };
        // The clock is updated before the lease is published, because a lease read needs a store time.
        let runs_until = acknowledged.map(|acknowledged| acknowledged + self.timings.election_max).unwrap_or_default();
        self.leadership.store_clock.update(is_leading.then_some(observed.term), applied.store_time, runs_until);
        // Freshness is updated before the leader is published: a caller that waits for a leader may ask next whether
        // this node is ready.
        let applied_index = applied.position.map_or(0, |position| position.index.get());
        if leader.is_some() {
            let mut freshness = self.leadership.freshness.lock();
            if is_leading {
                freshness.note_leading(now, self.timings.election_max);
            } else if let Some(committed) = observed.committed {
                let heard = Moment::default() + Duration::from_nanos(last_contact);
                freshness.note_leader_report(
                    CommitReport { heard, term: observed.term, committed },
                    applied_index,
                    silence_max,
                );
            }
        }
        let sole_voter = SoleVoter { membership_index: observed.membership_index, lease: observed.lease };
        self.publish(leader, lease_end, (is_leading && observed.is_sole_voter).then_some(sole_voter));
        Some(observed.lease)
    }

    /// When this leader lost its quorum, if it has. That is `election_max` after the last append that a quorum
    /// acknowledged. Before the first such append, the election counts instead, so that followers trust a new leader
    /// before it has a lease.
    fn quorum_lost_at(&mut self, now: Moment, observed: &MetricsSnapshot) -> Option<Moment> {
        if observed.role != Role::Leader || observed.is_sole_voter {
            return None;
        }
        let this_term = self.elected.filter(|(term, _)| *term == observed.term);
        let (_, elected_at) = *self.elected.insert(this_term.unwrap_or((observed.term, now)));
        Some(observed.quorum_acknowledged.unwrap_or(elected_at) + self.timings.election_max).filter(|at| *at < now)
    }

    fn publish(&self, leader: Option<LeaderInfo>, lease_end: u64, sole_voter: Option<SoleVoter>) {
        let me = *self.raft.node_id();
        let leader = self.leadership.update_lease(me, leader, lease_end, sole_voter);
        self.metrics.raft_role(self.leadership.term().get(), leader.is_some_and(|leader| leader.leader_id == me));
        if publish_if_changed(&self.leadership.published_leader, leader) {
            self.leadership.last_leader_term.fetch_max(leader.map_or(0, |leader| leader.term), Ordering::Relaxed);
            match leader {
                Some(leader) => tracing::info!(leader = leader.leader_id, term = leader.term, "leader known"),
                None => tracing::info!("no leader"),
            }
            self.metrics.leader_changed();
            if let Some(etcd) = self.metrics.etcd() {
                etcd.set_known_leader_term(leader.map(|leader| leader.term));
            }
        }
    }
}

/// Withdraws the published leader and lease, also if the runtime shuts down before openraft does.
impl Drop for LeadershipMonitor {
    fn drop(&mut self) {
        self.leadership.role.store(Role::Learner as u8, Ordering::Relaxed);
        self.leadership.store_clock.update(None, StoreTime::default(), Moment::default());
        self.publish(None, 0, None); // No leader and no lease.
    }
}
