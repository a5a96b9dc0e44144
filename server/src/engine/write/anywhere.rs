//! The leader-only requests of etcd's API, which any member serves by [forwarding](super::forwarding) them.

use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{self, answer, command::Command, forwarded_answer::Answer, forwarded_call::Call, operation};

use super::OnFollower;
use crate::engine::operation::method_of;
use crate::engine::{Deadline, Engine, EngineError};
use crate::work::{cooperative_yield, return_after_yield};

/// Random lease IDs are below this. So these IDs, and the sequential IDs that follow the greatest of them, stay exact
/// as JSON numbers.
const RANDOM_LEASE_ID_END: u64 = 1 << 52;

impl Engine {
    /// As [`put`](Self::put), on any member.
    pub(crate) async fn put_anywhere(
        &self,
        request: v1::PutRequest,
        deadline: Deadline,
    ) -> Result<v1::PutResponse, EngineError> {
        let written = self.write(Command::Put(request), OnFollower::ForwardAndRetry, deadline).await;
        match return_after_yield(written).await? {
            answer::Reply::Put(response) => Ok(response),
            _ => Err(EngineError::unexpected_reply()),
        }
    }

    /// As [`grant_lease`](Self::grant_lease), on any member. If the caller gives no ID, a random one is chosen instead
    /// of the next one: etcd's clients do not notice that a cluster was rebuilt, and would keep another client's lease
    /// alive.
    pub(crate) async fn grant_lease_anywhere(
        &self,
        request: v1::LeaseGrantRequest,
        deadline: Deadline,
    ) -> Result<v1::LeaseGrantResponse, EngineError> {
        loop {
            // Lease ID 0 means that the caller gave no ID.
            let lease = if request.lease == 0 { fastrand::u64(1..RANDOM_LEASE_ID_END) } else { request.lease };
            let grant = v1::LeaseGrantRequest { lease, ..request };
            let granted = self.write(Command::LeaseGrant(grant), OnFollower::ForwardAndRetry, deadline).await;
            match return_after_yield(granted).await {
                // The random id is taken: draw another one.
                Err(EngineError::Rejected { code: ErrorCode::LeaseExists, .. }) if request.lease == 0 => {}
                Ok(answer::Reply::LeaseGrant(response)) => return Ok(response),
                granted => return Err(granted.err().unwrap_or_else(EngineError::unexpected_reply)),
            }
        }
    }

    /// As [`revoke_lease`](Self::revoke_lease), on any member.
    pub(crate) async fn revoke_lease_anywhere(
        &self,
        request: v1::LeaseRevokeRequest,
        deadline: Deadline,
    ) -> Result<v1::LeaseRevokeResponse, EngineError> {
        let revoked = self.write(Command::LeaseRevoke(request), OnFollower::ForwardAndRetry, deadline).await;
        match return_after_yield(revoked).await? {
            answer::Reply::LeaseRevoke(response) => Ok(response),
            _ => Err(EngineError::unexpected_reply()),
        }
    }

    /// As [`lease_time_to_live`](Self::lease_time_to_live), but served by the leader, and with a higher limit on the
    /// total size of the listed keys.
    pub(crate) async fn time_to_live_anywhere(
        &self,
        request: v1::LeaseTimeToLiveRequest,
        deadline: Deadline,
    ) -> Result<v1::LeaseTimeToLiveResponse, EngineError> {
        cooperative_yield().await;
        match self.ask_leader(Call::TimeToLive(request), deadline).await? {
            Answer::TimeToLive(response) => {
                self.wait_until_applied_here(response.header, deadline).await;
                self.authorize_lease_keys_from_leader(&response, deadline).await.map(|()| response)
            }
            _ => Err(EngineError::unexpected_reply()),
        }
    }

    /// Adds a member that has not started yet, or records a member's new peer address. As
    /// [`add_or_update_member`](Self::add_or_update_member), but on any member, if the caller may change the
    /// membership.
    pub(crate) async fn add_or_update_member_via_leader(
        &self,
        placement: v1::MemberPlacement,
        deadline: Deadline,
    ) -> Result<(), EngineError> {
        self.ask_leader(Call::Placement(placement), deadline).await.map(drop)
    }

    /// Changes the membership, on any member. If the leader itself is to be removed or demoted, its successor makes the
    /// change.
    pub(crate) async fn change_member_via_leader(
        &self,
        change: v1::change_member_request::Change,
        deadline: Deadline,
    ) -> Result<v1::ChangeMemberResponse, EngineError> {
        let change = Some(change);
        let request = operation::Request::ChangeMember(v1::ChangeMemberRequest { change, force: false });
        let method = method_of(&request);
        let operation = v1::Operation { request: Some(request), ..v1::Operation::default() };
        match self.audit_result(method, self.ask_leader(Call::Operation(operation), deadline).await)? {
            Answer::Answered(v1::Answer { reply: Some(answer::Reply::ChangeMember(changed)), .. }) => Ok(changed),
            _ => Err(EngineError::unexpected_reply()),
        }
    }
}
