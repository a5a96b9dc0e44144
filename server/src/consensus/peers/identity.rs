//! Distinguishes a member's process from other processes that run on clones of its data directory.
//!
//! A member is known by its node ID and by its *incarnation*, the random ID of its data directory. A clone of the
//! directory has the same incarnation, votes and log. If the clone and its original both took part, each could complete
//! a quorum, and one term could have two leaders. So the member is the process that responds at the member's peer
//! address, and all voters agree on that address. Each process draws a random *process ID* at startup, by which its
//! peers distinguish it from a clone.
//!
//! `docs/internals/clones-and-moves.md` lists the rules that follow from this definition.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use openraft::raft::VoteRequest;
use parking_lot::Mutex;

use crate::consensus::types::TypeConfig;
use crate::storage::Vote;

pub(crate) struct LocalIdentity {
    pub(crate) node_id: u32,
    pub(crate) incarnation: u64,
    pub(crate) process_id: u64,
    pub(crate) state_machine_name: &'static str,
    /// 0 until the node belongs to a cluster.
    cluster_id: AtomicU64,
    has_formed_cluster: AtomicBool,
}

impl LocalIdentity {
    pub(crate) fn new(
        node_id: u32,
        incarnation: u64,
        cluster_id: Option<u64>,
        state_machine_name: &'static str,
    ) -> Self {
        Self {
            node_id,
            incarnation,
            process_id: fastrand::u64(1..),
            state_machine_name,
            cluster_id: AtomicU64::new(cluster_id.unwrap_or(0)),
            has_formed_cluster: AtomicBool::new(false),
        }
    }

    pub(crate) fn is_clone(&self, node_id: u32, incarnation: u64, process_id: u64) -> bool {
        (node_id, incarnation) == (self.node_id, self.incarnation) && process_id != self.process_id
    }

    pub(crate) fn cluster_id(&self) -> Option<u64> {
        Some(self.cluster_id.load(Ordering::Acquire)).filter(|id| *id != 0)
    }

    /// Sets the cluster ID. Call it once the ID is durable.
    pub(crate) fn set_cluster_id(&self, cluster_id: u64) {
        self.cluster_id.store(cluster_id, Ordering::Release);
    }

    pub(crate) fn set_formed_cluster_id(&self, cluster_id: u64) {
        self.has_formed_cluster.store(true, Ordering::Release);
        self.set_cluster_id(cluster_id);
    }

    /// Whether this process bootstrapped the cluster, rather than joining it or restarting in it.
    pub(crate) fn has_formed_cluster(&self) -> bool {
        self.has_formed_cluster.load(Ordering::Acquire)
    }
}

/// The process ID of each candidate that has requested this node's vote in the latest term. openraft identifies
/// candidates by node ID alone, and grants its vote to the same ID repeatedly within a term. It would even grant the
/// vote again to a process whose disk was rolled back to a state from before that election.
#[derive(Debug)]
pub(crate) struct CandidateProcessIds(Mutex<BTreeMap<u32, Candidacy>>);

/// The latest term in which a node ID has asked for this node's vote. Each ID has its own, because openraft does not
/// adopt the term of a candidate that it rejects, and the others must still be able to win an earlier term.
#[derive(Debug, PartialEq, Eq)]
struct Candidacy {
    term: u64,
    /// `None`: this node voted for that ID before it restarted, so the process is unknown.
    process_id: Option<u64>,
}

impl CandidateProcessIds {
    pub(crate) fn from_stored_vote(vote: Option<Vote>) -> Self {
        let stored = vote.map(|vote| (vote.node_id.get(), Candidacy { term: vote.term.get(), process_id: None }));
        Self(Mutex::new(stored.into_iter().collect()))
    }

    /// Whether this node may have voted for another process with the candidate's node ID, in the term of `request`.
    /// Records `process_id` if it is the first for that node ID and term.
    pub(crate) fn has_conflicting_process(&self, request: &VoteRequest<TypeConfig>, process_id: u64) -> bool {
        let candidate = request.vote.leader_id();
        let asking = Candidacy { term: candidate.term, process_id: Some(process_id) };
        let mut candidacies = self.0.lock();
        match candidacies.get(&candidate.voted_for) {
            // The processes of its earlier terms are no longer known.
            Some(latest) if latest.term >= asking.term => *latest != asking,
            _ => {
                candidacies.insert(candidate.voted_for, asking);
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::{NodeId, Term};

    use super::*;
    use crate::consensus::types::RaftVote;

    #[test]
    fn second_process_with_same_node_id_and_term_conflicts() {
        // The candidates have node IDs 1 and 2. The numbers 10, 11 and 20 are process IDs.
        let request = |term, id| VoteRequest::new(RaftVote::new(term, id), None);
        let candidates = CandidateProcessIds::from_stored_vote(None);
        assert!(!candidates.has_conflicting_process(&request(5, 1), 10));
        assert!(!candidates.has_conflicting_process(&request(5, 1), 10), "it asks again");
        assert!(!candidates.has_conflicting_process(&request(5, 2), 20), "openraft compares ids");
        assert!(candidates.has_conflicting_process(&request(5, 1), 11));
        assert!(!candidates.has_conflicting_process(&request(6, 1), 11), "another term is another vote");
        assert!(candidates.has_conflicting_process(&request(5, 1), 11));
        let vote = Vote { term: Term(5), node_id: NodeId(1), committed: false };
        let restarted = CandidateProcessIds::from_stored_vote(Some(vote));
        assert!(restarted.has_conflicting_process(&request(5, 1), 10));
        assert!(!restarted.has_conflicting_process(&request(5, 2), 20));
        assert!(!restarted.has_conflicting_process(&request(6, 1), 10));
    }

    #[test]
    fn candidate_with_a_high_term_does_not_block_the_others() {
        let request = |term, id| VoteRequest::new(RaftVote::new(term, id), None);
        let candidates = CandidateProcessIds::from_stored_vote(None);
        assert!(!candidates.has_conflicting_process(&request(38, 4), 40));
        assert!(!candidates.has_conflicting_process(&request(24, 1), 10));
        assert!(candidates.has_conflicting_process(&request(24, 4), 40), "its own earlier terms are forgotten");
    }
}
