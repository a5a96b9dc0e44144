//! The methods of `d_engine.v1` for the application that embeds the node: the same services as on the port, called
//! without a connection.
//!
//! These requests have every permission because they use their own [`Authenticator`], which no listener holds. Nothing
//! in a request selects that authenticator, so a remote client cannot gain its permissions.

use std::time::Duration;

use axum::Router;
use axum::middleware::from_fn_with_state;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::Outcome;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use tokio::sync::watch;
use tonic::body::Body;
use tower::ServiceExt;

use super::PATH_PREFIX;
use super::authenticator::Authenticator;
use super::deadline::DeadlinePolicy;
use super::dispatcher::Dispatcher;
use super::error::detailed_status;
use super::methods::METHODS;
use super::observe::observe;
use crate::engine::Engine;

pub(crate) type InProcessRequest = http::Request<Body>;
pub(crate) type InProcessResponse = BoxFuture<'static, http::Response<Body>>;

/// Serves the requests of in-process clients. It keeps no engine, so a client does not keep a stopped store in memory.
#[derive(Debug)]
pub(crate) struct InProcessServices {
    deadlines: DeadlinePolicy,
    /// The signal that tells streams that the server is shutting down. It is never set: in-process clients have no
    /// other node to fail over to, and those clients are closed anyway when this node stops.
    draining: watch::Sender<bool>,
}

impl InProcessServices {
    pub(crate) fn new(call_timeout: Duration) -> Self {
        Self { deadlines: DeadlinePolicy::new(call_timeout), draining: watch::Sender::new(false) }
    }

    pub(crate) fn serve(&self, engine: Engine, request: InProcessRequest) -> InProcessResponse {
        let name = request.uri().path().strip_prefix(PATH_PREFIX);
        // An unknown method becomes the empty string, which the dispatcher rejects as unimplemented.
        let method = METHODS.iter().copied().find(|method| Some(*method) == name).unwrap_or_default();
        let (metrics, draining) = (engine.metrics().clone(), self.draining.subscribe());
        let authenticator = Authenticator::in_process(engine);
        let dispatcher = Dispatcher { authenticator, deadlines: self.deadlines, metrics: metrics.clone(), draining };
        let handler = move |request: axum::extract::Request| async move { dispatcher.dispatch(method, request).await };
        let router: Router = Router::new().fallback(handler).layer(from_fn_with_state(metrics, observe));
        Box::pin(async move {
            let Ok(response) = router.oneshot(request).await;
            response.map(Body::new)
        })
    }

    pub(crate) fn reject(code: ErrorCode, message: String) -> InProcessResponse {
        ready(detailed_status(code, Outcome::NotApplied, message).into_http()).boxed()
    }
}
