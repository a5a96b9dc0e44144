//! Tracks the current leader, this node's leader lease, and the clock that measures store time.
//!
//! The leader lease runs from the *send* time of the last append that a quorum acknowledged. A voter that acknowledges
//! an append promises to grant no vote for `election_timeout_max`. The configuration keeps the lease shorter than that,
//! by more than clocks may drift apart (Raft dissertation, section 6.4.1).
//!
//! The promise lasts for the voter's own `election_timeout_max`, which differs from the leader's during a rolling
//! restart with new timeouts. So each acknowledgement includes the duration of the promise, and the leader uses the
//! shortest. A learner reports the duration too: for that long, it trusts a silent leader. If the leader used only its
//! own timeouts (time runs downwards):
//!
//! ```text
//! leader A, lease 5 s             voters B and C, restarted with a lease of 250 ms
//! heartbeat ────────────────────► acknowledge: no other vote for 375 ms
//! is partitioned                  B is elected by C, acknowledges a write
//! reads under its lease: stale
//! ```
//!
//! There is no lease until the first entry of the leader's term is applied here, because until then the state may lack
//! writes that an earlier leader acknowledged. Once a transfer has been requested, there is no lease for the rest of
//! the term, because the successor is elected without waiting for the lease to expire. Without this rule:
//!
//! ```text
//! leader A                        voter B                        reads on A
//! ask B to take over, lease kept  campaign, elected in T+1       "lease valid": serves a read in term T
//!                                 acknowledges a write in T+1    stale
//! ```
//!
//! While the leader is the only voter, no other node can be elected, so the leader's lease does not expire. The lease
//! gets an expiry before any membership change is proposed.
//!
//! *Store time* is the clock by which clients' leases expire. It runs only while this node leads and has applied the
//! first entry of its term. It starts from the last applied store time, and advances by this node's own clock. Nothing
//! is carried over from an earlier term: a deposed leader keeps counting until it notices, and a client lease that the
//! next leader granted meanwhile would expire too early by that much. For the same reason, a batch of commands that was
//! given its store time (was *stamped*) in one term is proposed in that term or not at all. Time that no entry recorded
//! is lost, so a client lease may last longer than its TTL, but never shorter.
//!
//! Within a term, store time stops `election_timeout_max` after the last append that a quorum acknowledged, which is
//! when the followers stop trusting a silent leader. It resumes from there with the next acknowledgement. A leader that
//! is paused or has no quorum renews no client lease, but may keep its term. If it kept counting, its first entry after
//! the outage would expire all client leases.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use d_engine_common::guard;
use d_engine_proto::{Term, v1};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::freshness::{CommitReport, Freshness};
use super::manual_transfer::ManualTransfer;
use super::promise::VotePromise;
use crate::clock::Moment;
use crate::config::consensus::Timings;
use crate::consensus::log::{ApplyProgress, Raft};
use crate::consensus::types::watch_server_state;
use crate::limits::{LEASE_MS_MIN, lease_ms_below};
use crate::metrics::Metrics;
use crate::state_machine::StoreTime;

/// The polling interval for the renewal of an expired leader lease, because a renewal sends no notification.
const RENEWAL_CHECK_PERIOD: Duration = Duration::from_millis(5);

/// A leader and its term. Each term has at most one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaderInfo {
    /// The leading node.
    pub leader_id: u32,
    /// Its term.
    pub term: u64,
}

/// A node's role in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Replicates, without a vote.
    Learner,
    /// Replicates and votes.
    Follower,
    /// Campaigns.
    Candidate,
    /// Leads, with or without a valid lease.
    Leader,
}

impl Role {
    /// In declaration order, so that `role as u8` is an index into this array.
    const ALL: [Self; 4] = [Self::Learner, Self::Follower, Self::Candidate, Self::Leader];
}

/// The leader lease, known leader and store clock of this node, kept up to date by [`LeadershipMonitor`].
/// A [`Moment`] is a reading of this node's monotonic clock. The atomics hold it as nanoseconds since the clock's zero.
pub(crate) struct Leadership {
    /// The leader that the rest of the server sees.
    published_leader: watch::Sender<Option<LeaderInfo>>,
    /// A `Role` as `u8`.
    role: AtomicU8,
    term: AtomicU64,
    /// End of the leader lease as nanoseconds of [`Moment`]; 0: no lease. Read without a lock on every lease read.
    lease_end: AtomicU64,
    /// Notified when the lease is given up or shortened.
    lease_shortened: Notify,
    /// Store time minus [`Moment`], in nanoseconds. Read without a lock; written with `leader_term` locked.
    clock_offset: AtomicI64,
    /// The store time at which the clock stops without a further acknowledgement, in nanoseconds; [`NOT_LEADING`] while
    /// there is no store time. Like the end of the lease, this limit holds even if the whole process is paused. Written
    /// after `clock_offset` and read before it: a new limit with the old offset would count the time spent stopped.
    store_time_max: AtomicU64,
    /// Whether this node leads and has applied the first entry of its term, and so has a store time.
    is_leading: watch::Sender<bool>,
    leader_term: Mutex<LeaderTerm>,
    /// When this node last heard from a leader that has a quorum, as nanoseconds of [`Moment`].
    last_contact: AtomicU64,
    /// When this leader lost its quorum, as nanoseconds of [`Moment`]; 0: it has not.
    quorum_lost_at: AtomicU64,
    /// This node's own promise not to vote. It covers the time after a restart, and any extra time that a leader on a
    /// slow link has requested.
    pub(crate) vote_promise: Arc<VotePromise>,
    pub(crate) manual_transfer: ManualTransfer,
    /// The last term in which a leader was published; 0: none yet.
    last_leader_term: AtomicU64,
    /// The age of this node's data: the time since the leader reported the latest commit index that is applied here.
    freshness: Mutex<Freshness>,
}

/// The state of this node's own term of leadership.
#[derive(Default)]
struct LeaderTerm {
    /// The term whose lease is suspended for a transfer, until that term ends.
    suspended_term: Option<u64>,
    /// The number of transfers in progress. No term has a lease meanwhile: openraft transfers whichever is current.
    transfers: u32,
    /// The term whose store clock runs.
    clock_term: Option<u64>,
    /// Set while the lease has no expiry.
    sole_voter: Option<SoleVoter>,
    /// The log index of the membership that was current when this node last proposed a membership change. Only a later
    /// membership can make the lease unlimited again.
    changed_membership_index: Option<u64>,
}

/// A leader that is the only voter.
#[derive(Clone, Copy)]
struct SoleVoter {
    /// The log index of the membership in which it is the only voter.
    membership_index: Option<u64>,
    /// How long its lease would last with other voters.
    lease: Duration,
}

/// The value of `store_time_max` while this node has no store time.
const NOT_LEADING: u64 = u64::MAX;

/// A store time, and the term in which it was counted. It is valid only in that term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TermTime {
    /// Store time.
    pub(crate) store_time: StoreTime,
    /// The term.
    pub(crate) term: u64,
}

impl Leadership {
    pub(crate) fn new() -> Self {
        Self {
            published_leader: watch::Sender::new(None),
            role: AtomicU8::new(Role::Learner as u8),
            term: AtomicU64::new(0),
            lease_end: AtomicU64::new(0),
            lease_shortened: Notify::new(),
            clock_offset: AtomicI64::new(0),
            store_time_max: AtomicU64::new(NOT_LEADING),
            is_leading: watch::Sender::new(false),
            leader_term: Mutex::default(),
            last_contact: AtomicU64::new(0),
            quorum_lost_at: AtomicU64::new(0),
            vote_promise: Arc::default(),
            manual_transfer: ManualTransfer::default(),
            last_leader_term: AtomicU64::new(0),
            freshness: Mutex::default(),
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<LeaderInfo>> {
        self.published_leader.subscribe()
    }

    pub(crate) fn known_leader(&self) -> Option<LeaderInfo> {
        *self.published_leader.borrow()
    }

    /// Whether this node leads and may serve lease reads. Reads the clock on every call.
    pub(crate) fn lease_is_valid(&self) -> bool {
        nanoseconds(Moment::now()) < self.lease_end.load(Ordering::Acquire)
    }

    /// The remaining time of the lease, or zero. At most an hour, because a timer cannot wait for an unbounded lease.
    fn lease_left(&self) -> Duration {
        let end = self.lease_end.load(Ordering::Acquire);
        Duration::from_nanos(end.saturating_sub(nanoseconds(Moment::now()))).min(Duration::from_secs(3600))
    }

    fn set_lease_end(&self, end: u64) {
        if self.lease_end.swap(end, Ordering::AcqRel) > end {
            self.lease_shortened.notify_waiters();
        }
    }

    /// Waits until [`lease_is_valid`](Self::lease_is_valid) may differ from `was_valid`, the result that the caller
    /// last saw. The caller has to check again.
    pub(crate) async fn lease_may_have_changed(&self, was_valid: bool) {
        let shortened = self.lease_shortened.notified();
        let _ = tokio::time::timeout(if was_valid { self.lease_left() } else { RENEWAL_CHECK_PERIOD }, shortened).await;
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.term.load(Ordering::Relaxed))
    }

    pub(crate) fn last_leader_term(&self) -> u64 {
        self.last_leader_term.load(Ordering::Relaxed)
    }

    pub(crate) fn role(&self) -> Role {
        Role::ALL.get(usize::from(self.role.load(Ordering::Relaxed))).copied().unwrap_or(Role::Learner)
    }

    /// Suspends the lease for the rest of `term`, and the lease of any other term until the guard is dropped.
    /// Once this method returns, no lease read is served.
    #[must_use]
    pub(crate) fn suspend_lease(self: &Arc<Self>, term: u64) -> LeaseSuspension {
        let mut leader_term = self.leader_term.lock();
        leader_term.suspended_term = Some(term);
        leader_term.transfers += 1;
        self.set_lease_end(0); // No lease.
        LeaseSuspension(self.clone())
    }

    /// Sets the end of the lease of this node, `me`, and returns the leader to publish: `leader`, unless that is
    /// this node and a transfer has suspended its lease. `sole_voter` is set if this node leads as the only voter.
    fn update_lease(
        &self,
        me: u32,
        leader: Option<LeaderInfo>,
        lease_end: u64,
        sole_voter: Option<SoleVoter>,
    ) -> Option<LeaderInfo> {
        let mut leader_term = self.leader_term.lock();
        let is_suspended = |term| leader_term.transfers > 0 || leader_term.suspended_term == Some(term);
        let leader = leader.filter(|leader| leader.leader_id != me || !is_suspended(leader.term));
        // A membership that this node has proposed to change may be outdated, so it allows no unlimited lease.
        leader_term.sole_voter = sole_voter.filter(|it| it.membership_index > leader_term.changed_membership_index);
        let lease_end = if leader_term.sole_voter.is_some() { u64::MAX } else { lease_end };
        self.set_lease_end(if leader.is_some() { lease_end } else { 0 });
        leader
    }

    /// Gives a sole voter's lease an expiry, until a later membership than the current one, at `membership_index`,
    /// shows that the node is still the sole voter. Call it before proposing a membership change. This cannot be left
    /// to `LeadershipMonitor`, which may not run again before another voter is elected.
    pub(crate) fn limit_sole_voter_lease(&self, membership_index: Option<u64>) {
        let mut leader_term = self.leader_term.lock();
        leader_term.changed_membership_index = leader_term.changed_membership_index.max(membership_index);
        if let Some(SoleVoter { lease, .. }) = leader_term.sole_voter.take() {
            self.set_lease_end(nanoseconds(Moment::now() + lease).min(self.lease_end.load(Ordering::Acquire)));
        }
    }

    /// Whether a transfer suspended the lease of `term` and has ended. It has failed if this node still leads `term`.
    pub(crate) fn transfer_has_failed(&self, term: u64) -> bool {
        let leader_term = self.leader_term.lock();
        leader_term.transfers == 0 && leader_term.suspended_term == Some(term)
    }

    /// Whether the lease of `term` is suspended for a transfer. openraft then rejects writes and reads, but it does not
    /// respond at all while it waits for a hung disk, so callers check this first.
    pub(crate) fn is_lease_suspended(&self, term: u64) -> bool {
        self.leader_term.lock().suspended_term == Some(term)
    }

    /// The time since this node last heard from a leader, or since the host's boot if it never has. If a leader on a
    /// slow link has had this node lengthen its promise not to vote, that extra time is subtracted.
    pub(crate) fn leader_silent_for(&self) -> Duration {
        let now = Moment::now();
        let silence = Duration::from_nanos(nanoseconds(now).saturating_sub(self.last_contact.load(Ordering::Relaxed)));
        silence.saturating_sub(self.vote_promise.extension(now))
    }

    /// Whether this node leads, but no quorum has responded for an election timeout. Such a leader still probes the
    /// members. If its followers counted that as contact, they would keep serving watches on the wrong side of a
    /// partition.
    pub(crate) fn has_lost_quorum(&self) -> bool {
        self.quorum_lost_at().is_some()
    }

    pub(super) fn quorum_lost_at(&self) -> Option<Moment> {
        let at = self.quorum_lost_at.load(Ordering::Relaxed);
        (at > 0).then(|| Moment::default() + Duration::from_nanos(at))
    }

    /// Records that an append was accepted from a leader that has not lost its quorum.
    pub(crate) fn note_leader_contact(&self) {
        self.last_contact.fetch_max(nanoseconds(Moment::now()), Ordering::Relaxed);
    }

    /// Whether this node, at some point since it started, had applied everything that was committed a moment before.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.freshness.lock().has_caught_up()
    }

    /// Whether this node's data is recent enough for readiness and watches: the node holds the leader lease, or it has
    /// applied a commit index that the leader reported [recently](super::freshness). Reads the clock.
    pub(crate) fn has_fresh_data(&self) -> bool {
        self.lease_is_valid() || self.freshness.lock().is_fresh(Moment::now())
    }

    /// How long to wait before [`has_fresh_data`](Self::has_fresh_data) may have become false.
    pub(crate) fn time_until_stale(&self) -> Duration {
        self.freshness.lock().time_until_stale(Moment::now())
    }

    /// The current store time; `None` unless this node leads and has applied the first entry of its term. Within a
    /// term, store time never goes back, and batches that are stamped later carry no earlier time. It stops without a
    /// quorum.
    pub(crate) fn store_time(&self) -> Option<StoreTime> {
        let max = self.store_time_max.load(Ordering::Acquire);
        let offset = self.clock_offset.load(Ordering::Acquire);
        (max != NOT_LEADING)
            .then(|| StoreTime(Duration::from_nanos(nanoseconds(Moment::now()).saturating_add_signed(offset).min(max))))
    }

    /// As [`store_time`](Self::store_time), but waits up to `timeout` for a new leader to apply its first entry.
    pub(crate) async fn store_time_within(&self, timeout: Duration) -> Option<StoreTime> {
        if let Some(now) = self.store_time() {
            return Some(now);
        }
        let mut is_leading = self.is_leading.subscribe();
        // After a timeout too, `store_time` gives the result.
        let _ = tokio::time::timeout(timeout, is_leading.wait_for(|is_leading| *is_leading)).await;
        self.store_time()
    }

    /// Watches whether there is a [`store_time`](Self::store_time).
    pub(crate) fn leading_changes(&self) -> watch::Receiver<bool> {
        self.is_leading.subscribe()
    }

    /// The term and the store time of a new batch. `None` before the store clock runs: the batch then carries no time,
    /// and store time does not move when it is applied.
    pub(crate) fn term_time(&self) -> Option<TermTime> {
        let leader_term = self.leader_term.lock();
        Some(TermTime { store_time: self.store_time()?, term: leader_term.clock_term? })
    }

    /// Lets the store clock run until the moment `until`: from `applied` if `term` is new, and otherwise from its
    /// current value. `term` is `None` unless this node leads, and then there is no store time.
    fn update_store_clock(&self, term: Option<u64>, applied: StoreTime, until: Moment) {
        let mut leader_term = self.leader_term.lock();
        let is_same_term = leader_term.clock_term == term;
        if term.is_some() {
            // The clock is read after `applied`, so every applied entry was proposed before this moment. It is read
            // under the lock that `term_time` takes, so that no two store times are further apart than the moments at
            // which they were taken.
            let (now, until) = (nanoseconds(Moment::now()), nanoseconds(until));
            // `max` is the limit of the store time so far (0: a new term).
            let (store_now, max) = if is_same_term {
                let max = self.store_time_max.load(Ordering::Acquire);
                (now.saturating_add_signed(self.clock_offset.load(Ordering::Acquire)).min(max), max)
            } else if !guard!("store-clock") {
                (now.saturating_add_signed(self.clock_offset.load(Ordering::Acquire)), 0)
            } else {
                (duration_nanoseconds(applied.0), 0)
            };
            self.clock_offset.store(store_now.cast_signed().saturating_sub(now.cast_signed()), Ordering::Release);
            let stops_at = store_now.saturating_add(until.saturating_sub(now));
            self.store_time_max.store(max.max(stops_at), Ordering::Release);
        } else {
            self.store_time_max.store(NOT_LEADING, Ordering::Release);
        }
        if is_same_term {
            return;
        }
        leader_term.clock_term = term;
        drop(leader_term);
        self.is_leading.send_if_modified(|is_leading| std::mem::replace(is_leading, term.is_some()) != term.is_some());
    }
}

/// While this guard exists, the node has no lease in any term.
pub(crate) struct LeaseSuspension(Arc<Leadership>);

impl Drop for LeaseSuspension {
    fn drop(&mut self) {
        let term = self.0.term().get();
        let mut leader_term = self.0.leader_term.lock();
        leader_term.transfers -= 1;
        // The term may have changed since the lease was suspended, and openraft may have begun the transfer in the new
        // term. So that term gets no lease either.
        leader_term.suspended_term = leader_term.suspended_term.max(Some(term));
    }
}

fn nanoseconds(moment: Moment) -> u64 {
    u64::try_from(moment.since(Moment::default()).as_nanos()).unwrap_or(u64::MAX)
}

/// For how many milliseconds each peer promises to vote for no other node after it has acknowledged this leader, by the
/// peer's latest response. These are not the promises of Paxos.
#[derive(Debug, Default)]
pub(crate) struct VotePromiseDurations(watch::Sender<HashMap<u32, u64>>);

impl VotePromiseDurations {
    /// Call it before openraft sees the response: no acknowledgement may count for longer than its promise.
    pub(crate) fn note_response(&self, peer: u32, response: &v1::AppendResponse) {
        // 0: the peer follows another leader, or its release is too old to report the duration.
        let promise_ms = response.promise_ms;
        if promise_ms > 0 && guard!("shorter-promise") {
            self.0.send_if_modified(|durations| durations.insert(peer, promise_ms) != Some(promise_ms));
        }
    }

    /// Returns `lease`, shortened to fit the shortest promise among `members`. A member that has not responded is
    /// assumed to have this node's timeouts. `lease_ms_below` subtracts the margin for clock drift from a promise.
    fn limit_lease(&self, lease: Duration, members: impl Iterator<Item = u32>) -> Duration {
        let promise_durations = self.0.borrow();
        let shortest = members.filter_map(|member| promise_durations.get(&member).copied()).min();
        shortest.map_or(lease, |promise_ms| lease.min(Duration::from_millis(lease_ms_below(promise_ms))))
    }

    /// The heartbeat interval, shortened in the same proportion as the shortest promise shortens the lease.
    pub(crate) fn heartbeat_interval(&self, timings: Timings) -> Duration {
        let shortest = self.0.borrow().values().copied().min().map(lease_ms_below).map(Duration::from_millis);
        let lease = shortest.filter(|lease| *lease < timings.lease && guard!("shorter-interval"));
        lease.map_or(timings.heartbeat, |lease| timings.heartbeat.mul_f64(lease.div_duration_f64(timings.lease)))
    }
}

/// The task that watches openraft and keeps [`Leadership`] up to date.
pub(crate) struct LeadershipMonitor {
    pub(crate) raft: Raft,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) promise_durations: Arc<VotePromiseDurations>,
    pub(crate) applied: watch::Receiver<ApplyProgress>,
    pub(crate) timings: Timings,
    pub(crate) metrics: Arc<Metrics>,
    /// The term in which this node was last seen to lead, and since when.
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
    /// The lease duration that one acknowledgement gives.
    lease: Duration,
}

impl LeadershipMonitor {
    /// Runs until openraft stops.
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
                // Publishes a new leader as soon as the first entry of its term is applied.
                changed = self.applied.changed(), if self.leadership.known_leader().is_none() => if changed.is_err() {
                    break;
                },
                changed = WatchReceiver::changed(&mut all_metrics), if awaits_metrics => if changed.is_err() {
                    break;
                },
                // A member's promise has changed, so the current lease may have to be shortened.
                _ = promise_changes.changed() => {}
                // The end of the lease is published at once.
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

    /// Brings [`Leadership`] up to date. Returns the current lease duration; `None` once openraft has stopped.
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
        // How long a follower trusts a silent leader: longer, if the leader has had it extend its promise not to vote.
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
        self.leadership.update_store_clock(is_leading.then_some(observed.term), applied.store_time, runs_until);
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
        self.leadership.update_store_clock(None, StoreTime::default(), Moment::default());
        self.publish(None, 0, None); // No leader and no lease.
    }
}

/// Publishes a value if it differs from the last value, and returns whether it did. An unchanged value is not written:
/// a write waits until every `borrow` has ended, and new readers wait behind the write.
pub(crate) fn publish_if_changed<T: PartialEq>(published: &watch::Sender<T>, value: T) -> bool {
    let is_new = *published.borrow() != value;
    if is_new {
        published.send_replace(value);
    }
    is_new
}

fn duration_nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    fn seconds(seconds: u64) -> StoreTime {
        StoreTime(Duration::from_secs(seconds))
    }

    fn in_one_hour() -> Moment {
        Moment::now() + Duration::from_secs(3600)
    }

    #[test]
    fn store_clock_pauses_without_quorum_and_resumes_without_jump() {
        let leadership = Leadership::new();
        let wait_until = |moment| while Moment::now() < moment {};
        let until = Moment::now() + Duration::from_millis(1);
        leadership.update_store_clock(Some(3), seconds(1000), until);
        wait_until(until);
        let stopped = leadership.store_time().unwrap();
        wait_until(until + Duration::from_millis(20));
        assert_eq!(leadership.term_time().unwrap().store_time, stopped, "also if the monitor does not run");
        for stale in [until, Moment::default()] {
            leadership.update_store_clock(Some(3), seconds(1000), stale);
            assert_eq!(leadership.store_time(), Some(stopped));
        }

        let resumed = Moment::now();
        leadership.update_store_clock(Some(3), seconds(1000), in_one_hour());
        wait_until(Moment::now() + Duration::from_millis(1));
        let now = leadership.store_time().unwrap();
        assert!(stopped < now && now <= stopped.after(Moment::now().since(resumed)), "{stopped:?} became {now:?}");
    }

    #[test]
    fn store_clock_is_monotonic_within_a_term() {
        let leadership = Leadership::new();
        assert_eq!((leadership.store_time(), leadership.term_time()), (None, None));
        leadership.update_store_clock(Some(3), seconds(1000), in_one_hour());
        let mut last = seconds(1000);
        for _ in 0..1000 {
            let store_now = leadership.store_time().unwrap();
            let term_time = leadership.term_time().unwrap();
            assert!(last <= store_now && store_now <= term_time.store_time);
            assert_eq!(term_time.term, 3);
            last = term_time.store_time;
            // Entries that are applied meanwhile do not move the clock.
            leadership.update_store_clock(Some(3), seconds(5), in_one_hour());
        }
    }

    #[test]
    fn transfer_suspends_lease_for_rest_of_term() {
        let leadership = Arc::new(Leadership::new());
        // As the monitor does when a quorum has acknowledged.
        let renewed = |term| {
            leadership.term.store(term, Ordering::Relaxed);
            let own = LeaderInfo { leader_id: 1, term };
            leadership.update_lease(1, Some(own), u64::MAX, None) == Some(own)
        };
        assert!(renewed(3) && leadership.lease_is_valid());
        let transfer = leadership.suspend_lease(3);
        assert!(!leadership.lease_is_valid(), "before the successor is asked");
        assert!(!renewed(3) && !leadership.lease_is_valid());
        assert!(!renewed(4) && !leadership.lease_is_valid(), "in any term during the transfer");
        let next = LeaderInfo { leader_id: 2, term: 5 };
        assert_eq!(leadership.update_lease(1, Some(next), 0, None), Some(next), "others lead as they do");
        leadership.term.store(4, Ordering::Relaxed);
        drop(transfer);
        assert!(!renewed(4) && !leadership.lease_is_valid(), "the successor may still campaign");
        assert!(renewed(6) && leadership.lease_is_valid(), "a later term");
    }

    #[test]
    fn lease_is_bounded_by_shortest_vote_promise() {
        let promise_durations = VotePromiseDurations::default();
        let own = Duration::from_secs(5);
        // Peer 4 reports 0, which means "no duration" and does not bound the lease.
        for (peer, promise_ms) in [(2, 7500), (3, 375), (4, 0)] {
            promise_durations.note_response(peer, &v1::AppendResponse { promise_ms, ..Default::default() });
        }
        assert_eq!(promise_durations.limit_lease(own, [1, 2, 4].into_iter()), own);
        let bounded = promise_durations.limit_lease(own, [1, 2, 3].into_iter());
        let with_clock_drift = bounded * 105 / 100;
        assert!(with_clock_drift < Duration::from_millis(375), "{bounded:?}");
    }

    #[test]
    fn publishing_an_unchanged_value_does_not_wait_for_readers() {
        let published = Arc::new(watch::Sender::new(1));
        assert!(publish_if_changed(&published, 2));
        let receiver = published.subscribe();
        let borrowed = receiver.borrow();
        let (sender, result) = sync_channel(1);
        let publisher = Arc::clone(&published);
        std::thread::spawn(move || sender.send(publish_if_changed(&publisher, 2)));
        assert_eq!(result.recv_timeout(Duration::from_secs(60)), Ok(false));
        assert_eq!(*borrowed, 2);
    }

    #[test]
    fn sole_voter_lease_is_unlimited_until_membership_change() {
        let (leadership, lease) = (Leadership::new(), Duration::from_secs(600));
        let is_unlimited_in_membership = |index| {
            let sole_voter = SoleVoter { membership_index: Some(index), lease };
            leadership.update_lease(
                1,
                Some(LeaderInfo { leader_id: 1, term: 1 }),
                nanoseconds(Moment::now() + lease),
                Some(sole_voter),
            );
            leadership.lease_left() > lease
        };
        assert!(is_unlimited_in_membership(0));
        leadership.limit_sole_voter_lease(Some(0));
        assert!(leadership.lease_is_valid() && leadership.lease_left() <= lease, "even if the monitor does not run");
        assert!(!is_unlimited_in_membership(0), "the monitor has not seen the change yet");
        assert!(is_unlimited_in_membership(7), "the change has added only a learner");
    }

    #[test]
    fn new_term_restarts_store_clock_from_applied_time() {
        let leadership = Leadership::new();
        leadership.update_store_clock(Some(3), seconds(1000), in_one_hour());
        for steps_down_first in [true, false] {
            if steps_down_first {
                leadership.update_store_clock(None, seconds(7), in_one_hour());
                assert_eq!(leadership.store_time(), None);
                assert!(!*leadership.leading_changes().borrow());
            }
            let before = Moment::now();
            let term = leadership.term_time().map_or(8, |term_time| term_time.term + 2);
            leadership.update_store_clock(Some(term), seconds(7), in_one_hour());
            let TermTime { store_time, term: stamped } = leadership.term_time().unwrap();
            assert!(store_time >= seconds(7) && store_time.0 <= seconds(7).0 + Moment::now().since(before));
            assert_eq!(stamped, term);
            assert!(*leadership.leading_changes().borrow());
        }
    }
}
