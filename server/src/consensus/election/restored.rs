//! Keeps a member of an earlier restore from leading the members of a later one.
//!
//! Members that restore etcd's data separately derive their cluster ID and incarnations from the data and the token. If
//! the token is used twice, nothing in a message tells the two clusters apart:
//! ```text
//! members 1 and 2, restored again             member 3, left from the first restore
//! log ends at (1,1)         ◄──────────────── vote for me: my log ends at (4,90)
//! grant                     ────────────────► leads, and replaces what was restored and written since
//! ```
//! Two rules prevent that:
//!
//! - A member begins with the time of its restore as its term. So it follows no leader that was elected before, and the
//!   first entry of the new cluster outranks every old log. The old member then stops: see `log::conflict`.
//! - Until a member has received that entry, it votes for no log that ends in an earlier term than its own, except one
//!   that is as it was restored.
//!
//! A member that is restored after the others have started raises the term, which costs them an election. Its log
//! outranks none, so it cannot lead without their writes.

use d_engine_proto::{LogIndex, Term};
use openraft::LogState;
use openraft::raft::VoteRequest;

use crate::clock::unix_time;
use crate::consensus::types::{RaftVote, Types, from_position, to_position};
use crate::storage::LogPosition;

/// The last entry that a state covers if it comes from no log.
pub(crate) const RESTORED_POSITION: LogPosition = LogPosition { term: Term(1), index: LogIndex(1) };

/// The term of a member that is restored now. It counts seconds, which pass faster than the terms of a cluster.
pub(crate) fn term_of_restore() -> Term {
    Term(unix_time().as_secs())
}

/// Whether a node with this `log`, and `promised` as its vote on record, must deny `request`.
pub(crate) fn may_predate_restore(request: &VoteRequest<Types>, log: &LogState<Types>, promised: &RaftVote) -> bool {
    let restored = Some(from_position(RESTORED_POSITION));
    let is_as_restored = log.last_purged_log_id == restored && log.last_log_id == restored;
    let is_old = request.last_log_id.is_some_and(|last| to_position(&last).term.get() < promised.leader_id().term);
    is_as_restored && request.last_log_id > restored && is_old
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::LogId;

    #[test]
    fn restored_member_votes_for_no_log_from_before_its_restore() {
        let at = |term, index| Some(LogId::new_term_index(term, index));
        let denies = |candidate_log, purged, last| {
            let request = VoteRequest::new(RaftVote::new(200, 3), candidate_log);
            let log = LogState { last_purged_log_id: purged, last_log_id: last };
            may_predate_restore(&request, &log, &RaftVote::new(100, 1))
        };
        assert!(denies(at(4, 90), at(1, 1), at(1, 1)));
        assert!(!denies(at(1, 1), at(1, 1), at(1, 1)), "the first election");
        assert!(!denies(at(100, 2), at(1, 1), at(1, 1)), "its first leader failed before it sent an entry");
        assert!(!denies(at(90, 5), at(1, 1), at(90, 2)), "it has received an entry");
        assert!(!denies(at(1, 5), None, at(1, 1)), "it was never restored");
    }
}
