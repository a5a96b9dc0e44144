//! The supervisor's log messages.

use d_engine_common::reached;
use tracing::{info, warn};

use super::eligibility::Ineligible;
use super::replication::ReplicationProblem;
use super::stalls::describe_hung_state_machine;
use crate::consensus::election::MANUAL_TRANSFER_HOLD;
use crate::consensus::peers::{Peers, StallCause};
use crate::limits::LOG_STALL_MAX;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Notice {
    HungDisk,
    HungStateMachine { index: u64 },
    Liveness { id: u32, responds: bool },
    Stalled { id: u32, cause: StallCause },
    Replication(ReplicationProblem),
    SlowLeader { part: &'static str, successor: u32 },
    EntriesReachNoQuorum,
    CorruptSnapshot { member: u32, has_successor: bool },
    PrioritiesIgnored,
    Ineligible { id: u32, reason: Ineligible },
    HigherPriority { successor: u32, priority: u32, own_priority: u32 },
}

impl Notice {
    pub(super) fn log(self, peers: &Peers) {
        let address =
            |id| peers.address_of_id(id).filter(|it| !it.is_empty()).unwrap_or_else(|| "an unknown address".into());
        match self {
            Self::HungDisk => warn!(
                "the disk of the Raft log is hung: a write has been pending for {LOG_STALL_MAX:?}, and this node \
                 acknowledges no writes until it completes; check the disk, and the network if the storage is remote"
            ),
            Self::HungStateMachine { index } => {
                reached!("log/hung-state-machine");
                warn!("{}", describe_hung_state_machine(index));
            }
            Self::Liveness { id, responds: true } => info!("member {id} at {} responds again", address(id)),
            Self::Liveness { id, responds: false } => {
                let reason = peers.last_failure(id);
                let reason = reason.as_deref().unwrap_or("it is down, or this node cannot reach it");
                warn!("member {id} at {} does not respond: {reason}", address(id));
            }
            Self::Stalled { id, cause } => {
                reached!("log/replication-stalled");
                warn!("member {id} at {} responds to heartbeats but accepts no log entries: {cause}", address(id));
            }
            Self::Replication(problem @ ReplicationProblem::NoQuorum { others_can_elect: false, .. }) => {
                warn!("{problem}; it remains the leader, because the other voters could not elect one");
            }
            Self::Replication(problem) => warn!("{problem}"),
            Self::SlowLeader { part, successor } => {
                warn!("this leader lags behind its quorum: its {part} is slow or hung; member {successor} takes over");
            }
            Self::EntriesReachNoQuorum => warn!("this leader's log entries reach no quorum; transferring leadership"),
            Self::CorruptSnapshot { member, has_successor: true } => warn!(
                "member {member} needs a snapshot, and this node's snapshot is corrupt; transferring leadership. Check \
                 this node's disk; if the node raises the alarm `corruption`, replace it once that member has caught up"
            ),
            Self::CorruptSnapshot { member, has_successor: false } => warn!(
                "member {member} needs a snapshot, this node's snapshot is corrupt, and no other voter can take over. \
                 Start the voters that are down. If there are none, keep this node running, export the keys with \
                 `d-engine kv export`, and import them into a new cluster"
            ),
            Self::PrioritiesIgnored => {
                info!("leader priorities are ignored for {MANUAL_TRANSFER_HOLD:?} after a manual leadership transfer");
            }
            Self::Ineligible { id, reason } => {
                info!(reason = reason.to_string(), "member {id} has a higher leader priority, but cannot lead yet");
            }
            Self::HigherPriority { successor, priority, own_priority } => {
                info!(priority, own_priority, "member {successor} has a higher leader priority and is ready to lead");
            }
        }
    }
}
