//! The last entry that each member has acknowledged to this leader. Heartbeats carry that entry's log ID, so that a
//! member whose disk was rolled back detects that it has lost the entry. That member then votes for no candidate that
//! lacks the entry.
//!
//! openraft's heartbeats carry the log ID too, but openraft forgets it as soon as the member rejects an append. If
//! an append arrives before the first heartbeat, the member never detects its loss:
//! ```text
//! leader                               member, restored from an older image
//! entries after X ───────────────────► lacks X
//! forgets that X was acknowledged
//! heartbeat without a log ID ────────► learns nothing, and votes
//! ```

use std::collections::HashMap;

use d_engine_proto::v1::{self, append_response::Result as ResponseKind};
use parking_lot::Mutex;

use super::wire::log_id_from_wire;
use crate::consensus::types::{LogId, RaftVote};

/// The scope in which an acknowledgement holds: one data directory of a member, under one leader. A later leader may
/// replace uncommitted entries.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct FollowerSession {
    pub(super) id: u32,
    pub(super) incarnation: u64,
    pub(super) leader_vote: RaftVote,
}

#[derive(Debug, Default)]
pub(super) struct AcknowledgedEntries(Mutex<HashMap<u32, (FollowerSession, LogId)>>);

impl AcknowledgedEntries {
    /// Call it for every response to an append.
    pub(super) fn note_response(&self, follower: FollowerSession, response: &v1::AppendResponse) {
        let Some(ResponseKind::Matched(v1::append_response::Matched { last: Some(last) })) = response.result else {
            return;
        };
        let highest = self.last_log_id(follower).max(Some(log_id_from_wire(last)));
        self.0.lock().extend(highest.map(|log_id| (follower.id, (follower, log_id))));
    }

    pub(super) fn last_log_id(&self, follower: FollowerSession) -> Option<LogId> {
        self.0.lock().get(&follower.id).filter(|(known, _)| *known == follower).map(|(_, last)| *last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::peers::wire::append_result_to_wire;

    #[test]
    fn highest_acknowledged_entry_is_tracked_per_follower_incarnation_and_term() {
        let acknowledged = AcknowledgedEntries::default();
        let follower = FollowerSession { id: 2, incarnation: 7, leader_vote: RaftVote::new_committed(3, 1) };
        let entry = |index| Some(LogId::new_term_index(3, index));
        for index in [5, 9, 6] {
            acknowledged.note_response(follower, &append_result_to_wire(&Ok(entry(index))));
        }
        acknowledged.note_response(follower, &append_result_to_wire(&Ok(None)));
        assert_eq!(acknowledged.last_log_id(follower), entry(9));
        for other in [
            FollowerSession { id: 3, ..follower },
            FollowerSession { incarnation: 8, ..follower },
            FollowerSession { leader_vote: RaftVote::new_committed(4, 1), ..follower },
        ] {
            assert_eq!(acknowledged.last_log_id(other), None, "{other:?}");
        }
    }
}
