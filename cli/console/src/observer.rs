//! Polls the status of the members, and keeps the samples of the last minutes.

mod rates;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use d_engine_cli_common::members::{Node, query_members};
use d_engine_client::{Client, LogIndex, Member, MemberRole, NodeId, NodeRole, Term};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use self::rates::{Rates, rates};

/// A member that fails is noticed within one poll interval plus the status timeout: in less than two seconds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_TIMEOUT: Duration = Duration::from_millis(900);
/// How many samples the charts show: five minutes.
pub(crate) const SAMPLES_MAX: usize = 300;
const LEADER_TERMS_MAX: usize = 20;

/// The state of the cluster at the last poll. Clones are cheap enough for one per second.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterSnapshot {
    /// All members, in the order of their ids; without a member list, the endpoints.
    pub(crate) nodes: Vec<MemberState>,
    /// The load at each of the last polls, the newest at the end.
    pub(crate) samples: VecDeque<Sample>,
    /// The leaders since the console started, the newest at the end.
    pub(crate) leader_terms: VecDeque<LeaderTerm>,
}

#[derive(Clone, Debug)]
pub(crate) struct MemberState {
    pub(crate) node: Node,
    /// `None` if the node is not in the member list.
    pub(crate) member: Option<Member>,
    /// The log entries that were committed at the previous poll, and that the member has not applied.
    pub(crate) lag: u64,
    pub(crate) unreachable_since: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) at: Instant,
    pub(crate) rates: Rates,
    /// Whether the leader differs from that of the previous poll. Losing the leader counts too.
    pub(crate) has_new_leader: bool,
}

/// A term of leadership, or a period without a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderTerm {
    pub(crate) leader: Option<(NodeId, Term)>,
    pub(crate) since: Instant,
}

#[derive(Debug)]
pub(crate) struct Observer(watch::Receiver<ClusterSnapshot>);

impl Observer {
    pub(crate) fn start(client: Client, endpoints: Vec<String>, only_endpoints: bool) -> Self {
        let (publish, snapshots) = watch::channel(ClusterSnapshot::default());
        tokio::spawn(async move {
            let mut rounds = tokio::time::interval(POLL_INTERVAL);
            rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut members = Vec::new();
            while !publish.is_closed() {
                rounds.tick().await;
                let client = client.within(STATUS_TIMEOUT);
                let endpoints: Vec<_> = endpoints.iter().map(String::as_str).collect();
                // The member list is fetched at the same time, for the next poll: two requests in sequence would take
                // too long.
                let statuses = query_members(&client, &endpoints, only_endpoints, &members);
                let (nodes, list) = tokio::join!(statuses, client.members());
                let was_unknown = members.is_empty();
                // A node that waits to be added knows no members.
                members = list.map(|list| list.members).ok().filter(|list| !list.is_empty()).unwrap_or(members);
                if was_unknown && !members.is_empty() {
                    rounds.reset_immediately();
                    continue;
                }
                publish.send_modify(|snapshot| snapshot.add(nodes, &members));
            }
        });
        Self(snapshots)
    }

    /// How long the cluster keeps past revisions; zero means until a client compacts them. `None` if no member reports
    /// it.
    pub(crate) fn history_retention(&self) -> Option<Duration> {
        let snapshot = self.0.borrow();
        let load = snapshot.nodes.iter().find_map(|state| state.node.load.as_ref())?;
        Some(Duration::from_millis(load.history_retention_ms))
    }

    pub(crate) fn snapshots(&self) -> watch::Receiver<ClusterSnapshot> {
        self.0.clone()
    }
}

impl ClusterSnapshot {
    fn add(&mut self, nodes: Vec<Node>, members: &[Member]) {
        let now = Instant::now();
        let before = std::mem::take(&mut self.nodes);
        let committed =
            before.iter().filter_map(|state| state.node.status.as_ref().ok()).map(|status| status.committed_index);
        let committed = committed.max().unwrap_or_default();
        let unreachable_since = |node: &Node| {
            let earlier = before.iter().find(|state| state.node.address == node.address);
            node.status.is_err().then(|| earlier.and_then(|state| state.unreachable_since).unwrap_or(now))
        };
        let nodes: Vec<_> = nodes
            .into_iter()
            .map(|node| MemberState {
                member: members.iter().find(|member| Some(member.id) == node.id).cloned(),
                lag: node.status.as_ref().map_or(0, |status| lag(committed, status.applied_index)),
                unreachable_since: unreachable_since(&node),
                node,
            })
            .collect();
        let leader = leader(&nodes);
        let has_new_leader = self.leader_terms.back().is_none_or(|last| last.leader != leader);
        if has_new_leader {
            push(&mut self.leader_terms, LeaderTerm { leader, since: now }, LEADER_TERMS_MAX);
        }
        if let Some(last) = self.samples.back() {
            let rates = rates(&before, &nodes, now - last.at);
            push(&mut self.samples, Sample { at: now, rates, has_new_leader }, SAMPLES_MAX);
        } else {
            self.samples.push_back(Sample { at: now, rates: Rates::default(), has_new_leader: false });
        }
        self.nodes = nodes;
    }

    /// The number of voters, and how many of them are ready.
    pub(crate) fn voters(&self) -> (usize, usize) {
        let is_voter =
            |state: &&MemberState| state.member.as_ref().is_some_and(|member| member.role == MemberRole::Voter);
        let voters = self.nodes.iter().filter(is_voter);
        (voters.clone().count(), voters.filter(|state| state.is_ready()).count())
    }
}

impl MemberState {
    pub(crate) fn is_ready(&self) -> bool {
        self.node.status.as_ref().is_ok_and(|status| status.ready)
    }
}

fn lag(LogIndex(committed): LogIndex, LogIndex(applied): LogIndex) -> u64 {
    committed.saturating_sub(applied)
}

/// The leader with the highest term. A leader reports that itself; if it is unreachable, a ready follower's report
/// counts.
fn leader(nodes: &[MemberState]) -> Option<(NodeId, Term)> {
    let answers = || nodes.iter().filter_map(|state| state.node.status.as_ref().ok());
    let own = answers().filter(|status| status.role == NodeRole::Leader);
    let own = own.map(|status| (status.header.node_id, status.header.term));
    let named = answers().filter(|status| status.ready).filter_map(|status| status.leader.as_ref());
    let named = named.filter(|leader| answers().all(|status| status.header.node_id != leader.id));
    own.chain(named.map(|leader| (leader.id, leader.term))).max_by_key(|(_, term)| *term)
}

fn push<T>(kept: &mut VecDeque<T>, new: T, most: usize) {
    if kept.len() >= most {
        kept.pop_front();
    }
    kept.push_back(new);
}
