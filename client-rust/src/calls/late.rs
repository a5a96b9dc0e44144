//! Late responses to attempts that have timed out. A late response still ends the call, because the next attempt may be
//! just as slow, and has less time.

use std::sync::Arc;

use d_engine_common::clock::Moment;
use d_engine_common::reached;
use d_engine_proto::ErrorCode;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::shared::Shared;
use crate::connection::{OperationHandle, Reply};
use crate::protocol::{Failure, Unary, frame};
use crate::topology::Route;

/// The response to an attempt that has timed out, if one arrives. Dropping it cancels the request.
pub(super) type LateReply<T> = BoxFuture<'static, Option<Result<T, Failure>>>;

/// The result of an attempt: its response and, where that is needed, the time at which it was sent.
pub(super) type AttemptResult<T> = Result<(T, Option<Moment>), (Arc<Route>, Failure)>;

pub(super) fn late_reply<R: Unary>(mut submitted: OperationHandle) -> Option<LateReply<R::Reply>> {
    if submitted.is_over() {
        return None;
    }
    Some(Box::pin(async move {
        while !submitted.is_over() {
            if let Reply::Answer(bytes, _) = submitted.reply().await {
                let mut answer = R::Reply::default();
                return Some(frame::reply::<R>(&mut answer, &bytes).map(|()| answer));
            }
        }
        None
    }))
}

/// Whether only the state machine returns this error. It returns the same error for every retry of a call, so no
/// attempt was applied.
pub(super) fn is_state_machine_error(failure: &Failure) -> bool {
    use ErrorCode::{CounterOverflow, LeaseExists, LeaseNotFound, NotANumber, OutOfBounds};
    matches!(failure.code(), Some(LeaseNotFound | LeaseExists | NotANumber | CounterOverflow | OutOfBounds))
}

impl Shared {
    /// Waits for a late response that ends the call. Any other late response is ignored, and the later attempts decide
    /// the result.
    pub(super) fn await_late<R: Unary>(
        &self,
        reply: LateReply<R::Reply>,
        route: Arc<Route>,
        begun: Instant,
        sent: Option<Moment>,
    ) -> BoxFuture<'_, Option<AttemptResult<R::Reply>>> {
        async move {
            match reply.await? {
                Ok(answer) => {
                    self.record_answer(&route.address, R::header(&answer), begun.elapsed()).ok()?;
                    reached!("client/late-response");
                    Some(Ok((answer, sent)))
                }
                Err(failure) => is_state_machine_error(&failure).then_some(Err((route, failure))),
            }
        }
        .boxed()
    }
}
