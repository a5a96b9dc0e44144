//! `v3electionpb.Election`: leader election among etcd's clients. Each candidate writes a key under the election's
//! name, attached to its lease. These keys form a queue, and the candidate with the lowest create revision is the
//! leader. "Leader" means that client here, unless a comment says "Raft leader".

use std::pin::Pin;

use bytes::Bytes;
use d_engine_proto::etcd;
use d_engine_proto::v1::{self, plan_step::Step};
use d_engine_proto::v3electionpb::election_server::Election;
use d_engine_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use futures_util::{Stream, StreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::error::to_status;
use super::queue::{
    delete_key_step, if_create_revision_equals, queue_key_range, read_linearizable, select_oldest_key,
    single_key_range, single_operation_deadline,
};
use super::translate::to_etcd_key_value;
use super::{EtcdService, RequestContext, to_etcd_header};
use crate::engine::{Engine, EngineError};
use crate::services::RpcResult;
use crate::watch::{Update, VersionReadLimit, Watch};

#[tonic::async_trait]
impl Election for EtcdService {
    type ObserveStream = Pin<Box<dyn Stream<Item = Result<LeaderResponse, Status>> + Send>>;

    async fn campaign(&self, request: Request<CampaignRequest>) -> RpcResult<CampaignResponse> {
        let context = self.request_context(&request).await?;
        let CampaignRequest { name, lease, value } = request.into_inner();
        let entry = context.add_key_to_queue(&name, lease, value).await?;
        let leader = LeaderKey {
            name: name.clone(),
            key: entry.key.clone(),
            rev: entry.create_revision.cast_signed(),
            lease: entry.lease.get().cast_signed(),
        };
        let header = context.wait_until_oldest_in_queue(&name, &entry).await?;
        entry.cancel_delete_on_drop();
        Ok(Response::new(CampaignResponse { header: to_etcd_header(header), leader: Some(leader) }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> RpcResult<ProclaimResponse> {
        let context = self.request_context(&request).await?;
        let ProclaimRequest { leader, value } = request.into_inner();
        let leader = leader.ok_or_else(missing_leader)?;
        Ok(Response::new(ProclaimResponse { header: context.proclaim_as(&leader, value).await? }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> RpcResult<LeaderResponse> {
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        let oldest_key = select_oldest_key(&request.get_ref().name);
        let (header, mut found) = read_linearizable(&engine, oldest_key, deadline).await.map_err(to_status)?;
        let kv = found.kvs.pop().ok_or_else(|| Status::unknown("election: no leader"))?;
        Ok(Response::new(LeaderResponse { header: to_etcd_header(header), kv: Some(to_etcd_key_value(kv)) }))
    }

    async fn observe(&self, request: Request<LeaderRequest>) -> RpcResult<Self::ObserveStream> {
        let RequestContext { engine, .. } = self.request_context(&request).await?;
        let raft_leader_lost = self.error_if_required_leader_lost(
            &request,
            self.authenticator.engine_without_permission_checks().until_too_stale_for_watches(),
        );
        let (responses, receiver) = mpsc::channel(1);
        let name = request.into_inner().name;
        tokio::spawn(async move {
            let status = tokio::select! {
                biased;
                () = responses.closed() => return,
                status = raft_leader_lost => status,
                result = observe(&engine, &name, &responses) => match result {
                    Ok(()) => return,
                    Err(error) => to_status(error),
                },
            };
            // The client may have disconnected.
            let _ = responses.send(Err(status)).await;
        });
        Ok(Response::new(ReceiverStream::new(receiver).boxed()))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> RpcResult<ResignResponse> {
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        let leader = request.into_inner().leader.ok_or_else(missing_leader)?;
        // A key that was deleted and created again belongs to a later campaign, and must stay.
        let plan = if_create_revision_equals(&leader.key, leader.rev.cast_unsigned(), delete_key_step(&leader.key));
        let (header, _) = engine.plan(plan, deadline).await.map_err(to_status)?;
        Ok(Response::new(ResignResponse { header: to_etcd_header(header) }))
    }
}

impl RequestContext {
    /// Sets the value of the leader's key, provided that the key is still the one that won the election.
    async fn proclaim_as(&self, leader: &LeaderKey, value: Bytes) -> Result<Option<etcd::ResponseHeader>, Status> {
        let (key, lease) = (leader.key.clone(), leader.lease.cast_unsigned());
        let put = Step::Put(v1::PlanPut { key, value, lease, ..v1::PlanPut::default() });
        let plan = if_create_revision_equals(&leader.key, leader.rev.cast_unsigned(), put);
        let (header, reply) = self.engine.plan(plan, single_operation_deadline()).await.map_err(to_status)?;
        if reply.succeeded { Ok(to_etcd_header(header)) } else { Err(Status::unknown("election: not leader")) }
    }
}

fn missing_leader() -> Status {
    Status::unknown(r#""leader" field must be provided"#)
}

type ResponseSender = mpsc::Sender<Result<LeaderResponse, Status>>;

/// Sends the leader's key, and every change of its value, until the client disconnects.
async fn observe(engine: &Engine, name: &[u8], responses: &ResponseSender) -> Result<(), EngineError> {
    loop {
        // `denied` resolves only after a later permission change. The current permissions are not checked here, because
        // this member's copy of them may be stale. The linearizable read checks them once this member has caught up.
        let denied = permission_lost(engine, name);
        let (header, mut found) =
            read_linearizable(engine, select_oldest_key(name), single_operation_deadline()).await?;
        let from_revision = header.map_or(0, |header| header.revision) + 1;
        let leader = found.kvs.pop();
        let range = match &leader {
            Some(leader) => single_key_range(&leader.key),
            None => Some(queue_key_range(name)),
        };
        let version_read_limit = VersionReadLimit::default();
        let watch =
            engine.watch_in(&v1::WatchCreate { range, from_revision, ..Default::default() }, &version_read_limit)?;
        // Ends when the leader may have changed, and returns whether the client has disconnected.
        let follow_leader = async {
            match leader {
                Some(kv) => match send_leader(engine, responses, kv).await {
                    Ok(()) => send_leader_updates(engine, watch, responses).await.map(|sent| sent.is_err()),
                    Err(Disconnected) => Ok(true),
                },
                // The election has no leader, so wait for a candidate.
                None => wait_for_change(watch).await.map(|()| false),
            }
        };
        let is_disconnected = tokio::select! {
            // Polled in this order, so that no value is sent after the permission is revoked.
            biased;
            denied = denied => return Err(denied),
            is_disconnected = follow_leader => is_disconnected?,
        };
        if is_disconnected {
            return Ok(());
        }
    }
}

/// Resolves when the caller may no longer observe the election. It notices every permission change after this call,
/// even one before the future is first polled.
fn permission_lost(engine: &Engine, name: &[u8]) -> impl Future<Output = EngineError> {
    let candidate_keys = queue_key_range(name);
    let mut changed = engine.permissions_changed();
    async move {
        loop {
            changed.await;
            changed = engine.permissions_changed();
            if let Err(denied) = engine.authorize_watch(Some(&candidate_keys)) {
                return denied;
            }
        }
    }
}

struct Disconnected;

async fn send_leader(engine: &Engine, responses: &ResponseSender, kv: v1::KeyValue) -> Result<(), Disconnected> {
    let header = to_etcd_header(engine.header(kv.mod_revision.into()));
    responses.send(Ok(LeaderResponse { header, kv: Some(to_etcd_key_value(kv)) })).await.map_err(|_| Disconnected)
}

/// Sends the values that a leader sets until its key is deleted. The outer error is the watch's, and the inner error
/// means that the client has disconnected.
async fn send_leader_updates(
    engine: &Engine,
    mut watch: Watch,
    responses: &ResponseSender,
) -> Result<Result<(), Disconnected>, EngineError> {
    while let Some(update) = watch.next().await {
        let Update::Events(delivery) = update? else { continue };
        for event in delivery.events() {
            match (event.kind(), event.kv) {
                (v1::watch_event::Kind::Put, Some(kv)) => {
                    if send_leader(engine, responses, kv).await.is_err() {
                        return Ok(Err(Disconnected));
                    }
                }
                _ => return Ok(Ok(())),
            }
        }
    }
    Ok(Ok(()))
}

async fn wait_for_change(mut watch: Watch) -> Result<(), EngineError> {
    while let Some(update) = watch.next().await {
        if let Update::Events(_) = update? {
            break;
        }
    }
    Ok(())
}
