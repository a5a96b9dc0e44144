//! Finds the members that have stopped or resumed responding to this leader, for the log.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Moment;

/// The members that do not respond to this leader, by ID. Each has the time at which it was first found unresponsive,
/// and whether that was reported.
#[derive(Default)]
pub(super) struct UnresponsiveMembers(BTreeMap<u32, (Moment, bool)>);

impl UnresponsiveMembers {
    /// Returns each change once, as the member's ID and whether it responds now. `members` has the time of each
    /// member's last response, and `quorum_at` is when this leader sent the last request that a quorum has acknowledged.
    pub(super) fn update(
        &mut self,
        now: Moment,
        timeout: Duration,
        quorum_at: Option<Moment>,
        members: impl Iterator<Item = (u32, Option<Moment>)>,
    ) -> Vec<(u32, bool)> {
        let mut previous = std::mem::take(&mut self.0);
        let mut changes = Vec::new();
        for (id, heard_at) in members {
            let (found_at, was_reported) = previous.remove(&id).unwrap_or((now, false));
            // A leader that has lost its quorum sends heartbeats only intermittently, so even a live member may be
            // silent for longer than `timeout`. So a member that has responded after `quorum_at` counts as responsive.
            let responds = heard_at.is_some_and(|heard_at| now.since(heard_at) < timeout || Some(heard_at) > quorum_at);
            // A member is reported only after it has been unresponsive for `timeout`, because just after an election or
            // after the member was added, no response can have arrived yet.
            let is_reported = !responds && (was_reported || now.since(found_at) >= timeout);
            if is_reported != was_reported {
                changes.push((id, responds));
            }
            if !responds {
                self.0.insert(id, (found_at, is_reported));
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);
    const NO_CHANGES: [(u32, bool); 0] = [];

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn member_outage_and_recovery_are_each_reported_once() {
        let mut unresponsive = UnresponsiveMembers::default();
        // `heard` is when member 2 last responded; member 3 always responds. Returns (ID, is responsive) changes.
        let mut check = |now, heard| {
            unresponsive.update(at(now), TIMEOUT, Some(at(now)), [(2, heard), (3, Some(at(now)))].into_iter())
        };
        assert_eq!(check(100, None), NO_CHANGES, "the leader was just elected");
        assert_eq!(check(101, Some(at(101))), NO_CHANGES);
        assert_eq!(check(103, Some(at(101))), NO_CHANGES);
        assert_eq!(check(104, Some(at(101))), [(2, false)]);
        assert_eq!(check(105, Some(at(101))), NO_CHANGES);
        assert_eq!(check(106, Some(at(106))), [(2, true)]);
        assert_eq!(check(107, Some(at(107))), NO_CHANGES);
    }

    #[test]
    fn quorum_loss_reports_only_members_silent_since_last_quorum_ack() {
        let mut unresponsive = UnresponsiveMembers::default();
        // Two of five members are left, and the leader has paused its heartbeats.
        // `heard` has each member's last response. A quorum last acknowledged the leader at second 10.
        let heard = [(2, at(12)), (3, at(10)), (4, at(9)), (5, at(10))];
        let mut check = |now| {
            let members = heard.into_iter().map(|(id, heard)| (id, Some(heard)));
            unresponsive.update(at(now), TIMEOUT, Some(at(10)), members)
        };
        assert_eq!(check(20), NO_CHANGES);
        assert_eq!(check(21), [(3, false), (4, false), (5, false)]);
        assert_eq!(check(30), NO_CHANGES);
    }
}
