//! Makes the members take turns in building snapshots of a custom state machine, which may be unable to apply commands
//! while it is saved. All members apply the same entries, so they would otherwise all pause at the same moment.
//!
//! Correctness does not depend on mutual exclusion, so a member that does not respond blocks no other member.

use std::time::Duration;

use d_engine_proto::v1::SnapshotPhase;
use futures_util::future::join_all;

use super::network::Peers;
use crate::consensus::types::Membership;

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether no other member is building a snapshot, and no member with a lower ID is waiting to build one.
pub(crate) async fn may_build_snapshot(peers: Peers, membership: Membership) -> bool {
    let (peers, own_id) = (&peers, peers.local.node_id);
    let others = membership.members.iter().filter(|(id, _)| id.get() != own_id);
    let peer_goes_first = others.map(|(id, (member, _))| async move {
        match peers.probe_member_within(id.get(), member, REPORT_TIMEOUT).await.map(|peer| peer.snapshot_phase()) {
            Ok(SnapshotPhase::Building) => true,
            Ok(SnapshotPhase::Due) => id.get() < own_id,
            Ok(SnapshotPhase::Unspecified) | Err(_) => false,
        }
    });
    !join_all(peer_goes_first).await.contains(&true)
}
