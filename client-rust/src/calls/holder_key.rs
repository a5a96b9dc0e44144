//! Verifies that a lock holder's key still belongs to it, and finds the reason if it does not.
//!
//! A renewed lease does not prove ownership. An operator may have deleted the key. And a server that starts from older
//! data issues the same lease IDs and revisions again, so that another run of a job gets a key of the same name.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::{LeaseId, Revision, v1};
use tokio::time::Instant;

use super::call::CallPolicy;
use super::deadline::Deadline;
use super::shared::Shared;
use crate::protocol::{Idempotency, Unary};
use crate::topology::ServedBy;
use crate::types::{Error, ErrorKind, LossReason};

/// How long diagnosing a loss may delay reporting it. The diagnosis normally takes one round trip.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_millis(500);

/// The key of a holder, as the holder created it.
#[derive(Debug)]
pub(crate) struct HolderKey {
    /// With the prefix of the namespace.
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) created: Revision,
    pub(crate) lease: LeaseId,
}

pub(crate) enum KeyState {
    /// The key was the holder's at this revision.
    Present(Revision),
    Lost(LossReason),
}

impl HolderKey {
    /// Whether the leader has the key. Like a renewal, this waits neither for the log nor in the client's pipeline.
    /// False proves nothing.
    pub(crate) async fn is_seen_by_leader(&self, shared: &Shared, deadline: &Deadline<'_>) -> bool {
        let Ok(address) = shared.choose(ServedBy::Leader, &[], deadline).await else { return false };
        let leads = shared.state.lock().topology.is_leader_address(&address);
        let request = self.request(v1::Consistency::Eventual, Revision(0));
        leads && shared.send_to_node(&address, request, deadline, None).await.is_ok_and(|found| self.is_in(&found))
    }

    /// Reads the key. After an error, its state is unknown.
    pub(crate) async fn verify(&self, shared: &Arc<Shared>, deadline: &Deadline<'_>) -> Result<KeyState, Error> {
        let mut found = read(shared, self.request(v1::Consistency::Linearizable, Revision(0)), deadline).await;
        // The servers may enforce another consistency.
        if found.as_ref().is_err_and(|error| error.kind() == ErrorKind::FailedPrecondition) {
            // A node that has not applied the key's creation yet would look like a cluster that was rolled back.
            let options = v1::ReadOptions { min_revision: self.created.get(), ..Default::default() };
            found = read(shared, v1::GetRequest { key: self.key.clone(), read: Some(options) }, deadline).await;
        }
        let found = match found {
            Ok(found) => found,
            Err(error) => return LossReason::of(&error).map(KeyState::Lost).ok_or(error),
        };
        let revision = Revision(found.header.as_ref().map_or(0, |header| header.revision));
        Ok(if self.is_in(&found) {
            KeyState::Present(revision)
        } else if revision <= self.created {
            // A deletion would have taken a later revision.
            KeyState::Lost(LossReason::ClusterRestored)
        } else {
            KeyState::Lost(self.diagnose(shared).await)
        })
    }

    /// Whether the key was already gone when its lease was revoked with this response. False if the reads fail. The
    /// key is known to have existed at the revision `present_at`, unless that is 0.
    pub(super) async fn was_gone_before(
        &self,
        shared: &Arc<Shared>,
        revoked: &v1::LeaseRevokeResponse,
        present_at: Revision,
        deadline: &Deadline<'_>,
    ) -> bool {
        if revoked.deleted == 0 {
            return true;
        }
        // The deleted keys may be others that any client has attached to the lease.
        let before = Revision(revoked.header.as_ref().map_or(0, |header| header.revision).saturating_sub(1));
        if before == self.created.max(present_at) {
            return false;
        }
        // A past revision is the same on every node, so no quorum has to confirm the read.
        let mut found = read(shared, self.request(v1::Consistency::Eventual, before), deadline).await;
        if found.as_ref().is_err_and(|error| !error.kind().is_transient()) {
            // The node is behind, or the servers enforce another consistency.
            found = read(shared, self.request(v1::Consistency::Unspecified, before), deadline).await;
        }
        found.is_ok_and(|found| !self.is_in(&found))
    }

    /// Whether the cluster's history lacks the creation of the key, so that its lease ID may be another client's.
    pub(super) async fn is_rolled_back(&self, shared: &Arc<Shared>, deadline: &Deadline<'_>) -> Result<bool, Error> {
        let creation = read(shared, self.request(v1::Consistency::Unspecified, self.created), deadline).await?;
        Ok(!self.is_in(&creation))
    }

    pub(crate) async fn diagnose(&self, shared: &Arc<Shared>) -> LossReason {
        let deadline = shared.deadline(Instant::now() + DIAGNOSIS_TIMEOUT);
        let lease = v1::LeaseTimeToLiveRequest { lease: self.lease.get(), ..Default::default() };
        match tokio::join!(self.is_rolled_back(shared, &deadline), read(shared, lease, &deadline)) {
            (Ok(true), _) => LossReason::ClusterRestored,
            (_, Err(error)) if error.kind() == ErrorKind::LeaseNotFound => LossReason::Revoked,
            _ => LossReason::KeyDeleted,
        }
    }

    fn request(&self, consistency: v1::Consistency, revision: Revision) -> v1::GetRequest {
        let read = v1::ReadOptions { consistency: consistency.into(), min_revision: 0, revision: revision.get() };
        v1::GetRequest { key: self.key.clone(), read: Some(read) }
    }

    fn is_in(&self, found: &v1::GetResponse) -> bool {
        // An election's leader may have proclaimed another value since it created the key.
        let is_ours = |kv: &v1::KeyValue| kv.version > 1 || kv.value == self.value;
        found.kv.as_ref().is_some_and(|kv| kv.create_revision == self.created.get() && is_ours(kv))
    }
}

async fn read<R: Unary>(shared: &Arc<Shared>, request: R, deadline: &Deadline<'_>) -> Result<R::Reply, Error> {
    let timeout = deadline.at.saturating_duration_since(Instant::now()).min(shared.settings.call_timeout);
    let policy = CallPolicy { served_by: ServedBy::Leader, idempotency: Idempotency::NoSideEffects, timeout };
    Box::pin(shared.internal_call(request, policy, deadline)).await.map(|(reply, _)| reply)
}
