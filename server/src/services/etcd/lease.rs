//! `etcdserverpb.Lease`: grants, renews, revokes and lists leases for etcd's clients. etcd's TTLs are in seconds, and
//! its IDs and TTLs are signed.

use std::future::ready;
use std::pin::Pin;

use d_engine_proto::etcd::lease_server::Lease;
use d_engine_proto::{ErrorCode, etcd, limits, v1};
use futures_util::{Stream, StreamExt, stream};
use tonic::{Request, Response, Status, Streaming};

use super::error::{LEASE_NOT_FOUND, LEASE_TTL_TOO_LARGE, STOPPED, etcd_status, to_status};
use super::{EtcdService, RequestContext, has_node_stopped, to_etcd_header};
use crate::engine::{Engine, EngineError, KeepAliveApi};
use crate::limits::WATCH_WITHOUT_LEADER_MAX;
use crate::services::RpcResult;

/// The shortest TTL that etcd grants.
const TTL_SECONDS_MIN: i64 = 2;
/// The longest TTL that a client may request, as in etcd. The granted TTL is capped at one year (`LEASE_TTL_MS_MAX`),
/// and the response reports the granted TTL.
const TTL_SECONDS_MAX: i64 = 9_000_000_000;

#[tonic::async_trait]
impl Lease for EtcdService {
    type LeaseKeepAliveStream = Pin<Box<dyn Stream<Item = Result<etcd::LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_grant(&self, request: Request<etcd::LeaseGrantRequest>) -> RpcResult<etcd::LeaseGrantResponse> {
        let etcd::LeaseGrantRequest { ttl, id } = *request.get_ref();
        if ttl > TTL_SECONDS_MAX {
            return Err(etcd_status(LEASE_TTL_TOO_LARGE));
        }
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        let ttl_ms = (ttl.max(TTL_SECONDS_MIN).unsigned_abs() * 1000).min(limits::LEASE_TTL_MS_MAX);
        let grant = v1::LeaseGrantRequest { ttl_ms, lease: id.cast_unsigned(), session: None };
        let granted = engine.grant_lease_anywhere(grant, deadline).await.map_err(to_status)?;
        let (id, ttl) = (granted.lease.cast_signed(), whole_seconds(granted.ttl_ms));
        Ok(Response::new(etcd::LeaseGrantResponse {
            header: to_etcd_header(granted.header),
            id,
            ttl,
            error: String::new(),
        }))
    }

    async fn lease_revoke(&self, request: Request<etcd::LeaseRevokeRequest>) -> RpcResult<etcd::LeaseRevokeResponse> {
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        let lease = request.get_ref().id.cast_unsigned();
        // ID 0 means "no lease".
        if lease == 0 {
            return Err(etcd_status(LEASE_NOT_FOUND));
        }
        let revoke = v1::LeaseRevokeRequest { lease, session: None };
        let revoked = engine.revoke_lease_anywhere(revoke, deadline).await.map_err(to_status)?;
        Ok(Response::new(etcd::LeaseRevokeResponse { header: to_etcd_header(revoked.header) }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<etcd::LeaseKeepAliveRequest>>,
    ) -> RpcResult<Self::LeaseKeepAliveStream> {
        let leader_lost = self.error_if_required_leader_lost(
            &request,
            until_leaderless(self.authenticator.engine_without_permission_checks().clone()),
        );
        let engine = self.authenticator.engine_for_caller(&request);
        // An unreadable request ends the stream.
        let requests = request.into_inner().scan((), |(), request| ready(request.ok()));
        let leases = requests.map(|request| request.id.cast_unsigned());
        let responses = engine
            .clone()
            .keep_alive(KeepAliveApi::Etcd, leases)
            .map(move |renewed| keep_alive_response(&engine, renewed));
        let responses: Self::LeaseKeepAliveStream = Box::pin(responses);
        let responses = stream::unfold(Some((responses, leader_lost)), |state| async move {
            let (mut responses, mut leader_lost) = state?;
            let response = tokio::select! {
                response = responses.next() => response?,
                status = &mut leader_lost => return Some((Err(status), None)),
            };
            Some((response, Some((responses, leader_lost))))
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<etcd::LeaseTimeToLiveRequest>,
    ) -> RpcResult<etcd::LeaseTimeToLiveResponse> {
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        let etcd::LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        let lookup = v1::LeaseTimeToLiveRequest { lease: id.cast_unsigned(), keys, read: None };
        // As in etcd, an unknown lease is not an error, but has the TTL -1. Lease 0, which the engine rejects as
        // invalid, counts as unknown.
        let found = engine.time_to_live_anywhere(lookup, deadline).await;
        let response = match engine.audit_result("Lease/TimeToLive", found) {
            Ok(found) => etcd::LeaseTimeToLiveResponse {
                header: to_etcd_header(found.header),
                id,
                ttl: whole_seconds(found.remaining_ms),
                granted_ttl: whole_seconds(found.ttl_ms),
                keys: found.keys,
            },
            Err(error)
                if error.code() == ErrorCode::LeaseNotFound
                    || (id == 0 && error.code() == ErrorCode::InvalidArgument) =>
            {
                let header = to_etcd_header(engine.header(engine.revision()));
                etcd::LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() }
            }
            Err(error) => return Err(to_status(error)),
        };
        Ok(Response::new(response))
    }

    async fn lease_leases(&self, request: Request<etcd::LeaseLeasesRequest>) -> RpcResult<etcd::LeaseLeasesResponse> {
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        let (header, leases) =
            engine.audit_result("Lease/List", engine.all_leases(deadline).await).map_err(to_status)?;
        let leases = leases.into_iter().map(|lease| etcd::LeaseStatus { id: lease.get().cast_signed() }).collect();
        Ok(Response::new(etcd::LeaseLeasesResponse { header: to_etcd_header(header), leases }))
    }
}

/// The response to one keep-alive. An error ends the stream.
fn keep_alive_response(
    engine: &Engine,
    renewed: Result<v1::LeaseRenewResponse, EngineError>,
) -> Result<etcd::LeaseKeepAliveResponse, Status> {
    engine.record_token_use();
    let renewed =
        renewed.map_err(|error| if has_node_stopped(engine) { etcd_status(STOPPED) } else { to_status(error) })?;
    let (id, ttl) = (renewed.lease.cast_signed(), whole_seconds(renewed.ttl_ms));
    Ok(etcd::LeaseKeepAliveResponse { header: to_etcd_header(renewed.header), id, ttl })
}

fn whole_seconds(milliseconds: u64) -> i64 {
    (milliseconds / 1000).cast_signed()
}

/// Resolves once this node has known no leader for [`WATCH_WITHOUT_LEADER_MAX`], the same timeout as for watches.
/// Unlike a watch, a keep-alive stream survives on a node that only lags behind, because that node still renews leases.
async fn until_leaderless(engine: Engine) {
    let mut leader_changes = engine.consensus().leader_changes();
    // The channel closes when the node stops. This future then never resolves, because the stream reports the stop
    // itself.
    while leader_changes.wait_for(Option::is_none).await.is_ok() {
        match tokio::time::timeout(WATCH_WITHOUT_LEADER_MAX, leader_changes.wait_for(Option::is_some)).await {
            Ok(Ok(_leader)) => {}
            Ok(Err(_channel_closed)) => break,
            Err(_timed_out) => return,
        }
    }
    std::future::pending::<()>().await;
}
