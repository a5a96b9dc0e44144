//! Agreement on the version of an application's state machine, for rolling upgrades. The leader asks every member for
//! the highest version that it supports, and commits the lowest of these versions in a log entry, as the *agreed
//! version*. So the new version takes effect at the same log index on every member.
//!
//! The version does for an application's state machine what the [feature level](crate::feature_level) does for the
//! key-value store.
//!
//! Every member has to respond, learners too. If a member is down, its earlier response is not reused, because the
//! operator may be downgrading that member.

use std::time::Duration;

use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::Outcome;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::consensus::{Consensus, Membership};
use crate::engine::availability::{propose_error, unavailable};
use crate::engine::{Deadline, EngineError, write};
use crate::state_machine::typed::format::Request;

/// How long a member may take to report its version.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Commits an entry with the highest version that all members support, or fails if that version is below `needed`. Must
/// be called on the leader. Returns the state machine's encoded reply, which is empty if `needed` is agreed already.
pub(super) async fn raise_agreed_version(
    consensus: &Consensus,
    needed: u32,
    deadline: Deadline,
) -> Result<Bytes, EngineError> {
    if consensus.machine_versions().agreed >= needed {
        return Ok(Bytes::new());
    }
    let membership = consensus.membership();
    let request =
        Request::agree_on_version(supported_by_all(consensus, &membership, needed, deadline).await?).to_bytes();
    // The entry is proposed only if the membership is still the one whose members were asked. Otherwise `reply` is
    // `None`.
    let proposed = timeout_at(deadline, consensus.propose_if_membership_unchanged(membership, request)).await;
    let reply =
        proposed.map_err(|_| write::commit_timeout_error())?.map_err(|error| propose_error(consensus, error))?;
    reply.ok_or_else(|| unavailable(consensus, "the members are changing"))
}

/// The highest version that every member supports. Fails if that is below `needed`, or if a member does not respond.
async fn supported_by_all(
    consensus: &Consensus,
    membership: &Membership,
    needed: u32,
    deadline: Deadline,
) -> Result<u32, EngineError> {
    let local_version = consensus.machine_versions().supported;
    // Wait at most half the remaining time, so that the error names the unreachable member before the deadline.
    let timeout = REPORT_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()) / 2);
    let reports = membership.members.iter().map(|(id, (member, _))| async move {
        if *id == consensus.node_id() || !guard!("machine-version") {
            return (id, Ok(local_version));
        }
        (id, consensus.probe_member_with_hello(*id, member, timeout).await.map(|hello| hello.machine_version))
    });
    let mut reports = join_all(reports).await;
    // The error names an outdated member in preference to an unreachable one, because a retry cannot help with an
    // outdated member.
    reports.sort_by_key(|(_, report)| report.is_err());
    let rejected = |code, cause: String| {
        let message = format!("the command needs version {needed} of the machine, but {cause}");
        Err(EngineError::of(code, Outcome::NotApplied, message))
    };
    reports.into_iter().try_fold(local_version, |lowest, (id, report)| match report {
        Ok(version) if version >= needed => Ok(lowest.min(version)),
        Ok(version) => rejected(ErrorCode::Unsupported, format!("node {id} runs version {version}: upgrade it")),
        Err(reason) => rejected(ErrorCode::Unavailable, format!("node {id} does not report its version: {reason}")),
    })
}
