//! `v3electionpb.Election`.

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
use super::queue::{as_is, created, delete, if_created, one, step_deadline};
use super::translate::key_value;
use super::{Call, Etcd, header};
use crate::engine::{Engine, EngineError};
use crate::watch::{Lane, Update, Watch};

#[tonic::async_trait]
impl Election for Etcd {
    type ObserveStream = Pin<Box<dyn Stream<Item = Result<LeaderResponse, Status>> + Send>>;

    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, Status> {
        let call = self.begin(&request).await?;
        let CampaignRequest { name, lease, value } = request.into_inner();
        let place = call.take_place(&name, lease, value).await?;
        let leader = LeaderKey {
            name: name.clone(),
            key: place.key.clone(),
            rev: place.revision.cast_signed(),
            lease: place.lease.get().cast_signed(),
        };
        let head = call.wait_for_turn(&name, &place).await?;
        place.keep();
        Ok(Response::new(CampaignResponse { header: header(head), leader: Some(leader) }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, Status> {
        let call = self.begin(&request).await?;
        let ProclaimRequest { leader, value } = request.into_inner();
        let leader = leader.ok_or_else(missing_leader)?;
        Ok(Response::new(ProclaimResponse { header: call.proclaim_as(&leader, value).await? }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        let Call { engine, deadline } = self.begin(&request).await?;
        let first = created(&request.get_ref().name, None);
        let (head, mut first) = engine.select(first, true, deadline, as_is).await.map_err(to_status)?;
        let kv = first.kvs.pop().ok_or_else(|| Status::unknown("election: no leader"))?;
        Ok(Response::new(LeaderResponse { header: header(head), kv: Some(key_value(kv)) }))
    }

    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let Call { engine, .. } = self.begin(&request).await?;
        let leaderless = self.leaderless(&request, self.gate.trusted().until_stale());
        let (answers, receiver) = mpsc::channel(1);
        let name = request.into_inner().name;
        tokio::spawn(async move {
            let ended = tokio::select! {
                biased;
                () = answers.closed() => return,
                ended = leaderless => ended,
                ended = observe(&engine, &name, &answers) => match ended {
                    Ok(()) => return,
                    Err(error) => to_status(error),
                },
            };
            // Nobody may be listening any more.
            let _ = answers.send(Err(ended)).await;
        });
        Ok(Response::new(ReceiverStream::new(receiver).boxed()))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        let Call { engine, deadline } = self.begin(&request).await?;
        let leader = request.into_inner().leader.ok_or_else(missing_leader)?;
        let plan = if_created(&leader.key, leader.rev.cast_unsigned(), delete(&leader.key));
        let (head, _) = engine.plan(plan, deadline).await.map_err(to_status)?;
        Ok(Response::new(ResignResponse { header: header(head) }))
    }
}

impl Call {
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

type Answers = mpsc::Sender<Result<LeaderResponse, Status>>;

/// Sends the leader's key, and every change of its value, until nobody listens.
async fn observe(engine: &Engine, name: &[u8], answers: &Answers) -> Result<(), EngineError> {
    loop {
        // The read checks the permissions once this member has caught up. Before that, they may be outdated.
        let denied = permission_lost(engine, name);
        let (head, mut first) = engine.select(created(name, None), true, step_deadline(), as_is).await?;
        let from_revision = head.map_or(0, |header| header.revision) + 1;
        let leader = first.kvs.pop();
        let range = match &leader {
            Some(leader) => one(&leader.key),
            None => created(name, None).range,
        };
        let watch =
            engine.watch_in(&v1::WatchCreate { range, from_revision, ..Default::default() }, &Lane::default())?;
        let is_gone = async {
            match leader {
                Some(kv) => match send_leader(engine, answers, kv).await {
                    Ok(()) => follow(engine, watch, answers).await.map(|followed| followed.is_err()),
                    Err(Gone) => Ok(true),
                },
                // Until there is a candidate.
                None => wait_for_change(watch).await.map(|()| false),
            }
        };
        let is_gone = tokio::select! {
            // In this order, so that no value is sent after the permission is gone.
            biased;
            denied = denied => return Err(denied),
            is_gone = is_gone => is_gone?,
        };
        if is_gone {
            return Ok(());
        }
    }
}

/// Resolves when the caller may no longer observe the election. Changes count from this call, not from the first poll.
fn permission_lost(engine: &Engine, name: &[u8]) -> impl Future<Output = EngineError> {
    let keys = created(name, None);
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

/// Nobody listens any more.
struct Gone;

async fn send_leader(engine: &Engine, answers: &Answers, kv: v1::KeyValue) -> Result<(), Gone> {
    let header = header(engine.header(kv.mod_revision.into()));
    answers.send(Ok(LeaderResponse { header, kv: Some(key_value(kv)) })).await.map_err(|_| Gone)
}

/// Sends the values that a leader sets until its key is deleted.
async fn follow(engine: &Engine, mut watch: Watch, answers: &Answers) -> Result<Result<(), Gone>, EngineError> {
    while let Some(update) = watch.next().await {
        let Update::Events(delivery) = update? else { continue };
        for event in delivery.events() {
            match (event.kind(), event.kv) {
                (v1::watch_event::Kind::Put, Some(kv)) => {
                    if send_leader(engine, answers, kv).await.is_err() {
                        return Ok(Err(Gone));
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
