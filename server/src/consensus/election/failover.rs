//! Leader failure detection: when followers campaign, and when a leader without a quorum stops sending.
//!
//! A follower that hears nothing from its leader waits for the *leader timeout* (`raft.election.leader_timeout`), so
//! that a briefly paused leader causes no election. Until then, it neither requests nor grants a pre-vote. But the
//! operating system closes the connections of a process that has exited. So if all of the leader's streams have closed,
//! a follower waits only for the end of its [promise](super::promise):
//! ```text
//! leader 1 is killed ─── promise ──┬─ 2 campaigns ─ a heartbeat later ─ 3 campaigns ─ ...
//! leader 1 hangs ───────────────── leader timeout ──────────────────┬─ 2 campaigns ─ ...
//! ```
//! Time during which the follower's own process was paused does not count towards the timeout, because the leader's
//! heartbeats may be waiting in its socket.
//!
//! The voters campaign in turn, so that they do not split the vote. If that elects no leader, openraft's randomized
//! election timer takes over. That timer cannot be delayed, so the network layer blocks any pre-vote request that the
//! timer causes too early.
//!
//! A leader that reaches only a minority, or that can send but not receive, would keep the followers that still hear it
//! from voting. So once a quorum has stopped responding to its heartbeats, the leader goes *silent*: it sends nothing
//! for as long as an election takes, and then tries again. A late response from a quorum ends the silence. A leader
//! that was paused has sent no heartbeats meanwhile, so it does not go silent.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_common::{guard, reached};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::backoff::ElectionBackoff;
use super::leadership::{Leadership, Role};
use crate::clock::Moment;
use crate::config::consensus::Timings;
use crate::consensus::cluster::PeerTable;
use crate::consensus::log::{LogWriteTimes, Raft};
use crate::consensus::types::{TypeConfig, watch_server_state};

/// How often per heartbeat interval a follower that hears nothing from its leader checks whether its own process was
/// paused. When it is the follower's turn to campaign, the follower requests pre-votes at the same rate, because the
/// other voters time out at slightly different moments.
const CHECKS_PER_HEARTBEAT: u32 = 4;

const TIMER_JITTER: Duration = Duration::from_millis(20);

/// How long a leader keeps sending while a quorum responds, but too late to renew the lease. That happens on slow links
/// if no member grants the leader's request for a longer promise not to vote.
const LEASELESS_MAX: Duration = Duration::from_secs(10);

/// Decides when this node may campaign, grant a pre-vote, and send as a leader.
pub(crate) struct Failover {
    table: Arc<PeerTable>,
    leadership: Arc<Leadership>,
    log_write_times: Arc<Mutex<LogWriteTimes>>,
    pub(crate) leader_timeout: Duration,
    may_campaign: AtomicBool,
    backoff: Mutex<ElectionBackoff>,
    /// A watch channel, so that [`Self::run`] wakes up when the leader's last stream closes.
    streams: watch::Sender<LeaderStreams>,
    pauses: Mutex<ProcessPauses>,
}

#[derive(Clone, Copy, Default)]
struct LeaderStreams {
    term: u64,
    open: usize,
    is_transferring: bool,
}

#[derive(Default)]
struct ProcessPauses {
    wakes_at: Moment,
    heard: Moment,
    total: Duration,
}

impl ProcessPauses {
    fn since(&mut self, heard: Moment, now: Moment) -> Duration {
        if std::mem::replace(&mut self.heard, heard) != heard {
            self.total = Duration::ZERO;
        }
        let late_by = now.since(self.wakes_at.max(heard));
        self.total += Some(late_by).filter(|late| *late > TIMER_JITTER).unwrap_or_default();
        // The next call must not count the same delay again.
        self.wakes_at = self.wakes_at.max(now);
        self.total
    }
}

struct LeaderTimer {
    term: u64,
    heard: Moment,
    ends: Moment,
    /// When this node campaigns; `None` unless it is a voter.
    turn: Option<Moment>,
}

impl Failover {
    pub(crate) fn new(
        table: Arc<PeerTable>,
        leadership: Arc<Leadership>,
        log_write_times: Arc<Mutex<LogWriteTimes>>,
        leader_timeout: Duration,
    ) -> Self {
        let (may_campaign, backoff, streams, pauses) = Default::default();
        Self { table, leadership, log_write_times, leader_timeout, may_campaign, backoff, streams, pauses }
    }

    /// Sets whether this node may campaign. It may not while it is not a member, while a promise from before a restart
    /// lasts, or while it catches up after a rollback. Call it again whenever the node's role changes.
    pub(crate) fn set_may_campaign(&self, raft: &Raft, may_campaign: bool) {
        self.may_campaign.store(may_campaign, Ordering::Release);
        // openraft lets a leader campaign once its transfer has taken an election timeout. If that leader won, it would
        // serve no requests in the new term either, because it has no lease in any term while its transfer is in
        // progress. So a leader never campaigns.
        let leads = watch_server_state(raft).borrow_watched().state == ServerState::Leader;
        raft.runtime_config().elect(may_campaign && !leads);
    }

    pub(crate) fn may_campaign(&self) -> bool {
        self.may_campaign.load(Ordering::Acquire)
    }

    pub(crate) fn track_leader_stream(self: &Arc<Self>, term: u64) -> LeaderStreamGuard {
        self.update_streams(term, |streams| streams.open += 1);
        LeaderStreamGuard { failover: Arc::clone(self), term }
    }

    /// Records that the leader of `term` transfers leadership. It has given up its lease, so this node does not wait
    /// for it.
    pub(crate) fn note_transfer(&self, term: u64) {
        self.leadership.vote_promise.release(term);
        self.update_streams(term, |streams| streams.is_transferring = true);
    }

    fn update_streams(&self, term: u64, change: impl FnOnce(&mut LeaderStreams)) {
        self.streams.send_if_modified(|streams| {
            if term > streams.term {
                *streams = LeaderStreams { term, ..LeaderStreams::default() };
            }
            if term == streams.term {
                change(streams);
            }
            streams.open == 0
        });
    }

    /// Campaigns whenever it is this node's turn. Runs until openraft stops.
    pub(crate) async fn run(self: Arc<Self>, raft: Raft) {
        let Timings { election_min, election_max, heartbeat, .. } = self.table.timings;
        let (mut raft_state, mut streams) = (watch_server_state(&raft), self.streams.subscribe());
        loop {
            let (now, check_interval) = (Moment::now(), heartbeat / CHECKS_PER_HEARTBEAT);
            let promise_end_and_turn =
                self.leader_timer().and_then(|timer| Some((timer.heard + election_max, timer.turn?)));
            let sleep_for = match promise_end_and_turn {
                // openraft enforces the promise too, until just after `promise_ends`, so this node cannot campaign
                // before then.
                Some((promise_ends, _)) if now <= promise_ends => promise_ends.since(now) + Duration::from_millis(1),
                Some((_, turn)) if now < turn => turn.since(now).min(check_interval),
                // It is this node's turn, which lasts for `election_min`. `elect` fails if openraft has stopped.
                Some((_, turn)) if now < turn + election_min => {
                    let with_pre_vote = true;
                    if self.may_campaign() && raft.trigger().elect(with_pre_vote).await.is_err() {
                        return;
                    }
                    check_interval
                }
                // This node has no turn, or its turn is over. If a leader makes contact during the sleep, that leader
                // cannot time out before the sleep ends.
                _ => election_max,
            };
            self.pauses.lock().wakes_at = Moment::now() + sleep_for;
            tokio::select! {
                () = tokio::time::sleep(sleep_for) => {}
                _ = streams.changed() => {}
                changed = WatchReceiver::changed(&mut raft_state) => if changed.is_err() {
                    return;
                },
            }
        }
    }

    /// The timeout for the current leader. `None` unless this node follows a leader that has announced no transfer.
    fn leader_timer(&self) -> Option<LeaderTimer> {
        let (me, leader, heard, membership) = self.table.with_raft_metrics(|metrics| {
            let heard = metrics.last_leader_contact?.into_inner().0;
            Some((metrics.id, *metrics.vote.leader_id(), heard, Arc::clone(&metrics.membership_config)))
        })??;
        let Timings { election_max, heartbeat, .. } = self.table.timings;
        let timeout = match *self.streams.borrow() {
            LeaderStreams { term, is_transferring: true, .. } if term == leader.term => return None,
            // All streams have closed, so the leader has exited: wait only for the promise.
            LeaderStreams { term, open: 0, .. } if term == leader.term => election_max,
            _ if guard!("leader-timeout") => self.leader_timeout,
            _ => election_max,
        };
        // The time added for this process's pauses is bounded, so that a node that stalls all the time still campaigns.
        let paused = self.pauses.lock().since(heard, Moment::now()).min(self.leader_timeout);
        // The promise may end later: a leader on a slow link can have it lengthened, and a restart renews it.
        let ends = (heard + timeout + paused).max(self.leadership.vote_promise.ends_at());
        let turns_before = voters_before(leader.voted_for, me, membership.voter_ids(), |id| self.table.priority_of(id));
        Some(LeaderTimer { term: leader.term, heard, ends, turn: turns_before.map(|turns| ends + heartbeat * turns) })
    }

    /// Whether this node must neither send this pre-vote request now, nor count a granted response. That is so while
    /// its promise not to vote lasts, before its turn, and during the election backoff.
    pub(crate) fn must_delay_campaign(&self, request: &VoteRequest<TypeConfig>) -> bool {
        let (now, term) = (Moment::now(), request.vote.leader_id().term);
        if self.leadership.vote_promise.forbids_vote(now, request)
            || self.leader_timer().is_some_and(|timer| now < timer.turn.unwrap_or(timer.ends))
        {
            return true;
        }
        let (last_vote_write, round_trip) =
            (self.log_write_times.lock().last_vote_write, self.table.quorum_round_trip());
        let backoff_ends = self.backoff.lock().earliest_campaign(
            term,
            last_vote_write,
            self.leadership.last_leader_term(),
            round_trip,
            self.table.timings,
        );
        now < backoff_ends && guard!("election-backoff")
    }

    /// Whether this node denies a pre-vote because its leader has not timed out, or because it still leads itself.
    pub(crate) fn still_trusts_leader(&self, request: &VoteRequest<TypeConfig>) -> bool {
        let (now, own_term) = (Moment::now(), self.leadership.term().get());
        let trusted_term = match self.leader_timer() {
            Some(timer) => (now < timer.ends).then_some(timer.term),
            None if self.leadership.role() != Role::Leader || self.leadership.is_lease_suspended(own_term) => None,
            None => self.silence_begins().is_none_or(|begins| now < begins).then_some(own_term),
        };
        // A pre-vote request names the term after the candidate's own. A candidate that is already in a later term than
        // the leader is not denied, because it deposes the leader at their first contact anyway.
        trusted_term.is_some_and(|term| request.vote.leader_id().term <= term.saturating_add(1))
    }

    /// Records that this node, `me`, has granted a pre-vote. If the link to the candidate is slow and the candidate
    /// has the lower ID, this node delays its own campaign until the candidate has had time to win. Otherwise the two
    /// would split the vote.
    pub(crate) fn note_pre_vote_granted(&self, me: u32, candidate: u32, term: u64) {
        if let Some(round_trip) =
            self.table.get(candidate, |peer| peer.latency.round_trip_if_slow()).filter(|_| candidate < me)
        {
            let last_write_time = self.log_write_times.lock().last_write_duration.min(self.leader_timeout);
            self.backoff.lock().defer(term, Moment::now() + 2 * (round_trip + last_write_time));
        }
    }

    pub(crate) fn must_stop_sending(&self) -> bool {
        let now = Moment::now();
        let Some(began) = self.silence_begins().filter(|begins| *begins <= now) else { return false };
        let election_time = self.leader_timeout + 2 * self.table.timings.election_max;
        // Silent periods and sending periods of that length alternate, beginning with a silent period.
        let is_silent = (now.since(began).as_nanos() / election_time.as_nanos()).is_multiple_of(2);
        if is_silent {
            reached!("leader/silent");
        }
        is_silent && guard!("leader-silence")
    }

    /// When this leader goes silent; `None` unless this node leads and has lost its quorum. The quorum counts as lost
    /// `election_max` after the last append that a quorum acknowledged, or after the election if there was none.
    fn silence_begins(&self) -> Option<Moment> {
        let lost = self.leadership.quorum_lost_at()?;
        let timeout = self.table.timings.election_max + 2 * self.table.quorum_round_trip();
        let deadline =
            self.table.with_quorums(|quorums| quorums.overdue_since()).map(|since| lost.max(since + timeout));
        deadline.into_iter().chain([lost + LEASELESS_MAX]).min()
    }
}

/// How many voters campaign before `node_id` after `leader` has failed. The highest priority goes first. Among equal
/// priorities, the order is by ID, starting after the leader's ID and wrapping around. `None` if the node is not a
/// voter.
fn voters_before(
    leader: u32,
    node_id: u32,
    voters: impl Iterator<Item = u32>,
    priority: impl Fn(u32) -> u32,
) -> Option<u32> {
    let order = |id: u32| (Reverse(priority(id)), id.wrapping_sub(leader).wrapping_sub(1));
    let (mut is_voter, mut before) = (false, 0);
    for voter in voters.filter(|voter| *voter != leader) {
        is_voter |= voter == node_id;
        before += u32::from(order(voter) < order(node_id));
    }
    is_voter.then_some(before)
}

pub(crate) struct LeaderStreamGuard {
    failover: Arc<Failover>,
    term: u64,
}

impl Drop for LeaderStreamGuard {
    fn drop(&mut self) {
        self.failover.update_streams(self.term, |streams| streams.open -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pauses_since_last_leader_contact_count() {
        let at = |ms| Moment::default() + Duration::from_millis(ms);
        let mut pauses = ProcessPauses { wakes_at: at(375), ..ProcessPauses::default() };
        assert_eq!(pauses.since(at(0), at(300)).as_millis(), 0);
        assert_eq!(pauses.since(at(0), at(1000)).as_millis(), 625);
        pauses.wakes_at = at(1020);
        assert_eq!(pauses.since(at(0), at(1120)).as_millis(), 725);
        assert_eq!(pauses.since(at(2000), at(2000)).as_millis(), 0);
    }

    #[test]
    fn voters_campaign_in_order_of_priority_then_id() {
        // The leader, the priorities of nodes 1 to 5, and for each other node, how many voters campaign before it.
        for (leader, priorities, turns) in [
            (1, [0, 0, 0, 0, 0], [0, 1, 2, 3]),
            (3, [0, 0, 0, 0, 0], [2, 3, 0, 1]),
            (1, [9, 7, 7, 7, 7], [0, 1, 2, 3]),
            (1, [0, 0, 0, 0, 1], [1, 2, 3, 0]),
            (1, [2, 0, 1, 2, 1], [3, 1, 0, 2]),
        ] {
            let priority = |id: u32| priorities[id as usize - 1];
            let found: Vec<_> = (1..=5).filter_map(|id| voters_before(leader, id, 1..=5, priority)).collect();
            assert_eq!(found, turns, "{priorities:?}");
            assert_eq!(voters_before(leader, 5, 1..=4, priority), None, "a learner");
        }
    }
}
