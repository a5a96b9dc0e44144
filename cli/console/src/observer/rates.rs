//! The throughput and latency of the cluster, from the members' counters at two polls.

use std::time::Duration;

use d_engine_client::Revision;
use d_engine_proto::v1::NodeLoad;

use super::MemberState;

/// The load between two polls. A field is `None` if it is unknown, or if there was no such request.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Rates {
    /// Commands per second that changed keys.
    pub(crate) writes: Option<f64>,
    /// Reads per second, of all members together.
    pub(crate) reads: Option<f64>,
    /// The mean latency of writes on their member.
    pub(crate) write_time: Option<Duration>,
    /// The mean latency of reads on their member.
    pub(crate) read_time: Option<Duration>,
}

pub(crate) fn rates(before: &[MemberState], now: &[MemberState], elapsed: Duration) -> Rates {
    let seconds = elapsed.as_secs_f64().max(f64::MIN_POSITIVE);
    let loads: Vec<_> = before.iter().flat_map(|before| loads(before, now)).collect();
    // A member that was restarted counts from zero.
    let since = |count: fn(&NodeLoad) -> u64| -> u64 {
        loads.iter().map(|(before, now)| count(now).checked_sub(count(before)).unwrap_or(count(now))).sum()
    };
    let mean = |time_us: u64, calls: u64| time_us.checked_div(calls).map(Duration::from_micros);
    let reads = since(|load| load.reads);
    Rates {
        writes: revision(before).zip(revision(now)).map(|(before, now)| per(now.saturating_sub(before), seconds)),
        reads: (!loads.is_empty()).then(|| per(reads, seconds)),
        write_time: mean(since(|load| load.write_time_us), since(|load| load.writes)),
        read_time: mean(since(|load| load.read_time_us), reads),
    }
}

/// The counters that a member reported at the previous poll and at this one.
fn loads<'a>(before: &'a MemberState, now: &'a [MemberState]) -> Option<(&'a NodeLoad, &'a NodeLoad)> {
    let now = now.iter().find(|now| now.node.id == before.node.id)?;
    Some((before.node.load.as_deref()?, now.node.load.as_deref()?))
}

fn revision(nodes: &[MemberState]) -> Option<u64> {
    let answers = nodes.iter().filter_map(|state| state.node.status.as_ref().ok());
    answers.map(|status| status.header.revision).max().map(Revision::get)
}

#[expect(clippy::cast_precision_loss, reason = "for a chart")]
fn per(count: u64, seconds: f64) -> f64 {
    count as f64 / seconds
}

#[cfg(test)]
mod tests {
    use d_engine_cli_common::members::Node;
    use d_engine_client::{NodeId, NodeStatus};
    use d_engine_proto::v1;

    use super::*;

    fn state(id: u32, revision: u64, load: Option<Box<NodeLoad>>) -> MemberState {
        let header = Some(v1::ResponseHeader { node_id: id, revision, ..v1::ResponseHeader::default() });
        let status = NodeStatus::from(v1::StatusResponse { header, ..v1::StatusResponse::default() });
        let node = Node { id: Some(NodeId(id)), address: String::new(), status: Ok(status), load };
        MemberState { node, member: None, lag: 0, unreachable_since: None }
    }

    fn load(reads: u64, writes: u64) -> Option<Box<NodeLoad>> {
        let (read_time_us, write_time_us) = (reads * 100, writes * 2000);
        Some(Box::new(NodeLoad { reads, writes, read_time_us, write_time_us, ..NodeLoad::default() }))
    }

    #[test]
    fn what_all_members_did_is_added_up_and_a_restart_takes_nothing_away() {
        let before = [state(1, 100, load(1000, 50)), state(2, 90, load(500, 0)), state(3, 100, None)];
        let now = [state(1, 120, load(1010, 70)), state(2, 120, load(30, 0)), state(3, 120, None)];
        let expected = Rates {
            writes: Some(10.0),
            reads: Some(20.0),
            write_time: Some(Duration::from_millis(2)),
            read_time: Some(Duration::from_micros(100)),
        };
        assert_eq!(rates(&before, &now, Duration::from_secs(2)), expected);
    }

    #[test]
    fn what_older_members_do_not_count_is_unknown() {
        let found = rates(&[state(1, 7, None)], &[state(1, 9, None)], Duration::from_secs(1));
        assert_eq!(found, Rates { writes: Some(2.0), ..Rates::default() });
    }
}
