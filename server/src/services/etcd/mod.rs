//! etcd's v3 API: the same store, for clients of etcd. Any member accepts any call.
//!
//! Only this module knows etcd's messages. It translates them into the engine's own terms, plans and selections.
//!
//! ```text
//! kv ── rules (what etcd refuses) ── translate ──► Engine::plan, select
//! watch ─────────────────────────────────────────► Engine::watch_in
//! lease, cluster, maintenance, auth ─────────────► Engine
//! lock, election ── queue ───────────────────────► Engine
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

use super::deadline::Deadlines;
use super::gate::Gate;
use super::observe::observe_etcd;
use crate::config::{EtcdConfig, RaftNodeConfig};
use crate::engine::{Deadline, Engine};
use crate::limits::{LIST_ENTRIES_MAX, REQUEST_BYTES_MAX};
use crate::metrics::Metrics;
pub(super) use error::{to_status, too_many_entries};
pub(super) use gateway::is_gateway;

/// The release of etcd whose API this is. Clients decide by it what they can use.
pub const VERSION: &str = crate::config::ETCD_VERSION;
/// What its stored data would be compatible with.
const STORAGE_VERSION: &str = "3.7.0";

/// What the configuration says about etcd's API.
#[derive(Clone)]
pub(super) struct Settings {
    limits: EtcdConfig,
    /// `None`: peers share the port of the clients.
    peer_port_has_tls: Option<bool>,
}

impl Settings {
    pub(super) fn of(config: &RaftNodeConfig) -> Self {
        let peer_port_has_tls = config.peer.is_separate().then_some(config.peer.cert_file.is_some());
        Self { limits: config.etcd.clone(), peer_port_has_tls }
    }

    /// Bytes of a message from a client. As in etcd, the margin lets a request that is slightly too large reach the
    /// check whose error clients know.
    pub(super) fn message_bytes_max(&self) -> usize {
        self.limits.request_bytes_max.max(REQUEST_BYTES_MAX) + (512 << 10)
    }

    /// List entries in a message from a client: enough for every transaction that the rules allow.
    pub(super) fn entries_max(&self) -> usize {
        LIST_ENTRIES_MAX.max(rules::txn_entries_max(self.limits.txn_operations_max))
    }
}

/// What serves etcd's clients.
struct Etcd {
    gate: Gate,
    deadlines: Deadlines,
    settings: Settings,
    started: Instant,
}

/// What serves one of them.
struct Call {
    engine: Engine,
    deadline: Deadline,
}

/// Adds etcd's API, as gRPC and as JSON.
pub(super) fn add(
    routes: Routes,
    gate: &Gate,
    deadlines: Deadlines,
    settings: Settings,
    metrics: &Arc<Metrics>,
) -> Routes {
    let etcd = Arc::new(Etcd { gate: gate.clone(), deadlines, settings, started: Instant::now() });
    // The gateway calls these services directly, past the middleware around the port, so they have their own.
    let services = add_services(Routes::default(), etcd.clone()).into_axum_router();
    let services = services.layer(from_fn_with_state(Arc::clone(metrics), observe_etcd));
    let gateway = gateway::router(Routes::from(services), gate.clone(), &etcd.settings);
    let scrape = scrape::route(gate.clone(), Arc::clone(metrics), &etcd.settings);
    Routes::from(add_services(routes, etcd).into_axum_router().merge(gateway).merge(scrape))
}

fn add_services(routes: Routes, etcd: Arc<Etcd>) -> Routes {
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

impl Etcd {
    /// Begins every call that deals with revisions: makes sure that the store has one.
    async fn begin<T>(&self, request: &Request<T>) -> Result<Call, Status> {
        let (engine, deadline) = (self.gate.engine_for(request), self.deadlines.of(request)?);
        engine.have_revision(deadline).await.map_err(to_status)?;
        Ok(Call { engine, deadline })
    }

    /// Ready with the error that ends a stream once `lost` is ready, if the client asked for a leader (`hasleader`). As in
    /// etcd, other clients keep a stream on which nothing new arrives.
    fn leaderless<T>(
        &self,
        request: &Request<T>,
        lost: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, Status> {
        if request.metadata().get("hasleader").is_none_or(|value| value != "true") {
            return future::pending().boxed();
        }
        let engine = self.gate.trusted().clone();
        async move {
            lost.await;
            error::status(if has_ended(&engine) { error::STOPPED } else { error::NO_LEADER })
        }
        .boxed()
    }
}

/// Whether this node has failed or stopped. It must not answer "no leader" then: clients would give up instead of
/// trying another member.
fn has_ended(engine: &Engine) -> bool {
    engine.consensus().failure().borrow().is_some()
}

fn header(header: Option<v1::ResponseHeader>) -> Option<etcd::ResponseHeader> {
    header.map(|v1::ResponseHeader { cluster_id, revision, node_id, term, .. }| etcd::ResponseHeader {
        cluster_id,
        member_id: node_id.into(),
        revision: revision.cast_signed(),
        raft_term: term,
    })
}
