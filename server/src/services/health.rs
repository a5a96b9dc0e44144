//! The standard gRPC health service. It reports the node's readiness for the whole server and for each service.

use std::time::Duration;

use d_engine_proto::v1::{
    access_server, clients_server, cluster_server, control_server, history_server, kv_server, lease_server,
    maintenance_server, peer_server, pipeline_server, session_server, watch_server,
};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::engine::Engine;

/// How often readiness is polled. Some problems, such as a failing disk, send no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Services that are `SERVING` while the node is ready. The empty name stands for the whole server.
const SERVING_WHEN_READY: [&str; 10] = [
    "",
    access_server::SERVICE_NAME,
    kv_server::SERVICE_NAME,
    history_server::SERVICE_NAME,
    pipeline_server::SERVICE_NAME,
    control_server::SERVICE_NAME,
    lease_server::SERVICE_NAME,
    session_server::SERVICE_NAME,
    maintenance_server::SERVICE_NAME,
    watch_server::SERVICE_NAME,
];

/// Services that are `SERVING` as long as the node runs: operators use them to diagnose a node that is not ready, and
/// members need them before the cluster has formed.
const ALWAYS_SERVING: [&str; 3] =
    [clients_server::SERVICE_NAME, cluster_server::SERVICE_NAME, peer_server::SERVICE_NAME];

pub(super) struct HealthPublisher {
    engine: Engine,
    reporter: HealthReporter,
    is_ready: bool,
}

impl HealthPublisher {
    /// Reports the current status of every service. This must precede the first connection: for a service without a
    /// status, the response is `NOT_FOUND`, which also ends a client's `Health/Watch` stream.
    pub(super) async fn new(engine: Engine, reporter: HealthReporter) -> Self {
        for service in ALWAYS_SERVING {
            reporter.set_service_status(service, ServingStatus::Serving).await;
        }
        let health = Self { is_ready: engine.problem().is_none(), engine, reporter };
        health.report().await;
        health
    }

    /// Keeps the reported health up to date while this future is polled.
    pub(super) async fn run(mut self) {
        let mut leader = self.engine.consensus().leader_changes();
        loop {
            leader.mark_unchanged();
            let is_ready = self.engine.problem().is_none();
            if self.is_ready != is_ready {
                self.is_ready = is_ready;
                self.report().await;
            }
            if let Ok(Err(_)) = tokio::time::timeout(POLL_INTERVAL, leader.changed()).await {
                // The node has stopped and closed the channel, so `changed` returns at once. Sleep to avoid spinning.
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn report(&self) {
        let status = if self.is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        for service in SERVING_WHEN_READY {
            self.reporter.set_service_status(service, status).await;
        }
    }
}
