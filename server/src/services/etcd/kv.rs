//! `etcdserverpb.KV`.

use std::pin::Pin;
use std::sync::Arc;

use d_engine_proto::etcd;
use d_engine_proto::etcd::kv_server::Kv;
use d_engine_proto::etcd::range_request::{SortOrder, SortTarget};
use d_engine_proto::etcd::request_op::Request as Op;
use d_engine_proto::v1::{self, plan_result::Result as Outcome, plan_step::Step};
use futures_util::Stream;
use prost::Message;
use tonic::{Request, Response, Status};

use super::error::{status, to_status};
use super::range::ForGateway;
use super::{Call, Etcd, header, rules, translate};
use crate::engine::{Cost, Deadline, Engine, EngineError, Permit};
use crate::limits::{PLAN_ANSWER_BYTES_MAX, PLAN_KEYS_MAX, REQUEST_BYTES_MAX};
use crate::services::server::Charge;
use crate::state_machine::kv::KvError;

#[tonic::async_trait]
impl Kv for Etcd {
    type RangeStreamStream = Pin<Box<dyn Stream<Item = Result<etcd::RangeStreamResponse, Status>> + Send>>;

    async fn range(&self, _: Request<etcd::RangeRequest>) -> Result<Response<etcd::RangeResponse>, Status> {
        Err(Status::internal("the request was not routed to `range::route`, which serves this method"))
    }

    async fn range_stream(
        &self,
        request: Request<etcd::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let asked = request.get_ref();
        rules::check_range(asked).map_err(status)?;
        let as_they_come = asked.sort_order() == SortOrder::None
            || (asked.sort_target() == SortTarget::Key && asked.sort_order() == SortOrder::Ascend);
        if !as_they_come {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        }
        let bounds =
            [asked.min_mod_revision, asked.max_mod_revision, asked.min_create_revision, asked.max_create_revision];
        if bounds != [0; 4] {
            return Err(Status::unimplemented("RangeStream does not support revision filters"));
        }
        let (listing, permit) = self.list(request).await?;
        Ok(permitted(listing.into_messages(), permit))
    }

    async fn put(&self, request: Request<etcd::PutRequest>) -> Result<Response<etcd::PutResponse>, Status> {
        rules::check_put(request.get_ref()).map_err(status)?;
        let Call { engine, deadline } = self.begin(&request).await?;
        let (copies, put) = (copies(&request), request.into_inner());
        // The response to the engine's own put has no room for a previous value above the default limit.
        let may_return_much = put.prev_kv && self.settings.limits.request_bytes_max > REQUEST_BYTES_MAX;
        if put.ignore_value || put.ignore_lease || may_return_much {
            let (header, outcome) =
                one_step(&engine, Step::Put(translate::put(put)), deadline).await.map_err(to_status)?;
            let Outcome::Put(put) = outcome else { return Err(to_status(EngineError::unexpected_reply())) };
            let prev_kv = put.previous.map(translate::key_value);
            return Ok(written(&engine, etcd::PutResponse { header, prev_kv }, copies));
        }
        // The engine's own put is faster than a plan.
        let etcd::PutRequest { key, value, lease, prev_kv, .. } = put;
        let (lease, return_previous) = (lease.cast_unsigned(), prev_kv);
        let put = v1::PutRequest { key, value, lease, return_previous, ..v1::PutRequest::default() };
        let put = engine.put_anywhere(put, deadline).await.map_err(to_status)?;
        let prev_kv = put.previous.map(translate::key_value);
        Ok(written(&engine, etcd::PutResponse { header: header(put.header), prev_kv }, copies))
    }

    async fn delete_range(
        &self,
        request: Request<etcd::DeleteRangeRequest>,
    ) -> Result<Response<etcd::DeleteRangeResponse>, Status> {
        rules::check_delete(request.get_ref()).map_err(status)?;
        let Call { engine, deadline } = self.begin(&request).await?;
        let step = Step::Delete(translate::deletion(request.get_ref()));
        match one_step(&engine, step, deadline).await.map_err(delete_status)? {
            (header, Outcome::Delete(deletion)) => {
                Ok(written(&engine, translate::delete_response(header, deletion), copies(&request)))
            }
            _ => Err(to_status(EngineError::unexpected_reply())),
        }
    }

    async fn txn(&self, request: Request<etcd::TxnRequest>) -> Result<Response<etcd::TxnResponse>, Status> {
        rules::check_txn(request.get_ref(), self.settings.limits.txn_operations_max).map_err(status)?;
        let Call { engine, deadline } = self.begin(&request).await?;
        let (copies, txn) = (copies(&request), request.into_inner());
        let operations = || txn.success.iter().chain(&txn.failure);
        let reads_only = operations().all(|operation| matches!(operation.request, Some(Op::RequestRange(_))));
        let linearizable = !operations()
            .all(|operation| matches!(&operation.request, Some(Op::RequestRange(range)) if range.serializable));
        let plan = translate::plan(txn);
        if !reads_only {
            let (head, reply) = engine.plan(plan, deadline).await.map_err(to_status)?;
            return Ok(written(&engine, translate::txn_response(header(head), reply), copies));
        }
        let plan = Arc::new(plan);
        let read = |allowance| engine.read_shared_plan(Arc::clone(&plan), linearizable, deadline, allowance);
        let cost = |(_, reply): &(_, v1::PlanReply)| cost_of(reply, copies);
        let ((head, reply), permit) =
            engine.responses().read_any_size(deadline, read, cost).await.map_err(to_status)?;
        Ok(permitted(translate::txn_response(header(head), reply), permit))
    }

    async fn compact(
        &self,
        request: Request<etcd::CompactionRequest>,
    ) -> Result<Response<etcd::CompactionResponse>, Status> {
        let Call { engine, deadline } = self.begin(&request).await?;
        let before = u64::try_from(request.get_ref().revision).unwrap_or(0);
        let head = engine.forget(before.into(), deadline).await.map_err(to_status)?;
        Ok(Response::new(etcd::CompactionResponse { header: header(head) }))
    }
}

/// A delete runs as a transaction, but its caller has sent none. The store's own message cannot change: sessions cache it.
fn delete_status(error: EngineError) -> Status {
    if error.to_string() != KvError::PlanTooLarge.to_string() {
        return to_status(error);
    }
    Status::invalid_argument(format!(
        "etcdserver: a delete may remove at most {PLAN_KEYS_MAX} keys, and return at most {PLAN_ANSWER_BYTES_MAX} bytes \
         with prev_kv; nothing was deleted: delete several smaller ranges, or use `d-engine kv del --prefix`, which \
         has no such limit"
    ))
}

/// The response to a write, which may hold previous values. Its memory counts, but it never waits.
fn written<T: Message>(engine: &Engine, message: T, copies: usize) -> Response<T> {
    let permit = cost_of(&message, copies).map(|cost| engine.responses().charge(cost));
    permitted(message, permit)
}

fn permitted<T>(message: T, permit: Option<Permit>) -> Response<T> {
    let mut response = Response::new(message);
    Charge::add(permit, response.extensions_mut());
    response
}

fn cost_of(message: &impl Message, copies: usize) -> Option<Cost> {
    Cost::of(message.encoded_len()).map(|cost| Cost { own_bytes: copies * cost.own_bytes, ..cost })
}

/// How many times the response to a request is in memory: the gateway also holds it decoded, and as JSON.
fn copies<T>(request: &Request<T>) -> usize {
    if request.extensions().get::<ForGateway>().is_some() { 4 } else { 1 }
}

async fn one_step(
    engine: &Engine,
    step: Step,
    deadline: Deadline,
) -> Result<(Option<etcd::ResponseHeader>, Outcome), EngineError> {
    let plan = v1::Plan { then: vec![v1::PlanStep { step: Some(step) }], ..v1::Plan::default() };
    let (head, mut reply) = engine.plan(plan, deadline).await?;
    let outcome = reply.results.pop().and_then(|result| result.result).ok_or_else(EngineError::unexpected_reply)?;
    Ok((header(head), outcome))
}
