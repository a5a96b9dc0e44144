//! Serves etcd's v3 API from the same key-value store as d-engine's own API. Any member accepts any request: a follower
//! forwards writes to the leader.
//!
//! Only this module knows etcd's messages. It translates them into the engine's types.
//!
//! ```text
//! kv ── rules (etcd's validation) ── translate ──► Engine::plan, select
//! watch ─────────────────────────────────────────► Engine::watch_in
//! lease, cluster, maintenance, auth ─────────────► Engine
//! lock, election ── queue (of waiting clients) ──► Engine
//!
//! gateway: all of these as JSON over HTTP/1.1
//! scrape, probes: the metrics and the health checks
//! ```

mod auth;
mod cluster;
mod election;
mod error;
mod gateway;
mod kv;
mod lease;
mod lock;
mod maintenance;
pub(crate) mod probes;
mod queue;
mod range;
mod rules;
mod scrape;
mod translate;
mod watch;

use std::sync::Arc;
use std::time::Instant;

use axum::middleware::from_fn_with_state;
use d_engine_proto::etcd::auth_server::AuthServer;
use d_engine_proto::etcd::cluster_server::ClusterServer;
use d_engine_proto::etcd::kv_server::KvServer;
use d_engine_proto::etcd::lease_server::LeaseServer;
use d_engine_proto::etcd::maintenance_server::MaintenanceServer;
use d_engine_proto::v3electionpb::election_server::ElectionServer;
use d_engine_proto::v3lockpb::lock_server::LockServer;
use d_engine_proto::{etcd, v1};
use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture};
use tonic::service::Routes;
use tonic::{Request, Status};

use super::authenticator::Authenticator;
use super::deadline::DeadlinePolicy;
use super::observe::observe_etcd;
use crate::config::{EtcdConfig, RaftNodeConfig};
use crate::engine::{Deadline, Engine};
use crate::limits::{LIST_ENTRIES_MAX, REQUEST_BYTES_MAX};
use crate::metrics::Metrics;
pub(super) use error::{to_status, too_many_entries_error};
pub(super) use gateway::{error_response, is_gateway_path};

/// The etcd version whose API is served. Clients use it to detect features.
pub const VERSION: &str = crate::config::ETCD_VERSION;
/// The version that is reported to clients as etcd's storage schema version and cluster version.
const STORAGE_VERSION: &str = "3.7.0";

#[derive(Clone)]
pub(super) struct Settings {
    config: EtcdConfig,
    /// Whether the separate port for peers uses TLS; `None` if peers share the client port.
    peer_port_has_tls: Option<bool>,
}

impl Settings {
    pub(super) fn from_config(config: &RaftNodeConfig) -> Self {
        let peer_port_has_tls = config.peer.is_separate().then_some(config.peer.cert_file.is_some());
        Self { config: config.etcd.clone(), peer_port_has_tls }
    }

    /// The largest gRPC message from a client. As in etcd, it is 512 KiB above the request size limit, so that a
    /// slightly oversized request gets etcd's "request is too large" error, which clients recognize, and not gRPC's.
    pub(super) fn message_bytes_max(&self) -> usize {
        self.config.request_bytes_max.max(REQUEST_BYTES_MAX) + (512 << 10)
    }

    /// The most entries in all repeated fields of a message from a client: enough for every valid transaction.
    pub(super) fn entries_max(&self) -> usize {
        LIST_ENTRIES_MAX.max(rules::txn_entries_max(self.config.txn_operations_max))
    }
}

struct EtcdService {
    authenticator: Authenticator,
    deadlines: DeadlinePolicy,
    settings: Settings,
    started: Instant,
}

struct RequestContext {
    engine: Engine,
    deadline: Deadline,
}

pub(super) fn add_routes(
    routes: Routes,
    authenticator: &Authenticator,
    deadlines: DeadlinePolicy,
    settings: Settings,
    metrics: &Arc<Metrics>,
) -> Routes {
    let etcd =
        Arc::new(EtcdService { authenticator: authenticator.clone(), deadlines, settings, started: Instant::now() });
    // The gateway calls these services directly and bypasses the port's middleware, so this copy of the services gets
    // its own metrics middleware.
    let services = add_services(Routes::default(), etcd.clone()).into_axum_router();
    let services = services.layer(from_fn_with_state(Arc::clone(metrics), observe_etcd));
    let gateway = gateway::router(Routes::from(services), authenticator.clone(), &etcd.settings);
    let scrape = scrape::route(authenticator.clone(), Arc::clone(metrics), &etcd.settings);
    Routes::from(add_services(routes, etcd).into_axum_router().merge(gateway).merge(scrape))
}

fn add_services(routes: Routes, etcd: Arc<EtcdService>) -> Routes {
    // `Range` and `Watch` have their own routes, because their responses may be too large to be encoded at once.
    let (range, bytes_max) = (range::route(etcd.clone()), etcd.settings.message_bytes_max());
    let watch = watch::route(etcd.clone());
    let routes = routes
        .add_service(KvServer::from_arc(etcd.clone()).max_decoding_message_size(bytes_max))
        .add_service(LeaseServer::from_arc(etcd.clone()).max_decoding_message_size(bytes_max))
        .add_service(ClusterServer::from_arc(etcd.clone()).max_decoding_message_size(bytes_max))
        .add_service(MaintenanceServer::from_arc(etcd.clone()).max_decoding_message_size(bytes_max))
        .add_service(AuthServer::from_arc(etcd.clone()).max_decoding_message_size(bytes_max))
        .add_service(LockServer::from_arc(etcd.clone()).max_decoding_message_size(bytes_max))
        .add_service(ElectionServer::from_arc(etcd).max_decoding_message_size(bytes_max));
    Routes::from(
        routes.into_axum_router().route("/etcdserverpb.KV/Range", range).route("/etcdserverpb.Watch/Watch", watch),
    )
}

impl EtcdService {
    /// Returns the engine with the caller's permissions, and the request's deadline. First makes sure that the store's
    /// revision is at least 1, because etcd never reports revision 0.
    async fn request_context<T>(&self, request: &Request<T>) -> Result<RequestContext, Status> {
        let (engine, deadline) = (self.authenticator.engine_for_caller(request), self.deadlines.for_request(request)?);
        engine.ensure_first_revision(deadline).await.map_err(to_status)?;
        Ok(RequestContext { engine, deadline })
    }

    /// If the client requires a leader (etcd's `hasleader` metadata), the returned future waits for `lost`, which
    /// signals that this node has lost the leader, and resolves with the error that ends the client's stream. For any
    /// other client it never resolves: as in etcd, that client's stream stays open without messages.
    fn error_if_required_leader_lost<T>(
        &self,
        request: &Request<T>,
        lost: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, Status> {
        if request.metadata().get("hasleader").is_none_or(|value| value != "true") {
            return future::pending().boxed();
        }
        let engine = self.authenticator.engine_without_permission_checks().clone();
        async move {
            lost.await;
            error::etcd_status(if has_node_stopped(&engine) { error::STOPPED } else { error::NO_LEADER })
        }
        .boxed()
    }
}

/// Whether this node has failed or stopped. It must not respond with "no leader" then: clients would give up instead of
/// trying another member.
fn has_node_stopped(engine: &Engine) -> bool {
    engine.consensus().failure().borrow().is_some()
}

fn to_etcd_header(header: Option<v1::ResponseHeader>) -> Option<etcd::ResponseHeader> {
    header.map(|v1::ResponseHeader { cluster_id, revision, node_id, term, .. }| etcd::ResponseHeader {
        cluster_id,
        member_id: node_id.into(),
        revision: revision.cast_signed(),
        raft_term: term,
    })
}
