//! A vote restriction for clusters that are restored from etcd's data. It keeps a member that is left over from an
//! earlier restore from becoming the leader of the newly restored members.
//!
//! Members that restore etcd's data separately derive their cluster ID and incarnations from the data and the initial
//! cluster token. If the token is used twice, nothing in a message tells the two clusters apart. Below, time runs
//! downwards, and (4,90) is the entry of term 4 at index 90:
//! ```text
//! members 1 and 2, restored again             member 3, left from the first restore
//! log ends at (1,1)         ◄──────────────── vote for me: my log ends at (4,90)
//! grant                     ────────────────► leads, and replaces what was restored and written since
//! ```
//! Two rules prevent that:
//!
//! - A member's initial term is the Unix time of its restore, in seconds, which exceeds every term of an earlier
//!   restore. So it follows no old leader, and the first entry that the new cluster's leader appends is more up to date
//!   than every old log. The leftover member then stops, because the new leader's log conflicts with the entries that
//!   it has committed.
//! - Until a member has received that first entry, it denies its vote to a candidate whose last log term is less than
//!   the member's restore time, unless the candidate too has received no entry since being restored.
//!
//! The members are not all restored in the same second. If the new cluster's entries had a term below one member's
//! restore time, the second rule would make that member deny legitimate candidates. So under the command `d-engine
//! etcd`, a member's first start raises its term to the current time, which is after the restores. The term then no
//! longer tells the restore time, so the member first saves that time in a file.
//!
//! A member that is restored after the others have started has a higher term than they do, which forces an election.
//! Its log has no new entry, so it cannot be elected by members that have newer writes.

use std::path::Path;

use d_engine_proto::{LogIndex, Term};
use openraft::LogState;
use openraft::raft::VoteRequest;

use crate::clock::unix_time;
use crate::consensus::types::{RaftVote, TypeConfig, to_log_id, to_log_position};
use crate::storage::LogPosition;
use crate::storage::layout::RESTORED_AT_FILE;

/// The log position of a restored state that does not come from a d-engine log, such as etcd's data. After the restore,
/// the member's log is empty and counts as purged up to this position.
pub(crate) const RESTORED_POSITION: LogPosition = LogPosition { term: Term(1), index: LogIndex(1) };

/// The term of a member that is restored now: Unix time in seconds, which grows faster than the terms of a cluster.
pub(crate) fn restore_term_from_clock() -> Term {
    Term(unix_time().as_secs())
}

/// The restore time that the member saved at its first start, as a term. `None` if the file is missing or incomplete.
pub(crate) fn read_restore_time(data_directory: &Path) -> Option<Term> {
    std::fs::read_to_string(data_directory.join(RESTORED_AT_FILE)).ok()?.strip_suffix('\n')?.parse().ok().map(Term)
}

pub(crate) fn candidate_may_predate_restore(
    request: &VoteRequest<TypeConfig>,
    log: &LogState<TypeConfig>,
    own_vote: &RaftVote,
    restored_at: Option<Term>,
) -> bool {
    let restored = Some(to_log_id(RESTORED_POSITION));
    let has_no_new_entry = log.last_purged_log_id == restored && log.last_log_id == restored;
    // Without a saved restore time, this node's current term stands in for it.
    let restore_term = own_vote.leader_id().term.min(restored_at.map_or(u64::MAX, Term::get));
    let candidate_log_predates_restore =
        request.last_log_id.is_some_and(|last| to_log_position(&last).term.get() < restore_term);
    // A candidate whose log still ends at the restored position is allowed, or the first election could not succeed.
    has_no_new_entry && request.last_log_id > restored && candidate_log_predates_restore
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::LogId;

    #[test]
    fn restored_member_denies_vote_to_pre_restore_log() {
        let at = |term, index| Some(LogId::new_term_index(term, index));
        // Takes the candidate's last log ID, then this member's last purged and last log IDs.
        let denies = |candidate_log, purged, last| {
            let request = VoteRequest::new(RaftVote::new(200, 3), candidate_log);
            let log = LogState { last_purged_log_id: purged, last_log_id: last };
            let denies = candidate_may_predate_restore(&request, &log, &RaftVote::new(100, 1), None);
            let after_late_start =
                candidate_may_predate_restore(&request, &log, &RaftVote::new(150, 1), Some(Term(100)));
            assert_eq!(denies, after_late_start);
            denies
        };
        assert!(denies(at(4, 90), at(1, 1), at(1, 1)));
        assert!(!denies(at(1, 1), at(1, 1), at(1, 1)), "the first election");
        assert!(!denies(at(100, 2), at(1, 1), at(1, 1)), "its first leader failed before it sent an entry");
        assert!(!denies(at(90, 5), at(1, 1), at(90, 2)), "it has received an entry");
        assert!(!denies(at(1, 5), None, at(1, 1)), "it was never restored");
    }
}
