//! Limits the rate of self-replacement.
//!
//! Every member counts the replacements that it sees, in memory. Before the leader replaces a member, it asks the
//! voters which members have reached the limit. So the count is lost only if all voters that respond have restarted.

use std::collections::{BTreeMap, VecDeque};

use openraft::async_runtime::watch::WatchReceiver;

use crate::clock::Moment;
use crate::consensus::membership::manager::MembershipTask;
use crate::consensus::types::{Member, watch_server_state};
use crate::limits::{SELF_REPLACEMENT_WINDOW, SELF_REPLACEMENTS_MAX};

impl MembershipTask {
    pub(crate) async fn count_replacements(self) {
        let (local, self_replacement) = (&self.bootstrap.local, &self.bootstrap.self_replacement);
        let incarnation = |members: &BTreeMap<u32, Member>, id| members.get(&id).map(|member| member.incarnation);
        let mut raft_state = watch_server_state(&self.raft);
        let mut before = BTreeMap::new();
        loop {
            let committed = raft_state.borrow_watched().committed_membership_config.clone();
            let after = committed.nodes().map(|(id, member)| (*id, member.clone())).collect();
            // Replacements are counted only once this node is a member: the earlier changes, which a new node replays
            // from the log, happened at unknown times.
            if incarnation(&before, local.node_id) == Some(local.incarnation) {
                self_replacement.history.lock().observe(&before, &after, Moment::now());
            }
            // The reason for which a replacement was rejected is obsolete once that member is replaced or removed.
            self_replacement.rejections.lock().retain(|id, _| incarnation(&before, *id) == incarnation(&after, *id));
            before = after;
            if WatchReceiver::changed(&mut raft_state).await.is_err() {
                return;
            }
        }
    }
}

#[derive(Default)]
pub(super) struct ReplacementHistory(BTreeMap<u32, VecDeque<Moment>>);

impl ReplacementHistory {
    /// Records the members whose incarnation has changed, except those that had none yet because their node had never
    /// started. A member's count is reset when an operator removes it.
    pub(super) fn observe(&mut self, before: &BTreeMap<u32, Member>, after: &BTreeMap<u32, Member>, now: Moment) {
        self.0.retain(|id, _| after.contains_key(id));
        for (id, member) in after {
            if before.get(id).is_some_and(|old| old.has_started() && old.incarnation != member.incarnation) {
                let times = self.0.entry(*id).or_default();
                if times.len() == SELF_REPLACEMENTS_MAX {
                    times.pop_front();
                }
                times.push_back(now);
            }
        }
    }

    pub(super) fn at_limit(&self, now: Moment) -> Vec<u32> {
        let is_at_limit = |times: &VecDeque<Moment>| {
            times.iter().filter(|time| now.since(**time) < SELF_REPLACEMENT_WINDOW).count() >= SELF_REPLACEMENTS_MAX
        };
        self.0.iter().filter(|(_, times)| is_at_limit(times)).map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// A membership with only member 3. Incarnation 0 means that its node has never started.
    fn members(incarnation: u64) -> BTreeMap<u32, Member> {
        BTreeMap::from([(3, Member { incarnation, ..Member::default() })])
    }

    fn minute(minute: u64) -> Moment {
        Moment::default() + Duration::from_secs(60 * minute)
    }

    #[test]
    fn replacements_are_limited_to_three_per_member_per_hour() {
        let mut history = ReplacementHistory::default();
        // The member's first start is not a replacement.
        for incarnation in 0..4 {
            assert!(history.at_limit(minute(10 * incarnation)).is_empty());
            history.observe(&members(incarnation), &members(incarnation + 1), minute(10 * incarnation));
        }
        assert_eq!(history.at_limit(minute(69)), [3]);
        assert!(history.at_limit(minute(70)).is_empty());
        history.observe(&members(4), &members(5), minute(70));
        assert_eq!(history.at_limit(minute(79)), [3]);
        history.observe(&members(5), &BTreeMap::new(), minute(79));
        assert!(history.at_limit(minute(79)).is_empty(), "an operator has removed it");
    }
}
