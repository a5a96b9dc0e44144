//! `etcdserverpb.KV`: puts, deletes, transactions and compaction. Range reads are in `range`.

use std::pin::Pin;
use std::sync::Arc;

use d_engine_proto::etcd;
use d_engine_proto::etcd::kv_server::Kv;
use d_engine_proto::etcd::range_request::{SortOrder, SortTarget};
use d_engine_proto::etcd::request_op::Request as Op;
use d_engine_proto::v1::{self, plan_result::Result as StepResult, plan_step::Step};
use futures_util::Stream;
use prost::Message;
use tonic::{Request, Response, Status};

use super::error::{etcd_status, to_status};
use super::range::GatewayRequest;
use super::{EtcdService, RequestContext, rules, to_etcd_header, translate};
use crate::engine::{Deadline, Engine, EngineError, MemoryPermit, ResponseMemory};
use crate::limits::{PLAN_ANSWER_BYTES_MAX, PLAN_KEYS_MAX, REQUEST_BYTES_MAX};
use crate::services::RpcResult;
use crate::services::server::MemoryCharge;
use crate::state_machine::kv::KvError;

#[tonic::async_trait]
impl Kv for EtcdService {
    type RangeStreamStream = Pin<Box<dyn Stream<Item = Result<etcd::RangeStreamResponse, Status>> + Send>>;

    async fn range(&self, _: Request<etcd::RangeRequest>) -> RpcResult<etcd::RangeResponse> {
        Err(Status::internal("the request was not routed to `range::route`, which serves this method"))
    }

    async fn range_stream(&self, request: Request<etcd::RangeRequest>) -> RpcResult<Self::RangeStreamStream> {
        let range = request.get_ref();
        rules::check_range(range).map_err(etcd_status)?;
        let is_in_key_order = range.sort_order() == SortOrder::None
            || (range.sort_target() == SortTarget::Key && range.sort_order() == SortOrder::Ascend);
        if !is_in_key_order {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        }
        let revision_bounds =
            [range.min_mod_revision, range.max_mod_revision, range.min_create_revision, range.max_create_revision];
        // A bound of 0 means no filter.
        if revision_bounds != [0; 4] {
            return Err(Status::unimplemented("RangeStream does not support revision filters"));
        }
        let (result, permit) = self.read_range(request).await?;
        Ok(with_permit(result.into_range_stream_messages(), permit))
    }

    async fn put(&self, request: Request<etcd::PutRequest>) -> RpcResult<etcd::PutResponse> {
        rules::check_put(request.get_ref()).map_err(etcd_status)?;
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        let (copies, put) = (response_copies(&request), request.into_inner());
        // A put runs as a transaction if it needs an option that the engine's native put lacks, or if its previous
        // value may not fit in the native put's response. That can happen only if the configured request size limit is
        // above the default, `REQUEST_BYTES_MAX`.
        let may_exceed_put_limit = put.prev_kv && self.settings.config.request_bytes_max > REQUEST_BYTES_MAX;
        if put.ignore_value || put.ignore_lease || may_exceed_put_limit {
            let (header, outcome) =
                run_single_step(&engine, Step::Put(translate::put_to_step(put)), deadline).await.map_err(to_status)?;
            let StepResult::Put(put) = outcome else { return Err(to_status(EngineError::unexpected_reply())) };
            let prev_kv = put.previous.map(translate::to_etcd_key_value);
            return Ok(write_response(&engine, etcd::PutResponse { header, prev_kv }, copies));
        }
        // The engine's native put is faster than a transaction (`Plan`).
        let etcd::PutRequest { key, value, lease, prev_kv, .. } = put;
        let (lease, return_previous) = (lease.cast_unsigned(), prev_kv);
        let put = v1::PutRequest { key, value, lease, return_previous, ..v1::PutRequest::default() };
        let put = engine.put_anywhere(put, deadline).await.map_err(to_status)?;
        let prev_kv = put.previous.map(translate::to_etcd_key_value);
        Ok(write_response(&engine, etcd::PutResponse { header: to_etcd_header(put.header), prev_kv }, copies))
    }

    async fn delete_range(&self, request: Request<etcd::DeleteRangeRequest>) -> RpcResult<etcd::DeleteRangeResponse> {
        rules::check_delete(request.get_ref()).map_err(etcd_status)?;
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        let step = Step::Delete(translate::delete_to_step(request.get_ref()));
        match run_single_step(&engine, step, deadline).await.map_err(delete_status)? {
            (header, StepResult::Delete(deletion)) => {
                Ok(write_response(&engine, translate::delete_response(header, deletion), response_copies(&request)))
            }
            _ => Err(to_status(EngineError::unexpected_reply())),
        }
    }

    async fn txn(&self, request: Request<etcd::TxnRequest>) -> RpcResult<etcd::TxnResponse> {
        rules::check_txn(request.get_ref(), self.settings.config.txn_operations_max).map_err(etcd_status)?;
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        let (copies, txn) = (response_copies(&request), request.into_inner());
        let operations = || txn.success.iter().chain(&txn.failure);
        let reads_only = operations().all(|operation| matches!(operation.request, Some(Op::RequestRange(_))));
        let linearizable = !operations()
            .all(|operation| matches!(&operation.request, Some(Op::RequestRange(range)) if range.serializable));
        let plan = translate::txn_to_plan(txn);
        if !reads_only {
            let (header, reply) = engine.plan(plan, deadline).await.map_err(to_status)?;
            return Ok(write_response(&engine, translate::txn_response(to_etcd_header(header), reply), copies));
        }
        // A read-only transaction needs no log entry.
        let plan = Arc::new(plan);
        let read = |allowance| engine.read_plan(Arc::clone(&plan), linearizable, deadline, allowance);
        let cost = |(_, reply): &(_, v1::PlanReply)| memory_cost(reply, copies);
        let ((header, reply), permit) =
            engine.response_pools().read_any_size(deadline, read, cost).await.map_err(to_status)?;
        Ok(with_permit(translate::txn_response(to_etcd_header(header), reply), permit))
    }

    async fn compact(&self, request: Request<etcd::CompactionRequest>) -> RpcResult<etcd::CompactionResponse> {
        let RequestContext { engine, deadline } = self.request_context(&request).await?;
        let compact_revision = u64::try_from(request.get_ref().revision).unwrap_or(0);
        let header = engine.forget(compact_revision.into(), deadline).await.map_err(to_status)?;
        Ok(Response::new(etcd::CompactionResponse { header: to_etcd_header(header) }))
    }
}

/// Rewords the size error of a delete, which runs as a transaction although the client sent none. The text cannot be
/// changed in the state machine: client sessions cache responses to deduplicate retries, so the text is part of the
/// replicated state, which must be the same on members of different versions.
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

/// The response to a write, which may hold previous values. The response is charged to the memory budget for responses,
/// but does not wait for that memory, because the response already exists.
fn write_response<T: Message>(engine: &Engine, message: T, copies: usize) -> Response<T> {
    let permit = memory_cost(&message, copies).map(|cost| engine.response_pools().charge(cost));
    with_permit(message, permit)
}

fn with_permit<T>(message: T, permit: Option<MemoryPermit>) -> Response<T> {
    let mut response = Response::new(message);
    MemoryCharge::attach_permit(permit, response.extensions_mut());
    response
}

/// The memory that `copies` copies of a response take; `None` if the response is too small to be charged.
fn memory_cost(message: &impl Message, copies: usize) -> Option<ResponseMemory> {
    ResponseMemory::if_large(message.encoded_len())
        .map(|cost| ResponseMemory { own_bytes: copies * cost.own_bytes, ..cost })
}

/// The memory that a response takes, in multiples of its encoded size. The gateway also holds the response decoded and
/// as JSON.
fn response_copies<T>(request: &Request<T>) -> usize {
    if request.extensions().get::<GatewayRequest>().is_some() { 4 } else { 1 }
}

async fn run_single_step(
    engine: &Engine,
    step: Step,
    deadline: Deadline,
) -> Result<(Option<etcd::ResponseHeader>, StepResult), EngineError> {
    let plan = v1::Plan { then: vec![v1::PlanStep { step: Some(step) }], ..v1::Plan::default() };
    let (header, mut reply) = engine.plan(plan, deadline).await?;
    let outcome = reply.results.pop().and_then(|result| result.result).ok_or_else(EngineError::unexpected_reply)?;
    Ok((to_etcd_header(header), outcome))
}
