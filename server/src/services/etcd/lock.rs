//! `v3lockpb.Lock`: distributed locks for etcd's clients, on top of the wait queue in `queue`. A `Plan` is the engine's
//! type for an etcd transaction.

use bytes::Bytes;
use d_engine_proto::v1;
use d_engine_proto::v3lockpb::lock_server::Lock;
use d_engine_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response, Status};

use super::error::to_status;
use super::{EtcdService, RequestContext, header, queue};

#[tonic::async_trait]
impl Lock for EtcdService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let call = self.begin(&request).await?;
        let LockRequest { name, lease } = request.into_inner();
        let entry = call.enqueue(&name, lease, Bytes::new()).await?;
        let head = call.wait_until_first(&name, &entry).await?;
        let key = entry.key.clone();
        entry.keep();
        Ok(Response::new(LockResponse { header: header(head), key }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        let RequestContext { engine, deadline } = self.begin(&request).await?;
        let step = Some(queue::delete(&request.get_ref().key));
        let plan = v1::Plan { then: vec![v1::PlanStep { step }], ..v1::Plan::default() };
        let (head, _) = engine.plan(plan, deadline).await.map_err(to_status)?;
        Ok(Response::new(UnlockResponse { header: header(head) }))
    }
}
