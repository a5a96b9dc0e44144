//! The cluster as this node sees it at one moment. Decisions read this plain data, and take no lock.

use std::collections::{BTreeMap, BTreeSet};

use d_engine_common::quorum::Quorum;
use openraft::async_runtime::watch::WatchReceiver;

use super::peer::Peer;
use super::quorums::Quorums;
use super::table::PeerTable;
use crate::clock::Moment;
use crate::config::consensus::Timings;
use crate::consensus::log::Raft;
use crate::consensus::types::{LogId, Member, RaftVote, StoredMembership};

/// One read of openraft's metrics, and a copy of the peer table.
#[derive(Clone, Debug)]
pub(crate) struct ClusterView {
    pub(crate) me: u32,
    pub(crate) timings: Timings,
    /// False once openraft has stopped.
    pub(crate) is_running: bool,
    pub(crate) leads: bool,
    pub(crate) term: u64,
    pub(crate) vote: RaftVote,

    /// The members of the latest membership, which may not be committed.
    pub(crate) members: BTreeMap<u32, Member>,
    /// Two sets during joint consensus, and otherwise one.
    pub(crate) voter_sets: Vec<BTreeSet<u32>>,
    pub(crate) membership_log_id: Option<LogId>,
    pub(crate) is_membership_committed: bool,

    pub(crate) last_index: u64,
    /// The last committed entry in this node's log.
    pub(crate) committed_index: u64,
    /// The last entry that the leader has reported as committed, which this node's log may lack.
    pub(crate) cluster_committed_index: u64,
    pub(crate) purged_index: Option<u64>,

    /// How many entries each [live](Self::is_live) member lacks.
    pub(crate) lags: BTreeMap<u32, u64>,
    /// When this leader last heard from each other member in this term.
    pub(crate) last_heard: BTreeMap<u32, Option<Moment>>,
    /// When this leader sent the last request that a quorum has acknowledged.
    pub(crate) quorum_acknowledged: Option<Moment>,

    pub(crate) own_priority: u32,
    pub(crate) peers: BTreeMap<u32, Peer>,
}

impl ClusterView {
    pub(crate) fn read(raft: &Raft, table: &PeerTable) -> Self {
        let (metrics, peers) = (raft.metrics().borrow_watched().clone(), table.with_peers(Clone::clone));
        let (now, me, last_index) = (Moment::now(), metrics.id, metrics.last_log_index.unwrap_or(0));
        let index = |id: Option<LogId>| id.as_ref().map_or(0, LogId::index);
        let is_recent = |at: &Moment| now.since(*at) < table.timings.liveness_timeout();
        let (mut last_heard, mut lags) = (BTreeMap::new(), BTreeMap::new());
        for (&id, sent) in metrics.heartbeat.iter().flatten().filter(|(id, _)| **id != me) {
            // openraft records only when an acknowledged request was sent. On a slow link, that is long ago even if the
            // member has just responded. So a recent response counts from its arrival.
            let arrived = peers.get(&id).and_then(|peer| peer.latency.last_acknowledged_at()).filter(is_recent);
            let heard = sent.and_then(|sent| arrived.max(Some(sent.into_inner().0)));
            last_heard.insert(id, heard);
            if heard.as_ref().is_some_and(is_recent) {
                let matched = metrics.replication.as_ref().and_then(|matched| *matched.get(&id)?);
                lags.insert(id, last_index.saturating_sub(index(matched)));
            }
        }
        let (leads, membership) = (metrics.replication.is_some(), &metrics.membership_config);
        lags.extend(leads.then_some((me, 0)));
        Self {
            me,
            timings: table.timings,
            is_running: metrics.running_state.is_ok(),
            leads,
            term: metrics.current_term,
            vote: metrics.vote,
            members: members_of(membership),
            voter_sets: membership.get_joint_config().to_vec(),
            membership_log_id: *membership.log_id(),
            is_membership_committed: membership.log_id() == metrics.committed_membership_config.log_id(),
            last_index,
            committed_index: index(metrics.local_committed),
            cluster_committed_index: index(metrics.cluster_committed),
            purged_index: metrics.purged.as_ref().map(LogId::index),
            lags,
            last_heard,
            quorum_acknowledged: metrics.last_quorum_acked.map(|at| at.into_inner().0),
            own_priority: table.own_priority(),
            peers,
        }
    }

    /// As [`read`](Self::read), but with the vote and the membership from openraft's core, behind which its metrics
    /// lag. A membership change must not rest on an outdated membership. `None` once openraft has stopped.
    pub(crate) async fn read_exact(raft: &Raft, table: &PeerTable) -> Option<Self> {
        let state = raft.with_raft_state(|state| {
            let membership = &state.membership_state;
            (*state.vote_ref(), membership.effective().clone(), *membership.committed().log_id())
        });
        let (vote, membership, committed) = state.await.ok()?;
        Some(Self {
            term: vote.leader_id().term,
            vote,
            members: members_of(&membership),
            voter_sets: membership.get_joint_config().to_vec(),
            membership_log_id: *membership.log_id(),
            is_membership_committed: *membership.log_id() == committed,
            ..Self::read(raft, table)
        })
    }

    /// The voters; during joint consensus, those of the new configuration.
    pub(crate) fn voters(&self) -> &BTreeSet<u32> {
        static NONE: BTreeSet<u32> = BTreeSet::new();
        self.voter_sets.last().unwrap_or(&NONE)
    }

    pub(crate) fn other_voters(&self) -> impl Iterator<Item = u32> {
        self.voters().iter().copied().filter(|id| *id != self.me)
    }

    pub(crate) fn other_live_voters(&self) -> impl Iterator<Item = u32> {
        self.other_voters().filter(|id| self.is_live(*id))
    }

    pub(crate) fn is_joint(&self) -> bool {
        self.voter_sets.len() > 1
    }

    /// Whether the latest change may still be lost, or the cluster still needs a quorum of the previous voters.
    pub(crate) fn is_membership_changing(&self) -> bool {
        self.is_joint() || !self.is_membership_committed
    }

    /// Whether this node leads, and is that member or has heard from it within the liveness timeout.
    pub(crate) fn is_live(&self, id: u32) -> bool {
        self.lags.contains_key(&id)
    }

    pub(crate) fn is_quorum(&self, counts: impl Fn(u32) -> bool) -> bool {
        Quorum::is_reached_in(&self.voter_sets, counts)
    }

    pub(crate) fn quorums(&self) -> Quorums<'_> {
        Quorums { me: self.me, timings: self.timings, voter_sets: &self.voter_sets, peers: &self.peers }
    }

    /// How many entries the log holds; `u64::MAX` if it was never purged. A member that lacks more needs a snapshot.
    pub(crate) fn retained_entries(&self) -> u64 {
        self.purged_index.map_or(u64::MAX, |purged| self.last_index.saturating_sub(purged))
    }

    pub(crate) fn member_needing_snapshot(&self) -> Option<u32> {
        self.lags.iter().find(|(_, behind)| **behind > self.retained_entries()).map(|(id, _)| *id)
    }

    pub(crate) fn priority_of(&self, id: u32) -> u32 {
        if id == self.me { self.own_priority } else { self.peers.get(&id).map_or(0, Peer::priority) }
    }

    /// Node 1, which leads the voters `1..=voters`. All are live, and have the whole log, which ends at index 500.
    #[cfg(test)]
    pub(crate) fn of_leader(voters: u32) -> Self {
        let ms = std::time::Duration::from_millis;
        Self {
            me: 1,
            timings: Timings { lease: ms(250), election_min: ms(250), election_max: ms(375), heartbeat: ms(83) },
            is_running: true,
            leads: true,
            term: 1,
            vote: RaftVote::new_committed(1, 1),
            members: (1..=voters).map(|id| (id, Member::default())).collect(),
            voter_sets: vec![(1..=voters).collect()],
            membership_log_id: None,
            is_membership_committed: true,
            last_index: 500,
            committed_index: 500,
            cluster_committed_index: 500,
            purged_index: None,
            lags: (1..=voters).map(|id| (id, 0)).collect(),
            last_heard: BTreeMap::new(),
            quorum_acknowledged: None,
            own_priority: 0,
            peers: BTreeMap::new(),
        }
    }
}

fn members_of(membership: &StoredMembership) -> BTreeMap<u32, Member> {
    membership.nodes().map(|(id, member)| (*id, member.clone())).collect()
}

/// Describes, for an error message, a member that lacks `behind` log entries. `None` means that it does not respond.
pub(crate) fn describe_lag(behind: Option<u64>) -> String {
    behind.map_or_else(|| "does not respond".to_owned(), |behind| format!("is {behind} log entries behind"))
}
