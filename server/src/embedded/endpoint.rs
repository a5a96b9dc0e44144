//! The server side of the in-process transport, which carries gRPC requests to an embedded node as function calls. The
//! `d-engine` crate connects it to the client side, so that the server crate and the client crate do not depend on each
//! other.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::ErrorCode;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::runtime::NodeRuntime;
use super::{EmbeddedClient, LocalClientError};
use crate::services::{InProcessRequest, InProcessResponse, InProcessServices};

/// Serves gRPC requests as function calls, with the permissions of the embedding application.
#[derive(Debug)]
pub struct InProcessEndpoint {
    client: Arc<EmbeddedClient>,
    services: InProcessServices,
    stopped: CancellationToken,
    runtime: Arc<NodeRuntime>,
}

impl InProcessEndpoint {
    pub(super) fn new(
        client: Arc<EmbeddedClient>,
        call_timeout: Duration,
        stopped: CancellationToken,
        runtime: Arc<NodeRuntime>,
    ) -> Self {
        Self { client, services: InProcessServices::new(call_timeout), stopped, runtime }
    }

    /// Serves one request of the package `d_engine.v1`.
    pub fn serve(&self, request: InProcessRequest) -> InProcessResponse {
        match self.client.engine() {
            Ok(engine) => {
                let (mut response, runtime) = (self.services.serve(engine, request), self.runtime().clone());
                // The request is polled in the context of the node's runtime: it may open a connection to a peer, and
                // that connection must outlive the caller's runtime.
                Box::pin(poll_fn(move |context| {
                    let _entered = runtime.enter();
                    response.as_mut().poll(context)
                }))
            }
            Err(LocalClientError::Unsupported { .. }) => {
                let message = "this engine runs a custom state machine: use propose and query of engine.client()";
                InProcessServices::reject(ErrorCode::Unsupported, message.to_owned())
            }
            Err(error) => InProcessServices::reject(ErrorCode::Unavailable, error.to_string()),
        }
    }

    /// Returns whether `address` is this node's client address or peer address in the member list.
    #[must_use]
    pub fn has_address(&self, address: &str) -> bool {
        // `client.engine()` would fail if the node runs a custom state machine.
        let Ok(engine) = self.client.running_engine() else { return false };
        let consensus = engine.consensus();
        let membership = consensus.membership();
        let own = membership.get(consensus.node_id());
        own.is_some_and(|own| own.client_address == address || own.peer_address == address)
    }

    /// Returns a token that is cancelled once the node has stopped or failed.
    #[must_use]
    pub fn stopped(&self) -> CancellationToken {
        self.stopped.child_token()
    }

    /// Returns why the node has stopped, once it has.
    #[must_use]
    pub fn stop_reason(&self) -> String {
        self.client.running_engine().err().unwrap_or(LocalClientError::Stopped).to_string()
    }

    /// Returns the runtime of the node.
    #[must_use]
    pub fn runtime(&self) -> &Handle {
        self.runtime.handle()
    }
}
