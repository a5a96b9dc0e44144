//! Joins the client to an embedded engine. Only this crate knows both.

use std::sync::Arc;

use d_engine_client::{Client, ClientBuilder, Error, InProcessNode};
use d_engine_server::embedded::EmbeddedEngine;

/// Adds [`connect`](Self::connect) to [`EmbeddedEngine`]. Requires the features `server` and `client`.
pub trait Connect {
    /// Returns the same [`Client`] as for a remote cluster, connected to this engine's node without a socket.
    ///
    /// The client works on any member. A follower forwards writes to the leader over its peer connections, and the
    /// client's session applies each write exactly once, also through leader changes. Linearizable and eventual reads,
    /// and watches, are served by this node. The cluster need not have a leader yet: requests wait for one until their
    /// timeout.
    ///
    /// Like [`EmbeddedEngine::client`], it has every permission, whether or not authentication is enabled, and needs no
    /// credentials or TLS options. It reaches no other node: [`Client::status`] and [`Client::snapshot`] accept only
    /// this node's address, and [`Client::check`] works only on the leader.
    ///
    /// Each call creates a client with its own session, so connect once and clone the client. The client does not keep
    /// the engine running. Once the engine has stopped or failed, the client is closed. Locks that it still holds then
    /// last until their leases expire, so call [`Client::close`] before you stop the engine.
    ///
    /// ```
    /// use d_engine::prelude::*;
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// # let engine = EmbeddedEngine::start_in(directory.path()).await?;
    /// # engine.wait_ready(Duration::from_secs(60)).await?;
    /// let client = engine.connect().await?;
    /// let guard = client.lock("locks/report").acquire().await?;
    /// client.put("report", "done").await?;
    /// guard.release().await?;
    ///
    /// client.close().await;
    /// engine.stop().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Closed` if the engine has stopped or failed; `Unsupported` if it runs a custom state machine.
    fn connect(&self) -> impl Future<Output = Result<Client, Error>> + Send {
        self.connect_with(Client::builder())
    }

    /// Like [`connect`](Self::connect), with the options of `builder`, such as the timeout or the default consistency.
    /// The client's background tasks run on the engine's runtime.
    ///
    /// # Errors
    /// The same as for [`connect`](Self::connect), and also `InvalidArgument` if the builder has endpoints, TLS options,
    /// credentials or a runtime, or reads the environment.
    fn connect_with(&self, builder: ClientBuilder) -> impl Future<Output = Result<Client, Error>> + Send;
}

impl Connect for EmbeddedEngine {
    fn connect_with(&self, builder: ClientBuilder) -> impl Future<Output = Result<Client, Error>> + Send {
        let endpoint = self.in_process_endpoint();
        let (serving, addressed) = (endpoint.clone(), endpoint.clone());
        builder.connect_in_process(InProcessNode {
            serve: Arc::new(move |request| serving.serve(request)),
            has_address: Arc::new(move |address: &str| addressed.has_address(address)),
            stopped: endpoint.stopped(),
            runtime: endpoint.runtime().clone(),
            stop_reason: Arc::new(move || endpoint.stop_reason()),
        })
    }
}
