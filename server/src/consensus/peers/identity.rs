//! Which process is a member. A member is known by its id and by the incarnation of its data directory, and a directory
//! can be copied: a machine is cloned, or an image restored while the original still runs. The copy has the original's
//! votes and log. If both took part, each could complete a majority:
//! ```text
//! members 1, 2 and 3, and 1' with a copy of the directory of 1
//! 2 ──── vote for me ────► 1          3 ──── vote for me ────► 1'
//! 2 leads, elected by 1 and 2         3 leads in the same term, elected by 1' and 3
//! ```
//! So the member is the process that answers at the member's address, and all voters know the same address:
//!
//! - The log says where a voter is. One that has moved loses its vote by the entry that records its new address, and
//!   gets the vote back once it has caught up (`membership::manager`). Such an entry takes a majority of the *other*
//!   voters. Those that are left, and a process that still runs at the old address, are no majority.
//! - While there is no leader to write that, a node believes in a new address only if its own configuration names it,
//!   and if nobody answers as that member at the old one. This is how all members can move at once. The other one of
//!   two voters needs no configuration: it is that majority, until the voters change. A configured address no longer
//!   counts once this process has seen it committed or replaced.
//! - A process that runs where its own log has it has not moved. If a later membership has the member elsewhere, the
//!   process was left behind. No node accepts it, whatever its configuration says, and it stops once it learns that
//!   this membership is committed. Only until the member has its vote back may a leader record its return.
//!   A member that was absent when its cluster moved, and has not reported since, may be configured to stay.
//! - A leader that has moved records its address before it changes the voters. No leader sends further entries or
//!   heartbeats to a former address, not even on an open stream.
//! - A node votes only for a process that it finds at the candidate's address, and once in a term. If its log
//!   lacks the address that the candidate's log records, it looks there, and where its own configuration says.
//! - A process looks for another one with its directory: where its log and its configuration say that it is itself, and
//!   where the other members know it (`bootstrap`). If it finds one, it stops. Until it has looked, it does not
//!   campaign unless it is where its log says.
//! - A process that is not where its log says stays out of a cluster that its configuration does not name (`confinement`).
//!
//! Copies of all members that reach none of the originals cannot be told from a cluster that has moved.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use openraft::raft::VoteRequest;
use parking_lot::Mutex;

use crate::consensus::types::Types;
use crate::storage::Vote;

/// Who this node is, as its peers see it.
pub(crate) struct LocalIdentity {
    pub(crate) node_id: u32,
    pub(crate) incarnation: u64,
    /// Drawn at every start: tells this process from one with a copy of its data directory.
    pub(crate) process: u64,
    /// The name of its state machine.
    pub(crate) state_machine: &'static str,
    /// 0 until the node belongs to a cluster.
    cluster_id: AtomicU64,
    has_formed_cluster: AtomicBool,
}

impl LocalIdentity {
    pub(crate) fn new(node_id: u32, incarnation: u64, cluster_id: Option<u64>, state_machine: &'static str) -> Self {
        Self {
            node_id,
            incarnation,
            process: fastrand::u64(1..),
            state_machine,
            cluster_id: AtomicU64::new(cluster_id.unwrap_or(0)),
            has_formed_cluster: AtomicBool::new(false),
        }
    }

    /// Whether this is another process with the data directory of this one.
    pub(crate) fn is_double(&self, node_id: u32, incarnation: u64, process: u64) -> bool {
        (node_id, incarnation) == (self.node_id, self.incarnation) && process != self.process
    }

    /// `None` until the node belongs to a cluster.
    pub(crate) fn cluster_id(&self) -> Option<u64> {
        Some(self.cluster_id.load(Ordering::Acquire)).filter(|id| *id != 0)
    }

    /// To be called once the id is durable.
    pub(crate) fn join(&self, cluster_id: u64) {
        self.cluster_id.store(cluster_id, Ordering::Release);
    }

    /// As [`join`](Self::join), for a cluster that this node forms.
    pub(crate) fn form(&self, cluster_id: u64) {
        self.has_formed_cluster.store(true, Ordering::Release);
        self.join(cluster_id);
    }

    /// Whether this process has formed the cluster.
    pub(crate) fn has_formed_cluster(&self) -> bool {
        self.has_formed_cluster.load(Ordering::Acquire)
    }
}

/// The processes that this node has considered to vote for in the latest term, by their ids. openraft knows candidates
/// by their ids alone, and votes for the same one again and again: also for a process that was set back to before it
/// was elected.
#[derive(Debug)]
pub(crate) struct Candidates(Mutex<Considered>);

#[derive(Debug)]
struct Considered {
    term: u64,
    /// `None`: voted for before this node was started. Nobody knows which process that was.
    processes: BTreeMap<u32, Option<u64>>,
}

impl Candidates {
    /// After the vote on record when the node starts.
    pub(crate) fn after(vote: Option<Vote>) -> Self {
        let term = vote.map_or(0, |vote| vote.term.get());
        let processes = vote.map(|vote| (vote.node_id.get(), None)).into_iter().collect();
        Self(Mutex::new(Considered { term, processes }))
    }

    /// Whether this node may have voted for another process under the candidate's name, in the term of `request`.
    pub(crate) fn has_rival(&self, request: &VoteRequest<Types>, process: u64) -> bool {
        let candidate = request.vote.leader_id();
        let considered = &mut *self.0.lock();
        if candidate.term < considered.term {
            // Who got the vote in an earlier term is forgotten.
            return true;
        }
        if candidate.term > considered.term {
            *considered = Considered { term: candidate.term, processes: BTreeMap::new() };
        }
        *considered.processes.entry(candidate.voted_for).or_insert(Some(process)) != Some(process)
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::{NodeId, Term};

    use super::*;
    use crate::consensus::types::RaftVote;

    #[test]
    fn a_vote_is_for_one_process_and_not_for_all_that_use_its_name() {
        let request = |term, id| VoteRequest::new(RaftVote::new(term, id), None);
        let candidates = Candidates::after(None);
        assert!(!candidates.has_rival(&request(5, 1), 10));
        assert!(!candidates.has_rival(&request(5, 1), 10), "it asks again");
        assert!(!candidates.has_rival(&request(5, 2), 20), "openraft compares ids");
        assert!(candidates.has_rival(&request(5, 1), 11));
        assert!(!candidates.has_rival(&request(6, 1), 11), "another term is another vote");
        assert!(candidates.has_rival(&request(5, 1), 11));
        let vote = Vote { term: Term(5), node_id: NodeId(1), committed: false };
        let restarted = Candidates::after(Some(vote));
        assert!(restarted.has_rival(&request(5, 1), 10));
        assert!(!restarted.has_rival(&request(5, 2), 20));
        assert!(!restarted.has_rival(&request(6, 1), 10));
    }
}
