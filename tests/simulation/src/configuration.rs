//! The last membership in the log of a node, committed or not.

use std::collections::BTreeSet;

use d_engine_client::NodeId;
use d_engine_server::consensus::{Consensus, Member, Membership};
use d_engine_server::storage::LogPosition;

#[derive(Default)]
pub(crate) struct Configuration {
    pub(crate) position: Option<LogPosition>,
    pub(crate) members: Membership,
    /// The old and the new voters in a joint configuration, and otherwise one set.
    pub(crate) voter_sets: Vec<BTreeSet<u32>>,
}

impl Configuration {
    pub(crate) fn of(node: &Consensus) -> Self {
        Self { position: node.membership_positions().0, members: node.membership(), voter_sets: node.voter_sets() }
    }

    pub(crate) fn member(&self, id: u32) -> Option<&Member> {
        self.members.get(NodeId(id))
    }

    /// Whether the member votes once a change that is under way is complete.
    pub(crate) fn will_vote(&self, id: u32) -> bool {
        self.voter_sets.last().is_some_and(|voters| voters.contains(&id))
    }

    /// The size of the smaller set of voters.
    pub(crate) fn voters(&self) -> usize {
        self.voter_sets.iter().map(BTreeSet::len).min().unwrap_or(0)
    }

    /// Whether the voters whose incarnation `counts` are a majority of each set.
    pub(crate) fn has_quorum(&self, counts: impl Fn(u64) -> bool) -> bool {
        let is_majority = |voters: &BTreeSet<u32>| {
            let counted = voters.iter().filter_map(|id| self.member(*id)).filter(|voter| counts(voter.incarnation));
            2 * counted.count() > voters.len()
        };
        !self.voter_sets.is_empty() && self.voter_sets.iter().all(is_majority)
    }
}
