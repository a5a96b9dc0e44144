//! `v3lockpb.Lock`: distributed locks for etcd's clients. Each client writes a key, attached to its lease, under the
//! lock's name. These keys form a queue, and the client with the oldest key holds the lock.

use bytes::Bytes;
use d_engine_proto::v1;
use d_engine_proto::v3lockpb::lock_server::Lock;
use d_engine_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response};

use super::error::to_status;
use super::{EtcdService, RequestContext, queue, to_etcd_header};
use crate::services::RpcResult;

#[tonic::async_trait]
impl Lock for EtcdService {
    async fn lock(&self, request: Request<LockRequest>) -> RpcResult<LockResponse> {
        let context = self.request_context(&request).await?;
        let LockRequest { name, lease } = request.into_inner();
        // Dropping `queued_key` deletes the key, so a client that fails or disconnects while it waits leaves the queue.
        let queued_key = context.add_key_to_queue(&name, lease, Bytes::new()).await?;
        let header = context.wait_until_oldest_in_queue(&name, &queued_key).await?;
        let key = queued_key.key.clone();
        queued_key.cancel_delete_on_drop();
        Ok(Response::new(LockResponse { header: to_etcd_header(header), key }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> RpcResult<UnlockResponse> {
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        let step = Some(queue::delete_key_step(&request.get_ref().key));
        let plan = v1::Plan { then: vec![v1::PlanStep { step }], ..v1::Plan::default() };
        let (header, _) = engine.plan(plan, deadline).await.map_err(to_status)?;
        Ok(Response::new(UnlockResponse { header: to_etcd_header(header) }))
    }
}
