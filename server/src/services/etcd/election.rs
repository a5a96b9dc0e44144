//! `v3electionpb.Election`: leader election for etcd's clients, on top of the wait queue in `queue`. The candidate with
//! the oldest key is the leader. `Engine::plan` executes a transaction, and `Engine::select` reads a range.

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
use super::queue::{delete, if_created, key_range_of, select_by_creation, step_deadline, with_header};
use super::translate::key_value;
use super::{EtcdService, RequestContext, header};
use crate::engine::{Engine, EngineError};
use crate::watch::{Lane, Update, Watch};

#[tonic::async_trait]
impl Election for EtcdService {
    type ObserveStream = Pin<Box<dyn Stream<Item = Result<LeaderResponse, Status>> + Send>>;

    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, Status> {
        let call = self.begin(&request).await?;
        let CampaignRequest { name, lease, value } = request.into_inner();
        let entry = call.enqueue(&name, lease, value).await?;
        let leader = LeaderKey {
            name: name.clone(),
            key: entry.key.clone(),
            rev: entry.create_revision.cast_signed(),
            lease: entry.lease.get().cast_signed(),
        };
        let head = call.wait_until_first(&name, &entry).await?;
        entry.keep();
        Ok(Response::new(CampaignResponse { header: header(head), leader: Some(leader) }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, Status> {
        let call = self.begin(&request).await?;
        let ProclaimRequest { leader, value } = request.into_inner();
        let leader = leader.ok_or_else(missing_leader)?;
        Ok(Response::new(ProclaimResponse { header: call.proclaim_as(&leader, value).await? }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        let RequestContext { engine, deadline } = self.begin(&request).await?;
        let first = select_by_creation(&request.get_ref().name, None);
        let (head, mut first) = engine.select(first, true, deadline, with_header).await.map_err(to_status)?;
        let kv = first.kvs.pop().ok_or_else(|| Status::unknown("election: no leader"))?;
        Ok(Response::new(LeaderResponse { header: header(head), kv: Some(key_value(kv)) }))
    }

    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let RequestContext { engine, .. } = self.begin(&request).await?;
        let leader_lost = self.leader_lost(&request, self.authenticator.trusted_engine().until_stale());
        let (responses, receiver) = mpsc::channel(1);
        let name = request.into_inner().name;
        tokio::spawn(async move {
            let ended = tokio::select! {
                biased;
                () = responses.closed() => return,
                ended = leader_lost => ended,
                ended = observe(&engine, &name, &responses) => match ended {
                    Ok(()) => return,
                    Err(error) => to_status(error),
                },
            };
            // The client may have disconnected.
            let _ = responses.send(Err(ended)).await;
        });
        Ok(Response::new(ReceiverStream::new(receiver).boxed()))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        let RequestContext { engine, deadline } = self.begin(&request).await?;
        let leader = request.into_inner().leader.ok_or_else(missing_leader)?;
        let plan = if_created(&leader.key, leader.rev.cast_unsigned(), delete(&leader.key));
        let (head, _) = engine.plan(plan, deadline).await.map_err(to_status)?;
        Ok(Response::new(ResignResponse { header: header(head) }))
    }
}

impl RequestContext {
    async fn proclaim_as(&self, leader: &LeaderKey, value: Bytes) -> Result<Option<etcd::ResponseHeader>, Status> {
        let (key, lease) = (leader.key.clone(), leader.lease.cast_unsigned());
        let put = Step::Put(v1::PlanPut { key, value, lease, ..v1::PlanPut::default() });
        let plan = if_created(&leader.key, leader.rev.cast_unsigned(), put);
        let (head, reply) = self.engine.plan(plan, step_deadline()).await.map_err(to_status)?;
        if reply.succeeded { Ok(header(head)) } else { Err(Status::unknown("election: not leader")) }
    }
}

fn missing_leader() -> Status {
    Status::unknown(r#""leader" field must be provided"#)
}

type ResponseSender = mpsc::Sender<Result<LeaderResponse, Status>>;

/// Sends the leader's key, and every change of its value, until the client disconnects.
async fn observe(engine: &Engine, name: &[u8], responses: &ResponseSender) -> Result<(), EngineError> {
    loop {
        // The read checks the permissions once this member has caught up. Before that, they may be stale.
        let denied = permission_lost(engine, name);
        let (head, mut first) =
            engine.select(select_by_creation(name, None), true, step_deadline(), with_header).await?;
        let from_revision = head.map_or(0, |header| header.revision) + 1;
        let leader = first.kvs.pop();
        let range = match &leader {
            Some(leader) => key_range_of(&leader.key),
            None => select_by_creation(name, None).range,
        };
        let watch =
            engine.watch_in(&v1::WatchCreate { range, from_revision, ..Default::default() }, &Lane::default())?;
        let is_disconnected = async {
            match leader {
                Some(kv) => match send_leader(engine, responses, kv).await {
                    Ok(()) => send_leader_updates(engine, watch, responses).await.map(|followed| followed.is_err()),
                    Err(Disconnected) => Ok(true),
                },
                // Waits for a candidate.
                None => wait_for_change(watch).await.map(|()| false),
            }
        };
        let is_disconnected = tokio::select! {
            // Polled in this order, so that no value is sent after the permission is revoked.
            biased;
            denied = denied => return Err(denied),
            is_disconnected = is_disconnected => is_disconnected?,
        };
        if is_disconnected {
            return Ok(());
        }
    }
}

/// Resolves when the caller may no longer observe the election. Changes count from this call, not from the first poll.
fn permission_lost(engine: &Engine, name: &[u8]) -> impl Future<Output = EngineError> {
    let keys = select_by_creation(name, None);
    let mut changed = engine.permissions_changed();
    async move {
        loop {
            changed.await;
            changed = engine.permissions_changed();
            if let Err(denied) = engine.permit_watch(keys.range.as_ref()) {
                return denied;
            }
        }
    }
}

/// The client has closed the stream.
struct Disconnected;

async fn send_leader(engine: &Engine, responses: &ResponseSender, kv: v1::KeyValue) -> Result<(), Disconnected> {
    let header = header(engine.header(kv.mod_revision.into()));
    responses.send(Ok(LeaderResponse { header, kv: Some(key_value(kv)) })).await.map_err(|_| Disconnected)
}

/// Sends the values that a leader sets until its key is deleted.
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
