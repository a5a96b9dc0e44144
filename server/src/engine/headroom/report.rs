//! The reports in which a follower tells the leader its headroom on disk and in memory.

use std::time::Duration;

use d_engine_proto::NodeId;
use d_engine_proto::v1::{self, DiskReport, forwarded_answer::Answer, forwarded_call::Call};
use prost::Message;

use super::Headroom;
use crate::clock::Moment;

const TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn is_full(report: &DiskReport) -> bool {
    report.headroom_bytes == 0
}

pub(in crate::engine) fn disk_full_message(DiskReport { node, free_bytes, .. }: &DiskReport) -> String {
    format!(
        "disk space exhausted: node {node} has only {free_bytes} bytes free, which it reserves for deletes and compaction; \
         delete keys and compact the history, or enlarge that node's disk"
    )
}

impl Headroom {
    /// Sends the last measurement to the leader, and returns the members that the leader knows to have no headroom.
    pub(super) async fn report_to_leader(&self) -> Vec<u32> {
        let measurement = *self.last_measurement.borrow();
        // If the disk has not been measured, report unlimited disk space, so that only the memory counts.
        let memory_only_report = DiskReport {
            node: self.consensus.node_id().get(),
            headroom_bytes: u64::MAX,
            spare_bytes: u64::MAX,
            store_capacity_bytes: self.local_store_capacity(),
            ..DiskReport::default()
        };
        let report = measurement.map_or(memory_only_report, |measurement| self.disk_report(measurement));
        let call = v1::ForwardedCall { call: Some(Call::DiskReport(report)), ..Default::default() };
        let sending = self.consensus.forward(call.encode_to_vec().into(), TIMEOUT);
        let Ok(Ok(response)) = tokio::time::timeout(TIMEOUT, sending).await else { return Vec::new() };
        match v1::ForwardedAnswer::decode(response).unwrap_or_default().answer {
            Some(Answer::FullDisks(full)) => full.nodes,
            _ => Vec::new(),
        }
    }

    /// Records the report of a follower, and returns the members without headroom. The report counts only if this node
    /// leads and is sending log entries to that follower as a voter: a learner must not block writes.
    pub(in crate::engine) fn record_follower_report(&self, report: DiskReport) -> v1::FullDisks {
        let member = NodeId(report.node);
        if member != self.consensus.node_id() && self.consensus.replicates_to_voter(member) {
            self.budget.set_follower_report(report, self.consensus.applied_bytes(), Moment::now());
            self.record_compaction_request(report);
        }
        v1::FullDisks { nodes: self.members_without_headroom() }
    }

    pub(super) fn members_without_headroom(&self) -> Vec<u32> {
        self.budget.full_disk_reports().iter().map(|report| report.node).chain(self.members_out_of_memory()).collect()
    }
}
