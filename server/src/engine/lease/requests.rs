//! Serves the requests that renew and read client leases.

use std::sync::Arc;

use d_engine_proto::fields::bytes_len;
use d_engine_proto::v1::{self, command_reply::Reply, forwarded_answer::Answer, forwarded_call::Call};
use d_engine_proto::{LeaseId, limits};

use super::holders::{leases_of, renewal_without_holder};
use crate::clock::milliseconds;
use crate::engine::write::{OnFollower, revision_of};
use crate::engine::{Deadline, Engine, EngineError};
use crate::state_machine::StoreTime;
use crate::state_machine::kv::{KvError, LeaseView, ReadPoint, RequiredPermission, Store};
use crate::work::{cooperative_yield, return_after_yield};

impl Engine {
    /// Renews a lease for its full TTL from now on.
    ///
    /// # Errors
    /// As [`put`](Self::put); with the code `LeaseNotFound` when there is no such lease.
    pub async fn renew_lease(
        &self,
        request: v1::LeaseRenewRequest,
        deadline: Deadline,
    ) -> Result<v1::LeaseRenewResponse, EngineError> {
        let results = self.renew(vec![renewal_without_holder(request.lease)], OnFollower::Redirect, deadline).await?;
        self.renew_response_or_not_found(request.lease, &results)
    }

    /// Renews leases, and checks their lock [holders](super::holders); all APIs renew through this method. The results
    /// are in the order of the renewals, of which there are at most
    /// [`RENEWALS_PER_COMMAND_MAX`](crate::limits::RENEWALS_PER_COMMAND_MAX).
    pub(in crate::engine) async fn renew(
        &self,
        mut renewals: Vec<v1::Renewal>,
        on_follower: OnFollower,
        deadline: Deadline,
    ) -> Result<Vec<v1::RenewalResult>, EngineError> {
        cooperative_yield().await;
        // A caller that may not read and write a lock's key gets only the renewal.
        self.drop_unauthorized_holder_checks(&mut renewals);
        let send_to_leader = |call| self.serve_or_forward(call, on_follower, deadline);
        if renewals.iter().any(|renewal| renewal.holder.is_some()) {
            return match send_to_leader(Call::HolderRenewals(v1::ControlRequest { renewals })).await? {
                Answer::HoldersRenewed(response) => Ok(response.results),
                _ => Err(EngineError::unexpected_reply()),
            };
        }
        let call = Call::Renewals(v1::LeaseRenewals { leases: leases_of(&renewals), kept: true });
        let Answer::Renewed(renewed) = send_to_leader(call).await? else { return Err(EngineError::unexpected_reply()) };
        let results = renewals.iter().zip(renewed.ttl_ms);
        Ok(results.map(|(it, ttl_ms)| v1::RenewalResult { id: it.id, ttl_ms, ..Default::default() }).collect())
    }

    pub(in crate::engine) fn renew_response_or_not_found(
        &self,
        lease: u64,
        results: &[v1::RenewalResult],
    ) -> Result<v1::LeaseRenewResponse, EngineError> {
        match results.first().ok_or_else(EngineError::unexpected_reply)?.ttl_ms {
            // A renewal reports a TTL of 0 if the lease does not exist.
            0 => Err(KvError::LeaseNotFound { lease: LeaseId(lease) }.into()),
            ttl_ms => Ok(self.renew_response(lease, ttl_ms)),
        }
    }

    pub(super) fn renew_response(&self, lease: u64, ttl_ms: u64) -> v1::LeaseRenewResponse {
        v1::LeaseRenewResponse { header: self.header(self.revision()), lease, ttl_ms }
    }

    /// The remaining TTL of a lease, and its keys.
    ///
    /// # Errors
    /// As [`get`](Self::get); with the code `LeaseNotFound` when there is no such lease.
    pub async fn lease_time_to_live(
        &self,
        request: v1::LeaseTimeToLiveRequest,
        deadline: Deadline,
    ) -> Result<v1::LeaseTimeToLiveResponse, EngineError> {
        return_after_yield(self.time_to_live(request, limits::ANSWER_BYTES_MAX, deadline).await).await
    }

    /// As [`lease_time_to_live`](Self::lease_time_to_live), with at most `bytes_max` bytes of keys.
    pub(in crate::engine) async fn time_to_live(
        &self,
        request: v1::LeaseTimeToLiveRequest,
        bytes_max: u64,
        deadline: Deadline,
    ) -> Result<v1::LeaseTimeToLiveResponse, EngineError> {
        let (store, now) = self.current_store(request.read, deadline).await?;
        // The caller's token may have been revoked while the read waited.
        self.authorize_requirement(RequiredPermission::Authenticated)?;
        let id = LeaseId(request.lease);
        let lease = store.lease(id).ok_or(KvError::LeaseNotFound { lease: id })?;
        let mut keys = Vec::new();
        let wants_keys = request.keys;
        if wants_keys {
            let mut bytes = 0;
            for key in lease.keys() {
                bytes += bytes_len(key.len());
                if bytes as u64 > bytes_max {
                    return Err(KvError::AnswerTooLarge.into());
                }
                keys.push(key.clone());
            }
        }
        let summary = self.summarize(&lease, now);
        let response = v1::LeaseTimeToLiveResponse {
            header: self.header(store.revision()),
            lease: summary.lease,
            ttl_ms: summary.ttl_ms,
            remaining_ms: summary.remaining_ms,
            key_count: summary.key_count,
            keys,
        };
        self.authorize_lease_keys(&response).map(|()| response)
    }

    /// One page of the granted leases. The implicit leases of puts with a TTL are not listed.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn leases(
        &self,
        request: v1::LeaseListRequest,
        deadline: Deadline,
    ) -> Result<v1::LeaseListResponse, EngineError> {
        cooperative_yield().await;
        let (store, now) = self.current_store(request.read, deadline).await?;
        let page_size = match request.limit {
            0 => limits::LEASE_PAGE_MAX,
            limit => limit.min(limits::LEASE_PAGE_MAX),
        };
        let mut found = store.leases(LeaseId(request.after));
        let page_size = usize::try_from(page_size).unwrap_or(usize::MAX);
        let leases: Vec<_> = found.by_ref().take(page_size).map(|lease| self.summarize(&lease, now)).collect();
        self.authorize_lease_list(&store, &leases.iter().map(|lease| LeaseId(lease.lease)).collect::<Vec<_>>())?;
        Ok(v1::LeaseListResponse { header: self.header(store.revision()), leases, more: found.next().is_some() })
    }

    /// Passes the read barrier, and returns the current store and the store time from which to compute remaining TTLs.
    ///
    /// That time is the barrier's. An eventually consistent read has no barrier, and uses this node's store time if the
    /// node leads. In any case, the time is never earlier than that of the last applied entry.
    async fn current_store(
        &self,
        options: Option<v1::ReadOptions>,
        deadline: Deadline,
    ) -> Result<(Arc<Store>, StoreTime), EngineError> {
        let options = options.unwrap_or_default();
        // Revision 0 means the current state. Leases cannot be read at a past revision.
        if options.revision != 0 {
            return Err(KvError::PastLeases.into());
        }
        match self.wait_for_read_point(self.effective_consistency(options.consistency())?, options, deadline).await? {
            (ReadPoint::Current(store), read_time) => {
                let applied = StoreTime(store.state().store_time);
                let now = read_time.or_else(|| self.inner.consensus.store_time()).unwrap_or_default();
                Ok((store, now.max(applied)))
            }
            (ReadPoint::Past(_), _) => Err(KvError::PastLeases.into()),
        }
    }

    /// If `reply` is that of an increment, adds the remaining TTL of its key, `counter`. Only the leader knows that
    /// TTL.
    pub(in crate::engine) fn with_remaining_ttl(
        &self,
        mut reply: Reply,
        header: Option<v1::ResponseHeader>,
        counter: Option<&[u8]>,
    ) -> Reply {
        if let (Reply::Increment(response), Some(key)) = (&mut reply, counter) {
            response.remaining_ms = self.inner.lessor.remaining_ttl_ms(key, revision_of(header.as_ref()));
        }
        reply
    }

    fn summarize(&self, lease: &LeaseView<'_>, now: StoreTime) -> v1::LeaseSummary {
        v1::LeaseSummary {
            lease: lease.id.get(),
            ttl_ms: milliseconds(lease.ttl),
            // On the leader, this deadline includes renewals that are only in memory.
            remaining_ms: milliseconds(self.inner.lessor.deadline(lease).0.saturating_sub(now.0)),
            key_count: lease.key_count,
        }
    }
}
