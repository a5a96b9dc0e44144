//! Serves the pipeline stream (`d_engine.v1.Pipeline`) without a network connection, for the benchmark in `bench` that
//! counts CPU instructions. Not part of the API.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http::Request;
use tokio::sync::watch;

use super::authenticator::Authenticator;
use super::deadline::DeadlinePolicy;
use super::dispatcher::Dispatcher;
use super::pipeline::serve;
use crate::engine::Engine;
use crate::limits::CALL_TIMEOUT_MAX;

/// Serves one pipeline. The two streams are the HTTP/2 bodies of the request and the response.
pub fn pipeline(
    engine: Engine,
    requests: impl Stream<Item = Bytes> + Send + 'static,
) -> impl Stream<Item = Bytes> + Send {
    let (draining_sender, draining) = watch::channel(false);
    let no_access_file = None;
    let (authenticator, deadlines) =
        (Authenticator::new(engine, no_access_file), DeadlinePolicy::new(CALL_TIMEOUT_MAX));
    let dispatcher = Dispatcher { authenticator, deadlines, metrics: Arc::default(), draining };
    let response = serve(&dispatcher, Request::new(Body::from_stream(requests.map(Ok::<_, Infallible>))));
    Body::new(response.into_body()).into_data_stream().filter_map(move |bytes| {
        // Keeps the sender alive, because dropping it would end the pipeline.
        let _ = &draining_sender;
        ready(bytes.ok())
    })
}
