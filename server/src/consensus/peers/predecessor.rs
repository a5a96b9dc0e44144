//! Fences a *predecessor*: a process that was paused or partitioned, and returns after another process has taken over
//! its node ID.
//!
//! Every Raft request carries the sender's vote. A node treats any vote with its own ID as its own election, so without
//! fencing, a term could have two leaders:
//! ```text
//! 1, leader in term 1            voter 2                         1', which replaces 1
//! is paused                      votes for 1' ─────────────────► leads in term 3
//! resumes, heartbeat ──────────► "my vote is for 1, in term 3"
//! leads in term 3, too ◄─────────╯
//! ```
//! No check of incarnations can prevent this: 1' may run on a copy of the data directory, with the same incarnation.
//! Instead, a node learns of votes for itself only by casting them. It rejects a request whose vote has its own ID.
//!
//! A peer that rejects a request returns its own vote. If that vote is for the requesting node, the node adopts only
//! the term. Both nodes [remove the ID](clear_vote_if_for), because the other may run a release that does not.
//!
//! The rejection must still carry the term, so a plain error would not do. Suppose that a leader's data directory is
//! rolled back, and the node is then elected in a term below the rejecting member's. Without the term, it would not
//! step down. It would keep leading without that member, whose log would win a later election and replace everything
//! written since.
//!
//! A member also rejects every request from a data directory that it knows to be [replaced](is_sender_replaced). The
//! predecessor then hears from no leader or loses its quorum. That makes it send hellos to the members, whose responses
//! show that it was replaced, and it stops.

use d_engine_common::{guard, reached};
use d_engine_proto::v1;

use crate::consensus::types::{NO_NODE_ID, RaftVote, StoredMembership, to_log_position};

pub(crate) fn is_vote_for(vote: &RaftVote, id: u32) -> bool {
    vote.leader_id().voted_for == id
}

/// Returns `vote` unchanged, unless it is for node `id`. Then returns a vote of the same term for no node. A node that
/// adopts the result follows no leader, and votes for no candidate in that term.
pub(crate) fn clear_vote_if_for(vote: RaftVote, id: u32) -> RaftVote {
    if is_vote_for(&vote, id) && guard!("own-vote") {
        reached!("vote/name-removed");
        RaftVote::new(vote.leader_id().term, NO_NODE_ID)
    } else {
        vote
    }
}

/// The vote to return to a leader that sent a snapshot with the vote `sent`. Returning `sent` means success, so it
/// keeps its ID. Any other vote is a rejection, which must not carry that leader's ID.
pub(crate) fn snapshot_response_vote(sent: RaftVote, receiver_vote: RaftVote) -> RaftVote {
    if receiver_vote == sent { sent } else { clear_vote_if_for(receiver_vote, sent.leader_id().voted_for) }
}

/// Whether the sender's ID has passed to another data directory: the `committed` membership records another incarnation
/// for the ID, and the sender is not a successor.
///
/// Incarnations have no order, so to a lagging member, the *successor* that has taken over an ID looks like a
/// predecessor. `term` tells them apart: it is the sender's term if the sender leads, and the last term in its log if
/// it campaigns. A successor has every committed entry, so its term is at least the term of the `committed` membership.
/// If `term` is `None`, the request is treated as coming from a predecessor. That is harmless, because such requests,
/// like ReadIndex or a forwarded request, are of no use when sent to a lagging member.
///
pub(crate) fn is_sender_replaced(
    route: &v1::Route,
    term: Option<u64>,
    committed: &StoredMembership,
    effective: &StoredMembership,
) -> bool {
    let recorded = |membership: &StoredMembership| membership.get_node(&route.from).map(|member| member.incarnation);
    let committed_membership_term = || committed.log_id().as_ref().map(|id| to_log_position(id).term.get());
    recorded(committed).is_some_and(|incarnation| incarnation != route.from_incarnation)
        // A sender that `effective` records is a successor whose membership is not committed yet.
        && recorded(effective) != Some(route.from_incarnation)
        && term < committed_membership_term()
        && guard!("superseded")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::consensus::types::{LogId, Member, RaftMembership};

    /// A membership of term 5, in which member 1 has this incarnation (the ID of its data directory).
    fn with_incarnation(incarnation: u64) -> StoredMembership {
        let members = BTreeMap::from([(1, Member { incarnation, ..Member::default() })]);
        let membership = RaftMembership::new(vec![[1].into()], members).unwrap();
        StoredMembership::new(Some(LogId::new_term_index(5, 9)), membership)
    }

    #[test]
    fn sender_is_replaced_only_if_it_predates_committed_membership() {
        let (committed, uncommitted) = (with_incarnation(20), with_incarnation(30));
        let is_replaced = |from, from_incarnation, term| {
            is_sender_replaced(
                &v1::Route { from, from_incarnation, ..v1::Route::default() },
                term,
                &committed,
                &uncommitted,
            )
        };
        assert!(is_replaced(1, 10, Some(4)) && is_replaced(1, 10, None));
        assert!(!is_replaced(1, 20, None), "its replacement may still be undone");
        assert!(!is_replaced(1, 30, None), "a successor that is not committed yet");
        assert!(!is_replaced(1, 40, Some(5)), "a successor that this member has not heard of");
        assert!(!is_replaced(2, 10, Some(4)), "a member that this one has not heard of");
    }
}
