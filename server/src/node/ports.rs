//! The ports of a node: binds all of its addresses, and serves the right services on each.

use std::net::SocketAddr;
use std::sync::Arc;

use d_engine_common::net::TcpListener;
use futures_util::future::{BoxFuture, FutureExt, TryFutureExt, try_join_all};
use tokio::sync::watch;

use super::{RequestEngine, ShutdownGuard, stop_signal};
use crate::config::RaftNodeConfig;
use crate::consensus::PeerServer;
use crate::metrics::Metrics;
use crate::monitoring::{self, MonitoredNode};
use crate::services::{self, BoundPort, ServeError};
use crate::tls::{Exposure, NodeTls, Tls};

/// Serves some ports. Resolves with `Ok` after the node is asked to stop, and with an error as soon as one port fails.
pub(super) type ServeFuture = BoxFuture<'static, Result<(), ServeError>>;

/// The listeners of a node. In `client` and `monitoring`, the main `listen_address` comes before any extra addresses.
#[derive(Default)]
pub(super) struct Ports {
    client: Vec<TcpListener>,
    /// Further client ports, which never use TLS.
    plain: Vec<TcpListener>,
    /// Ports only for other members. Without any, the client ports serve the members too.
    peer: Vec<TcpListener>,
    monitoring: Vec<TcpListener>,
    /// The address that `cluster.listen_address` was bound to.
    pub(super) address: Option<SocketAddr>,
    /// The address that `monitoring.listen_address` was bound to.
    pub(super) monitoring_address: Option<SocketAddr>,
    shutdown_guard: ShutdownGuard,
}

impl Ports {
    /// Binds the addresses in `config`. Without a `listen_address`, binds only the monitoring addresses.
    pub(super) async fn bind(
        config: &RaftNodeConfig,
        listen_address: Option<&str>,
        shutdown_guard: ShutdownGuard,
    ) -> Result<Self, ServeError> {
        let mut ports = Self { shutdown_guard, ..Self::default() };
        if let Some(address) = listen_address {
            ports.address = Some(bind(&mut ports.client, address).await?);
            bind_all(&mut ports.client, &config.cluster.extra_listen_addresses).await?;
            bind_all(&mut ports.plain, &config.cluster.plain_listen_addresses).await?;
            bind_all(&mut ports.peer, &config.peer.listen_addresses).await?;
        }
        if let Some(address) = &config.monitoring.listen_address {
            ports.monitoring_address = Some(bind(&mut ports.monitoring, address).await?);
        }
        bind_all(&mut ports.monitoring, &config.monitoring.extra_listen_addresses).await?;
        Ok(ports)
    }

    /// Serves metrics and health checks; `None` if there is no port for them.
    pub(super) fn serve_monitoring(
        &mut self,
        monitored: &MonitoredNode,
        metrics: &Arc<Metrics>,
        stop_flag: &watch::Receiver<bool>,
    ) -> Option<ServeFuture> {
        let serve = |listener| {
            monitoring::serve(listener, monitored.clone(), metrics.clone(), stop_signal(stop_flag.clone())).boxed()
        };
        serve_all(self.monitoring.drain(..).map(serve).collect(), self.shutdown_guard.clone())
    }

    /// Serves the gRPC ports; `None` if the node has none.
    pub(super) fn serve(
        self,
        request_engine: &RequestEngine,
        peer_service: PeerServer,
        config: &RaftNodeConfig,
        tls: &NodeTls,
        metrics: &Arc<Metrics>,
        stop_flag: &watch::Receiver<bool>,
    ) -> Option<ServeFuture> {
        self.address?;
        let mut for_clients = with_tls(self.client, tls.clients.as_ref(), config);
        for_clients.extend(with_tls(self.plain, None, config));
        let mut serving = Vec::new();
        let peers_have_own_ports = config.peer.is_separate();
        let shared_peers = match peers_have_own_ports {
            true => {
                let (ports, stop_requested) =
                    (with_tls(self.peer, tls.peers.as_ref(), config), stop_signal(stop_flag.clone()));
                serving
                    .push(services::serve_peers(ports, peer_service, config, metrics.clone(), stop_requested).boxed());
                None
            }
            false => Some(peer_service),
        };
        let (metrics, stop_requested) = (metrics.clone(), stop_signal(stop_flag.clone()));
        serving.push(match request_engine.clone() {
            RequestEngine::Kv(engine) => {
                services::serve_clients(for_clients, engine, shared_peers, config, metrics, stop_requested).boxed()
            }
            RequestEngine::Custom(engine) => {
                // `engine.admin` implements the admin API. It is always set in an engine that a node has created.
                services::serve_admin_api(for_clients, engine.admin?, shared_peers, config, metrics, stop_requested)
                    .boxed()
            }
        });
        serve_all(serving, self.shutdown_guard)
    }
}

async fn bind(listeners: &mut Vec<TcpListener>, address: &str) -> Result<SocketAddr, ServeError> {
    let listener = services::bind(address).await?;
    let bound = listener.local_addr().map_err(|source| ServeError::Bind { address: address.to_owned(), source })?;
    listeners.push(listener);
    Ok(bound)
}

async fn bind_all(listeners: &mut Vec<TcpListener>, addresses: &[String]) -> Result<(), ServeError> {
    for address in addresses {
        bind(listeners, address).await?;
    }
    Ok(())
}

/// Pairs each listener with the TLS configuration; `None` means plain text.
fn with_tls(listeners: Vec<TcpListener>, tls: Option<&Arc<Tls>>, config: &RaftNodeConfig) -> Vec<BoundPort> {
    let exposure = Exposure::of(config);
    listeners.into_iter().map(|listener| BoundPort { listener, tls: tls.cloned(), exposure }).collect()
}

/// Joins the futures into one, which holds `shutdown_guard` until it ends; `None` if there are no futures.
fn serve_all(serving: Vec<ServeFuture>, shutdown_guard: ShutdownGuard) -> Option<ServeFuture> {
    // The closure owns `shutdown_guard`, and is dropped after the futures, also if they fail or are cancelled. So the
    // guard outlives the listeners.
    (!serving.is_empty()).then(|| try_join_all(serving).map_ok(move |_| drop(shutdown_guard)).boxed())
}
