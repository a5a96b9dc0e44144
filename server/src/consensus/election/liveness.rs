//! The leader's view of which members respond, and how far behind their logs are. A member *responds* if the leader has
//! heard from it within the liveness timeout, which is twice the maximum election timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::RaftMetrics;

use crate::clock::Moment;
use crate::consensus::cluster::PeerTable;
use crate::consensus::types::TypeConfig;

/// The members that respond, this node included, with how many log entries each lacks. `None` unless this node leads.
pub(crate) fn responsive_members(metrics: &RaftMetrics<TypeConfig>, latency: &PeerTable) -> Option<BTreeMap<u32, u64>> {
    let replication = metrics.replication.as_ref()?;
    let (now, last_index) = (Moment::now(), metrics.last_log_index.unwrap_or(0));
    let members = last_heard(metrics, latency)?.filter_map(|(id, heard_at)| {
        // The index of the last entry that the member is known to have.
        let matched = replication.get(&id).and_then(|matched| matched.as_ref().map(|matched| matched.index()));
        (now.since(heard_at?) < latency.timings.liveness_timeout())
            .then(|| (id, last_index.saturating_sub(matched.unwrap_or(0))))
    });
    Some(members.chain([(metrics.id, 0)]).collect())
}

/// When this leader last heard from each other member in this term. openraft records only when an acknowledged request
/// was sent. On a slow link, that is long ago even if the member has just responded. So a recent response counts from
/// its arrival, which `latency` has recorded. `None` unless this node leads.
fn last_heard(
    metrics: &RaftMetrics<TypeConfig>,
    latency: &PeerTable,
) -> Option<impl Iterator<Item = (u32, Option<Moment>)>> {
    let others = metrics.heartbeat.as_ref()?.iter().filter(|(id, _)| **id != metrics.id);
    let is_recent = |arrived: &Moment| Moment::now().since(*arrived) < latency.timings.liveness_timeout();
    // `sent` is `None` if the member has acknowledged nothing in this term. `into_inner().0` unwraps it to a `Moment`.
    Some(others.map(move |(id, sent)| {
        let heard_at = sent.and_then(|sent| {
            let arrived_at = latency.get(*id, |peer| peer.latency.last_acknowledged_at()).filter(is_recent);
            arrived_at.max(Some(sent.into_inner().0))
        });
        (*id, heard_at)
    }))
}

/// The members that do not respond to this leader, by ID. Each has the time at which it was first found unresponsive,
/// and whether `changes` has already reported it to the caller, which logs it.
#[derive(Default)]
pub(crate) struct UnresponsiveMembers(BTreeMap<u32, (Moment, bool)>);

impl UnresponsiveMembers {
    /// The members that have stopped or resumed responding, each with whether it responds now. Each change is returned
    /// once. Empty unless this node leads.
    pub(crate) fn changes(&mut self, metrics: &RaftMetrics<TypeConfig>, latency: &PeerTable) -> Vec<(u32, bool)> {
        let Some(others) = last_heard(metrics, latency) else {
            self.0.clear();
            return Vec::new();
        };
        let quorum_at = metrics.last_quorum_acked.map(|acknowledged| acknowledged.into_inner().0);
        self.update(Moment::now(), latency.timings.liveness_timeout(), quorum_at, others)
    }

    /// Updates the set, and returns the changes. `members` has the time of each member's last response, and `quorum_at`
    /// is when this leader sent the last request that a quorum has acknowledged. `timeout` is the liveness timeout.
    fn update(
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

/// Describes, for an error message, a member that lacks `behind` log entries. `None` means that it does not respond.
pub(crate) fn describe_lag(behind: Option<u64>) -> String {
    behind.map_or_else(|| "does not respond".to_owned(), |behind| format!("is {behind} log entries behind"))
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
