//! The version that all members support takes effect through a log entry, so at the same entry on every member.
//!
//! Members of 0.7.0 cannot decode that entry, and report no version. So the first one is written only once every member
//! reports a version, and only if the machine needs it. It is the [feature level](crate::feature_level) of a machine.
//!
//! Every member has to respond, learners too. The last response of one that is down does not count, because the operator
//! may be rolling it back.

use std::time::Duration;

use bytes::Bytes;
use d_engine_common::without;
use d_engine_proto::v1::Outcome;
use d_engine_proto::{ErrorCode, NodeId};
use futures_util::future::join_all;

use super::propose;
use crate::consensus::Consensus;
use crate::engine::availability::unavailable;
use crate::engine::{Deadline, EngineError};
use crate::state_machine::typed::format::Request;

/// How long a member may take to report its version.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Commits an entry with the highest version that all members support, unless that is below `needed`. Only on the leader.
/// The entry also records the store time.
pub(super) async fn agree(consensus: &Consensus, needed: u32, deadline: Deadline) -> Result<Bytes, EngineError> {
    let version = match consensus.machine_versions().agreed {
        Some(agreed) if agreed >= needed => agreed,
        _ => supported_by_all(consensus, needed, deadline).await?,
    };
    propose(consensus, Request::agreement(version).to_bytes(), None, deadline).await
}

async fn supported_by_all(consensus: &Consensus, needed: u32, deadline: Deadline) -> Result<u32, EngineError> {
    let (membership, own) = (consensus.membership(), consensus.machine_versions().supported);
    // Half of it, so that the caller learns which member is missing.
    let timeout = REPORT_TIMEOUT.min(deadline.saturating_duration_since(Deadline::now()) / 2);
    let reports = membership.members.iter().map(|(id, (member, _))| async move {
        if *id == consensus.node_id() || without!("machine-version") {
            return (*id, Ok(own));
        }
        (*id, consensus.hello_to_member(*id, member, timeout).await.map(|hello| hello.machine_version))
    });
    let mut reports = join_all(reports).await;
    // An old member is reported before a missing one, because no retry helps.
    reports.sort_by_key(|(_, report)| report.is_err());
    let mut lowest = own.unwrap_or_default();
    for (id, report) in reports {
        let unknown = |reason| unavailable(consensus, format!("node {id} does not report its version: {reason}"));
        let supported = report.map_err(unknown)?;
        lowest =
            lowest.min(supported.filter(|version| *version >= needed).ok_or_else(|| too_old(id, supported, needed))?);
    }
    if consensus.membership() == membership {
        Ok(lowest)
    } else {
        Err(unavailable(consensus, "the members are changing"))
    }
}

fn too_old(node: NodeId, supported: Option<u32>, needed: u32) -> EngineError {
    let runs = supported.map_or_else(|| "d-engine 0.7.0".to_owned(), |version| format!("version {version}"));
    let message = format!("the command needs version {needed} of the machine, but node {node} runs {runs}: upgrade it");
    EngineError::of(ErrorCode::Unsupported, Outcome::NotApplied, message)
}
