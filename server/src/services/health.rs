//! The standard gRPC health service: reports for the server, and for each of its services, whether the node is ready.

use std::time::Duration;

use d_engine_proto::v1::{
    access_server, clients_server, cluster_server, control_server, kv_server, lease_server, maintenance_server,
    peer_server, pipeline_server, session_server, watch_server,
};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::engine::Engine;

/// How often the node's state is checked: a problem such as a failing disk is not published.
const PERIOD: Duration = Duration::from_millis(500);

/// Services that serve while the node is ready; the empty name stands for the server as a whole.
const SERVICES: [&str; 9] = [
    "",
    access_server::SERVICE_NAME,
    kv_server::SERVICE_NAME,
    pipeline_server::SERVICE_NAME,
    control_server::SERVICE_NAME,
    lease_server::SERVICE_NAME,
    session_server::SERVICE_NAME,
    maintenance_server::SERVICE_NAME,
    watch_server::SERVICE_NAME,
];

/// Services that serve as long as the node is alive: operators ask them about a node that is not ready, and members
/// need them before there is a cluster.
const ALWAYS: [&str; 3] = [clients_server::SERVICE_NAME, cluster_server::SERVICE_NAME, peer_server::SERVICE_NAME];

/// What the health service reports.
pub(super) struct Health {
    engine: Engine,
    reporter: HealthReporter,
    is_ready: bool,
}

impl Health {
    /// Reports the current status of every service. This must precede the first connection: a service without a
    /// status is answered with `NOT_FOUND`, which also ends a watch.
    pub(super) async fn new(engine: Engine, reporter: HealthReporter) -> Self {
        for service in ALWAYS {
            reporter.set_service_status(service, ServingStatus::Serving).await;
        }
        let health = Self { is_ready: engine.problem().is_none(), engine, reporter };
        health.report().await;
        health
    }

    /// Keeps the reported health up to date while this future is polled.
    pub(super) async fn follow(mut self) {
        let mut leader = self.engine.consensus().leader_changes();
        loop {
            leader.mark_unchanged();
            let is_ready = self.engine.problem().is_none();
            if self.is_ready != is_ready {
                self.is_ready = is_ready;
                self.report().await;
            }
            if let Ok(Err(_)) = tokio::time::timeout(PERIOD, leader.changed()).await {
                // Nobody publishes any more: the node has stopped.
                tokio::time::sleep(PERIOD).await;
            }
        }
    }

    async fn report(&self) {
        let status = if self.is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        for service in SERVICES {
            self.reporter.set_service_status(service, status).await;
        }
    }
}
