//! The record of one peer.
//!
//! "Does it respond?" has four meanings, from the most recent evidence to the most demanding:
//!
//! | Method | Evidence | Needed for |
//! | --- | --- | --- |
//! | [`Peer::responded_to_last_request`] | The last heartbeat or hello | Timeouts, lease extensions and transfers |
//! | [`Peer::responded_to_last_hello`] | The last hello, which followers exchange too | Eligibility to lead |
//! | [`Peer::connected_process`] | The last hello on every connection | Readiness after a restart |
//! | [`ClusterView::is_live`](super::ClusterView::is_live) | A heartbeat of this term, within the liveness timeout | The leader's decisions |

use super::latency::LatencyEstimate;
use super::report::Report;
use crate::clock::Moment;

/// Everything that this node has observed of one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peer {
    pub(crate) latency: LatencyEstimate,
    /// Kept while the peer is down.
    report: Option<Report>,
    responded_to_last_hello: bool,
    connected_process: Option<u64>,
    /// Why the last request failed, until a hello succeeds.
    pub(crate) last_failure: Option<String>,
    /// When entries or a snapshot last failed to reach the peer.
    pub(crate) replication_failed_at: Option<Moment>,
    /// Whether the peer is storing or installing a snapshot from this node.
    pub(crate) is_storing_snapshot: bool,
}

impl Peer {
    pub(crate) fn record_hello(&mut self, report: Report) {
        (self.report, self.responded_to_last_hello) = (Some(report), true);
    }

    pub(crate) fn record_failed_hello(&mut self) {
        self.responded_to_last_hello = false;
        self.latency.note_failure();
    }

    /// Records the process that has responded on all connections; `None` if any of them has failed.
    pub(crate) fn record_connections(&mut self, process: Option<u64>) {
        self.connected_process = process;
    }

    pub(crate) fn responded_to_last_request(&self) -> bool {
        self.latency.responds
    }

    pub(crate) fn responded_to_last_hello(&self) -> bool {
        self.responded_to_last_hello
    }

    pub(crate) fn connected_process(&self) -> Option<u64> {
        self.connected_process
    }

    pub(crate) fn report(&self) -> Option<&Report> {
        self.report.as_ref()
    }

    /// The last reported leader priority, or 0.
    pub(crate) fn priority(&self) -> u32 {
        self.report().map_or(0, |report| report.priority)
    }

    /// The leader priority, if the peer responded to the last hello and reported no health problem.
    pub(crate) fn priority_if_healthy(&self) -> Option<u32> {
        self.report()
            .filter(|report| self.responded_to_last_hello && report.problem.is_none())
            .map(|report| report.priority)
    }
}

#[cfg(test)]
mod tests {
    use d_engine_proto::v1;

    use super::*;

    #[test]
    fn priority_of_unhealthy_member_is_ignored() {
        let mut peer = Peer::default();
        let priorities = ["its disk is full", "a problem of a later release", ""].map(|obstacle| {
            let candidacy = Some(v1::Candidacy { priority: 5, obstacle: obstacle.to_owned(), ..Default::default() });
            peer.record_hello(Report::parse(&v1::HelloResponse { candidacy, ..Default::default() }, Moment::default()));
            peer.priority_if_healthy()
        });
        assert_eq!(priorities, [None, None, Some(5)]);
        peer.record_failed_hello();
        assert_eq!((peer.priority_if_healthy(), peer.priority()), (None, 5));
    }
}
