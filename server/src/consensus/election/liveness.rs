//! The leader's view of which members respond, and how far behind their logs are.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::RaftMetrics;

use super::latency::Latency;
use crate::clock::Moment;
use crate::consensus::types::Types;

/// The members that respond, this node included, with how many log entries each lacks. `None` unless this node leads.
pub(crate) fn responsive_members(metrics: &RaftMetrics<Types>, latency: &Latency) -> Option<BTreeMap<u32, u64>> {
    let replication = metrics.replication.as_ref()?;
    let (now, last) = (Moment::now(), metrics.last_log_index.unwrap_or(0));
    let members = last_heard(metrics, latency)?.filter_map(|(id, heard)| {
        let matched = replication.get(&id).and_then(|matched| matched.as_ref().map(|matched| matched.index()));
        (now.since(heard?) < latency.timings.liveness_timeout())
            .then(|| (id, last.saturating_sub(matched.unwrap_or(0))))
    });
    Some(members.chain([(metrics.id, 0)]).collect())
}

/// When this leader last heard from each other member in this term. openraft records only when an acknowledged request
/// was sent. On a slow link, that is long ago even if the member has just responded. So a recent response counts from
/// its arrival.
fn last_heard(metrics: &RaftMetrics<Types>, latency: &Latency) -> Option<impl Iterator<Item = (u32, Option<Moment>)>> {
    let others = metrics.heartbeat.as_ref()?.iter().filter(|(id, _)| **id != metrics.id);
    let is_recent = |arrived: &Moment| Moment::now().since(*arrived) < latency.timings.liveness_timeout();
    Some(others.map(move |(id, sent)| {
        (*id, sent.and_then(|sent| latency.last_acknowledged_at(*id).filter(is_recent).max(Some(sent.into_inner().0))))
    }))
}

/// The members that do not respond to this leader: since when, and whether that was logged.
#[derive(Default)]
pub(crate) struct UnresponsiveMembers(BTreeMap<u32, (Moment, bool)>);

impl UnresponsiveMembers {
    /// The members that have stopped or resumed responding, each with whether it responds now. Each change is returned
    /// once. Empty unless this node leads.
    pub(crate) fn changes(&mut self, metrics: &RaftMetrics<Types>, latency: &Latency) -> Vec<(u32, bool)> {
        let Some(others) = last_heard(metrics, latency) else {
            self.0.clear();
            return Vec::new();
        };
        let quorum = metrics.last_quorum_acked.map(|acknowledged| acknowledged.into_inner().0);
        self.note(Moment::now(), latency.timings.liveness_timeout(), quorum, others)
    }

    /// `members` has the time of each member's last response, and `quorum` the time of a quorum's last response.
    fn note(
        &mut self,
        now: Moment,
        timeout: Duration,
        quorum: Option<Moment>,
        members: impl Iterator<Item = (u32, Option<Moment>)>,
    ) -> Vec<(u32, bool)> {
        let mut before = std::mem::take(&mut self.0);
        let mut changes = Vec::new();
        for (id, heard) in members {
            let (since, was_logged) = before.remove(&id).unwrap_or((now, false));
            // Without a quorum, a leader sends heartbeats only intermittently. So a member that responded after the
            // last quorum still counts as responsive.
            let responds = heard.is_some_and(|heard| now.since(heard) < timeout || Some(heard) > quorum);
            // The grace period is for a newly elected leader or a newly added member, where no response can have
            // arrived yet.
            let is_logged = !responds && (was_logged || now.since(since) >= timeout);
            if is_logged != was_logged {
                changes.push((id, responds));
            }
            if !responds {
                self.0.insert(id, (since, is_logged));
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
    const NOTHING: [(u32, bool); 0] = [];

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn a_member_that_stops_answering_is_told_of_once_and_so_is_its_return() {
        let mut unresponsive = UnresponsiveMembers::default();
        // When member 2 was last heard; member 3 always is.
        let mut look = |now, heard| {
            unresponsive.note(at(now), TIMEOUT, Some(at(now)), [(2, heard), (3, Some(at(now)))].into_iter())
        };
        assert_eq!(look(100, None), NOTHING, "the leader was just elected");
        assert_eq!(look(101, Some(at(101))), NOTHING);
        assert_eq!(look(103, Some(at(101))), NOTHING);
        assert_eq!(look(104, Some(at(101))), [(2, false)]);
        assert_eq!(look(105, Some(at(101))), NOTHING);
        assert_eq!(look(106, Some(at(106))), [(2, true)]);
        assert_eq!(look(107, Some(at(107))), NOTHING);
    }

    #[test]
    fn without_a_quorum_only_those_are_missed_that_it_lacks() {
        let mut unresponsive = UnresponsiveMembers::default();
        // Two of five members are left, and the leader has paused its heartbeats.
        let heard = [(2, at(12)), (3, at(10)), (4, at(9)), (5, at(10))];
        let mut look = |now| {
            let members = heard.into_iter().map(|(id, heard)| (id, Some(heard)));
            unresponsive.note(at(now), TIMEOUT, Some(at(10)), members)
        };
        assert_eq!(look(20), NOTHING);
        assert_eq!(look(21), [(3, false), (4, false), (5, false)]);
        assert_eq!(look(30), NOTHING);
    }
}
