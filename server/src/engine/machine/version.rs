//! The version that all members support takes effect through a log entry, so at the same entry on every member.
//!
//! Members of 0.7.0 cannot decode that entry. They count as version 0, and the entry is only for higher ones. So the
//! version also serves as the [feature level](crate::feature_level) of a machine.
//!
//! Every member has to respond, learners too. The last response of one that is down does not count, because the
//! operator may be rolling it back.

use std::time::Duration;

use bytes::Bytes;
use d_engine_common::without;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::Outcome;
use futures_util::future::join_all;
use tokio::time::timeout_at;

use crate::consensus::{Consensus, Membership};
use crate::engine::availability::{propose_error, unavailable};
use crate::engine::{Deadline, EngineError, write};
use crate::state_machine::typed::format::Request;

/// How long a member may take to report its version.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Commits an entry with the highest version that all members support, unless that is below `needed`. Only on the
/// leader. Returns an encoded reply.
pub(super) async fn agree(consensus: &Consensus, needed: u32, deadline: Deadline) -> Result<Bytes, EngineError> {
    if consensus.machine_versions().agreed >= needed {
        return Ok(Bytes::new());
    }
    let members = consensus.membership();
    let request = Request::agreement(supported_by_all(consensus, &members, needed, deadline).await?).to_bytes();
    let proposed = timeout_at(deadline, consensus.propose_for_members(members, request)).await;
    let reply = proposed.map_err(|_| write::uncommitted())?.map_err(|error| propose_error(consensus, error))?;
    reply.ok_or_else(|| unavailable(consensus, "the members are changing"))
}

async fn supported_by_all(
    consensus: &Consensus,
    membership: &Membership,
    needed: u32,
    deadline: Deadline,
) -> Result<u32, EngineError> {
    let own = consensus.machine_versions().supported;
    // Half of it, so that the caller learns which member is missing.
    let timeout = REPORT_TIMEOUT.min(deadline.saturating_duration_since(Deadline::now()) / 2);
    let reports = membership.members.iter().map(|(id, (member, _))| async move {
        if *id == consensus.node_id() || without!("machine-version") {
            return (id, Ok(own));
        }
        (id, consensus.hello_to_member(*id, member, timeout).await.map(|hello| hello.machine_version))
    });
    let mut reports = join_all(reports).await;
    // An old member is reported before a missing one, because no retry helps.
    reports.sort_by_key(|(_, report)| report.is_err());
    let rejected = |code, cause: String| {
        let message = format!("the command needs version {needed} of the machine, but {cause}");
        Err(EngineError::of(code, Outcome::NotApplied, message))
    };
    reports.into_iter().try_fold(own, |lowest, (id, report)| match report {
        Ok(version) if version >= needed => Ok(lowest.min(version)),
        Ok(version) => rejected(ErrorCode::Unsupported, format!("node {id} runs version {version}: upgrade it")),
        Err(reason) => rejected(ErrorCode::Unavailable, format!("node {id} does not report its version: {reason}")),
    })
}
