//! Detects members that respond to this leader's heartbeats but accept no log entries, and diagnoses the cause.
//!
//! Heartbeats are small and need no disk, so they prove little:
//! ```text
//! leader A, with a wrong MTU           voters B and C
//! heartbeats ────────────────────────► arrive: no voter campaigns, and every member is ready
//! an entry of 3 kB ─────╳              no write is ever committed again
//! ```
//! To tell a network problem from a problem with the member's disk, the leader sends a small and a large hello on a new
//! connection. A leadership transfer helps only if the network is the cause, and the other voters are a quorum. A
//! quorum with hung disks could elect no leader, and this leader at least serves reads.
//!
//! After such a transfer, the former leader's network still loses large packets. So this module also detects a follower
//! that receives heartbeats but no entries, and reports it as not ready. The code calls such a member *stalled* when
//! the leader detects the problem, and *starved* when the member detects the problem itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::discriminant;
use std::time::Duration;

use d_engine_common::reached;
use d_engine_proto::v1;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::links::ConnectionClass;
use super::network::Peers;
use crate::clock::Moment;
use crate::consensus::cluster::ClusterView;
use crate::consensus::log::Raft;
use crate::storage::LogPosition;

/// How long a member may accept no entries before it counts as stalled, in multiples of `Links::base_timeout`, the
/// timeout of an ordinary request between members.
const STALLED_AFTER_TIMEOUTS: u32 = 3;
/// How long a diagnosis stays valid, in the same unit.
const DIAGNOSIS_VALID_TIMEOUTS: u32 = 10;

/// How long a follower may wait for the next committed entry and still be ready, in multiples of `Links::base_timeout`.
const STARVED_AFTER_TIMEOUTS: u32 = 5;

/// The reason that a starved follower gives for not being ready.
const STARVED: &str = "this node is behind: it receives the leader's heartbeats but no log entries; the link is slow \
                       or loses large packets, or a snapshot is on its way";

/// The pause between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The padding of the large hello: more than a jumbo frame.
const PROBE_BYTES: usize = 12 << 10;

/// The state of replication to each member, as reported by the tasks that send entries and snapshots, and the
/// monitor's diagnosis.
#[derive(Debug, Default)]
pub(crate) struct ReplicationHealth {
    /// The members to which this node has sent a snapshot, and which would therefore share any corruption of its state.
    /// A member is removed once a comparison of the members' state hashes has confirmed its state.
    pub(crate) snapshot_recipients: Mutex<BTreeSet<u32>>,
    /// A description of the problem, and whether a leadership transfer would solve it.
    problem: Mutex<Option<(String, bool)>>,
}

impl ReplicationHealth {
    /// Why this node cannot commit entries as the leader, or receives none as a follower.
    pub(crate) fn problem(&self) -> Option<String> {
        self.problem.lock().as_ref().map(|(problem, _)| problem.clone())
    }

    /// Whether this leader's entries reach no quorum, and the other voters could elect a leader.
    pub(super) fn transfer_would_help(&self) -> bool {
        matches!(*self.problem.lock(), Some((_, true)))
    }
}

/// Why a member accepts no entries.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StallCause {
    /// The small hello gets a response, but the large hello does not.
    LargePacketsLost,
    /// Even the small hello fails on a new connection, for this reason.
    NoConnection(String),
    /// Both hellos get a response, so the network works and the member's disk is the likely cause.
    NotStored,
}

impl fmt::Display for StallCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LargePacketsLost => f.write_str(
                "small packets reach it, but large ones are lost; check the MTU of both machines and of the path \
                 between them",
            ),
            Self::NoConnection(reason) => write!(
                f,
                "new connections to it fail ({reason}); check its open file limit, firewalls and, with TLS, the MTU"
            ),
            Self::NotStored => f.write_str(
                "data reaches it, but it stores nothing; check whether its disk is hung, full or overloaded",
            ),
        }
    }
}

/// A member that responds to heartbeats and lacks entries.
struct LaggingMember {
    /// The member's match index, and since when it has not changed.
    matched: u64,
    since: Moment,
    /// Set once the member counts as stalled: the cause, and when it was found.
    cause: Option<(StallCause, Moment)>,
}

/// The effect of the stalled members on this leader.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// Entries reach a quorum, or no quorum responds at all, which the expired leader lease already reports.
    Fine,
    /// Entries reach no quorum, and the other voters could not elect a leader. This leader reports that it is not
    /// ready.
    NotReady,
    /// Entries reach no quorum, and the other voters could elect a leader.
    Transfer,
}

fn verdict(view: &ClusterView, stalled: &BTreeMap<u32, &StallCause>) -> Verdict {
    let is_quorum = |counts: &dyn Fn(u32) -> bool| view.is_quorum(|id| view.is_live(id) && counts(id));
    if !is_quorum(&|_| true) || is_quorum(&|id| !stalled.contains_key(&id)) {
        return Verdict::Fine;
    }
    // A voter must store its vote, so a voter that stores nothing cannot help to elect a leader.
    let could_elect = is_quorum(&|id| id != view.me && stalled.get(&id) != Some(&&StallCause::NotStored));
    if could_elect { Verdict::Transfer } else { Verdict::NotReady }
}

/// The task that looks for stalled members while this node leads, and otherwise checks whether this node is starved.
pub(crate) struct ReplicationMonitor {
    pub(crate) peers: Peers,
    pub(crate) raft: Raft,
    /// The last entry on this node's disk.
    pub(crate) durable: watch::Receiver<Option<LogPosition>>,
}

impl ReplicationMonitor {
    /// Runs until openraft stops.
    pub(crate) async fn run(self) {
        let (mut lags, mut stuck_at) = (BTreeMap::new(), None);
        while self.raft.metrics().borrow_watched().running_state.is_ok() {
            match self.view() {
                Some(view) => {
                    stuck_at = None;
                    update_lags(&mut lags, &view);
                    self.publish(&view, &lags);
                    self.diagnose_stalled(&view, &mut lags).await;
                }
                None => {
                    lags.clear();
                    let is_starved = self.is_starved(&mut stuck_at);
                    let transfer_would_help = false;
                    *self.peers.replication.problem.lock() =
                        is_starved.then(|| (STARVED.to_owned(), transfer_would_help));
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Whether this follower has waited [`STARVED_AFTER_TIMEOUTS`] for a committed entry, although it hears from its
    /// leader and its disk is idle. `stuck_at` has the follower's last index, and since when it has waited there.
    fn is_starved(&self, stuck_at: &mut Option<(u64, Moment)>) -> bool {
        let (last, committed) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.last_log_index.unwrap_or(0), metrics.cluster_committed.as_ref().map_or(0, |id| id.index()))
        };
        let durable = self.durable.borrow().map_or(0, |position| position.index.get());
        let leadership = &self.peers.leadership;
        let hears_leader = leadership.leader_silent_for() < self.peers.table.timings.liveness_timeout();
        let lacks_committed_entries = committed > last;
        let is_disk_busy = durable < last;
        // A node that has not caught up since it started is expected to be behind.
        if !lacks_committed_entries || is_disk_busy || !hears_leader || !leadership.has_caught_up() {
            *stuck_at = None;
            return false;
        }
        let now = Moment::now();
        let since = stuck_at.filter(|(index, _)| *index == last).map_or(now, |(_, since)| since);
        *stuck_at = Some((last, since));
        now.since(since) >= STARVED_AFTER_TIMEOUTS * self.peers.links.base_timeout
    }

    fn view(&self) -> Option<ClusterView> {
        Some(ClusterView::read(&self.raft, &self.peers.table)).filter(|view| view.leads)
    }

    /// Stores this leader's replication problem, if it has one, in [`ReplicationHealth`], from which the readiness
    /// check and the automatic leadership transfer read it. Logs each new problem.
    fn publish(&self, view: &ClusterView, lags: &BTreeMap<u32, LaggingMember>) {
        let stalled: BTreeMap<u32, &StallCause> =
            lags.iter().filter_map(|(id, lag)| Some((*id, &lag.cause.as_ref()?.0))).collect();
        let verdict = verdict(view, &stalled);
        let problem = (verdict != Verdict::Fine).then(|| {
            let causes: Vec<String> = stalled.iter().map(|(id, cause)| format!("member {id}: {cause}")).collect();
            let problem = format!("this leader cannot replicate log entries to a quorum ({})", causes.join(". "));
            (problem, verdict == Verdict::Transfer)
        });
        let before = std::mem::replace(&mut *self.peers.replication.problem.lock(), problem.clone());
        match problem.filter(|problem| Some(problem) != before.as_ref()) {
            Some((problem, transfer_would_help)) if transfer_would_help => tracing::warn!("{problem}"),
            Some((problem, _)) => {
                tracing::warn!("{problem}; it remains the leader, because the other voters could not elect one");
            }
            None => {}
        }
    }

    /// Finds out why members are stalled, and logs each new cause. A member is probed if its match index has not moved
    /// for [`STALLED_AFTER_TIMEOUTS`], replication to it has failed in that time, and it has no valid diagnosis.
    async fn diagnose_stalled(&self, view: &ClusterView, lags: &mut BTreeMap<u32, LaggingMember>) {
        let (now, base_timeout) = (Moment::now(), self.peers.links.base_timeout);
        let due = lags.iter_mut().filter(|(id, lag)| {
            now.since(lag.since) >= STALLED_AFTER_TIMEOUTS * base_timeout
                && self
                    .peers
                    .table
                    .get(**id, |peer| !peer.is_storing_snapshot && peer.replication_failed_at >= Some(lag.since))
                && lag
                    .cause
                    .as_ref()
                    .is_none_or(|(_, found)| now.since(*found) >= DIAGNOSIS_VALID_TIMEOUTS * base_timeout)
        });
        let diagnoses: Vec<_> = due.map(|(id, lag)| self.diagnose(view, *id, lag)).collect();
        join_all(diagnoses).await;
    }

    /// Probes one member, and sets `lag.cause` if the result is conclusive.
    async fn diagnose(&self, view: &ClusterView, id: u32, lag: &mut LaggingMember) {
        let Some(member) = view.members.get(&id) else { return };
        let address = self.peers.address_of(id, member);
        let Some(first) = self.probe(id, &address).await else { return };
        // One timeout may be due to a busy host, so a second probe has to find the same cause.
        let second = self.probe(id, &address).await;
        let Some(cause) = second.filter(|second| discriminant(second) == discriminant(&first)) else { return };
        // A member that has died or recovered meanwhile says nothing about packets or disks.
        if self.view().and_then(|view| lagging_match_index(&view, id)) != Some(lag.matched) {
            return;
        }
        if lag.cause.as_ref().is_none_or(|(before, _)| *before != cause) {
            reached!("log/replication-stalled");
            tracing::warn!("member {id} at {address} responds to heartbeats but accepts no log entries: {cause}");
        }
        lag.cause = Some((cause, Moment::now()));
    }

    /// Finds the cause on a new connection, and then sends a hello on the persistent control connection. `None` if that
    /// hello fails: the member is then too busy for a diagnosis.
    async fn probe(&self, id: u32, address: &str) -> Option<StallCause> {
        let cause = self.probe_new_connection(id, address).await;
        let control = self.peers.links.get(address, ConnectionClass::Control).ok()?;
        control.hello(self.peers.hello_request(id), control.timeout).await.ok().map(|_| cause)
    }

    async fn probe_new_connection(&self, id: u32, address: &str) -> StallCause {
        let link = match self.peers.links.open_dedicated(address, ConnectionClass::Data) {
            Ok(link) => link,
            Err(status) => return StallCause::NoConnection(status.message().to_owned()),
        };
        let timeout = 2 * link.timeout;
        if let Err(reason) = link.hello(self.peers.hello_request(id), timeout).await {
            return StallCause::NoConnection(reason);
        }
        // The padding goes into `initial_cluster`, which every release ignores in a hello like this one, whose
        // `addresses` field is not set.
        let padding = v1::InitialMember { address: " ".repeat(PROBE_BYTES), ..v1::InitialMember::default() };
        let large = v1::HelloRequest { initial_cluster: vec![padding], ..self.peers.hello_request(id) };
        match link.hello(large, timeout).await {
            Ok(_) => StallCause::NotStored,
            Err(_) => StallCause::LargePacketsLost,
        }
    }
}

/// A member's match index, if it responds to heartbeats and lacks entries.
fn lagging_match_index(view: &ClusterView, id: u32) -> Option<u64> {
    view.lags.get(&id).filter(|behind| **behind > 0).map(|behind| view.last_index.saturating_sub(*behind))
}

/// Drops the members whose match index has moved or that no longer respond. Then adds each responsive member that lacks
/// entries and is not in `lags`, so the timer of a member that has made progress starts again.
fn update_lags(lags: &mut BTreeMap<u32, LaggingMember>, view: &ClusterView) {
    lags.retain(|id, lag| lagging_match_index(view, *id) == Some(lag.matched));
    for (id, matched) in view.lags.keys().filter_map(|id| Some((*id, lagging_match_index(view, *id)?))) {
        lags.entry(id).or_insert_with(|| LaggingMember { matched, since: Moment::now(), cause: None });
    }
}

#[cfg(test)]
mod tests {
    use super::StallCause::{LargePacketsLost, NotStored};
    use super::*;

    /// The verdict of leader 1 in a cluster with voters `1..=voters`. Each `responsive` member is one entry behind.
    fn verdict(voters: u32, responsive: &[u32], stalled: &[(u32, StallCause)]) -> Verdict {
        let view =
            ClusterView { lags: responsive.iter().map(|id| (*id, 1)).collect(), ..ClusterView::of_leader(voters) };
        super::verdict(&view, &stalled.iter().map(|(id, cause)| (*id, cause)).collect())
    }

    #[test]
    fn leader_stays_ready_while_entries_reach_a_quorum() {
        assert_eq!(verdict(3, &[1, 2, 3], &[(2, LargePacketsLost)]), Verdict::Fine);
        assert_eq!(verdict(3, &[1, 2, 4], &[(4, LargePacketsLost)]), Verdict::Fine, "a learner");
    }

    #[test]
    fn leader_transfers_only_if_the_others_can_elect_a_successor() {
        let both = [(2, LargePacketsLost), (3, LargePacketsLost)];
        assert_eq!(verdict(3, &[1, 2, 3], &both), Verdict::Transfer);
        assert_eq!(verdict(5, &[1, 2, 3, 4], &both), Verdict::Transfer);
        assert_eq!(verdict(3, &[1, 2], &[(2, LargePacketsLost)]), Verdict::NotReady);
        assert_eq!(verdict(3, &[1, 2, 3], &[(2, NotStored), (3, NotStored)]), Verdict::NotReady);
        assert_eq!(verdict(3, &[1, 2, 3], &[(2, LargePacketsLost), (3, NotStored)]), Verdict::NotReady);
    }
}
