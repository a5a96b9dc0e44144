//! A process can outlive its membership. It is paused or partitioned, another process takes over its ID, and it returns.
//!
//! Votes name IDs, and openraft takes every vote with its own ID for its own election:
//! ```text
//! 1, leader in term 1            voter 2                         1', which replaces 1
//! is paused                      votes for 1' ─────────────────► leads in term 3
//! resumes, heartbeat ──────────► "my vote is for 1, in term 3"
//! leads in term 3, too ◄─────────╯
//! ```
//! A copy of the data directory has the same incarnation, so no check of incarnations can prevent this. Instead, a node
//! learns of its own votes only by casting them. It rejects a request that names it, and a rejection tells it only the
//! term of a vote that names it. Both ends [remove the name](without_name), because either may run an earlier release.
//!
//! A plain error would not do in place of that term. A leader that was rolled back and then elected in an earlier term
//! would keep leading without that member, whose log would win a later election and replace everything written since.
//!
//! A member also rejects every request of a data directory that it knows to be [superseded](is_superseded). The
//! predecessor then hears no leader or loses its quorum, asks the members why, and stops (`membership::bootstrap`).

use d_engine_common::{reached, without};
use d_engine_proto::v1;

use crate::consensus::types::{NOBODY, RaftVote, StoredMembership, to_position};

/// Whether `vote` is for the node with this ID, whichever process that was.
pub(crate) fn names(vote: &RaftVote, id: u32) -> bool {
    vote.leader_id().voted_for == id
}

/// `vote`, or only its term if it names `id`. A node that adopts the result follows no leader, and votes for no
/// candidate in that term.
pub(crate) fn without_name(vote: RaftVote, id: u32) -> RaftVote {
    if names(&vote, id) && !without!("own-vote") {
        reached!("vote/name-removed");
        RaftVote::new(vote.leader_id().term, NOBODY)
    } else {
        vote
    }
}

/// What the leader that sent a snapshot with the vote `sent` may learn of the `receivers` vote. The same vote means
/// success.
pub(crate) fn snapshot_result(sent: RaftVote, receivers: RaftVote) -> RaftVote {
    if receivers == sent { sent } else { without_name(receivers, sent.leader_id().voted_for) }
}

/// Whether the sender's ID has passed to another data directory.
///
/// Incarnations have no order, so to a member that is behind, a successor looks like a predecessor. `term` tells them
/// apart: it is the sender's term if it leads, and the last term in its log if it campaigns. A successor has every
/// committed entry, so its term is at least that of the `committed` membership. Requests without such a term are of no
/// use to a member that is behind.
pub(crate) fn is_superseded(
    route: &v1::Route,
    term: Option<u64>,
    committed: &StoredMembership,
    effective: &StoredMembership,
) -> bool {
    let recorded = |membership: &StoredMembership| membership.get_node(&route.from).map(|member| member.incarnation);
    recorded(committed).is_some_and(|incarnation| incarnation != route.from_incarnation)
        && recorded(effective) != Some(route.from_incarnation)
        && term < committed.log_id().as_ref().map(|id| to_position(id).term.get())
        && !without!("superseded")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::consensus::types::{LogId, Member, RaftMembership};

    /// A membership of term 5, in which member 1 has this data directory.
    fn with_incarnation(incarnation: u64) -> StoredMembership {
        let members = BTreeMap::from([(1, Member { incarnation, ..Member::default() })]);
        let membership = RaftMembership::new(vec![[1].into()], members).unwrap();
        StoredMembership::new(Some(LogId::new_term_index(5, 9)), membership)
    }

    #[test]
    fn only_a_directory_from_before_the_committed_membership_is_superseded() {
        let (committed, uncommitted) = (with_incarnation(20), with_incarnation(30));
        let superseded = |from, from_incarnation, term| {
            is_superseded(&v1::Route { from, from_incarnation, ..v1::Route::default() }, term, &committed, &uncommitted)
        };
        assert!(superseded(1, 10, Some(4)) && superseded(1, 10, None));
        assert!(!superseded(1, 20, None), "its replacement may still be undone");
        assert!(!superseded(1, 30, None), "a successor that is not committed yet");
        assert!(!superseded(1, 40, Some(5)), "a successor that this member has not heard of");
        assert!(!superseded(2, 10, Some(4)), "a member that this one has not heard of");
    }
}
