//! Defines all alarms: conditions that need an operator although the node is ready. The status (and with it the
//! CLI and the console), the log and the metric `d_engine_alarm` all derive from these definitions. The reasons why a
//! node is not ready are not alarms: the module `availability` reports those.
//!
//! An alarm is computed on demand, so it clears when its cause is gone.

use std::sync::Weak;
use std::time::Duration;

use d_engine_proto::{limits, v1};

use crate::engine::{CustomAdmin, Engine, EngineError, Inner};
use crate::limits::WATCHES_MAX;
use crate::metrics::Metrics;
use crate::state_machine::kv::{KvError, Store};
use crate::tls::OwnCertificates;

/// The name of the alarm that etcd's clients know as `NOSPACE`, and can disarm.
pub(crate) const QUOTA_ALARM: &str = "storage_quota";

pub(super) const PERIOD: Duration = Duration::from_secs(1);
/// How long `connection_limit` stays raised after a connection was rejected. It has to outlast its cause, because the
/// operator can connect and see the alarm only once the node is below the connection limit again.
const REJECTION_MEMORY: Duration = Duration::from_secs(60);

/// An alarm or a warning, and how to evaluate it on a node of type `T`.
pub(super) struct Condition<T> {
    name: &'static str,
    is_warning: bool,
    /// The cause and the remedy, while the condition holds. Must not block.
    message: fn(&T) -> Option<String>,
}

const fn alarm<T>(name: &'static str, message: fn(&T) -> Option<String>) -> Condition<T> {
    Condition { name, is_warning: false, message }
}

const CONDITIONS: &[Condition<Engine>] = &[
    alarm(QUOTA_ALARM, storage_quota),
    alarm("disk_space", |engine| engine.inner.headroom.disk_alarm()),
    alarm("memory", |engine| engine.inner.headroom.memory_alarm()),
    alarm("session_limit", session_limit),
    alarm("watch_limit", watch_limit),
    alarm("connection_limit", |engine| connection_limit(&engine.inner.metrics)),
    alarm("divergence", |engine| {
        Some(engine.inner.consistency_checker.divergence_alarm()).filter(|text| !text.is_empty())
    }),
    alarm("corruption", corruption),
    alarm("certificate_expired", |engine| engine.inner.certificates.get()?.describe_expired()),
    // A certificate that lacks this node's host name is only a warning: all clients may be configured to expect another
    // name.
    Condition {
        name: "certificate_name",
        is_warning: true,
        message: |engine| engine.inner.certificates.get()?.describe_missing_hosts(),
    },
];

/// The conditions of a node with a custom state machine: those that do not depend on the key-value store.
pub(super) const CUSTOM_CONDITIONS: &[Condition<CustomAdmin>] = &[
    alarm("connection_limit", |admin| connection_limit(&admin.metrics)),
    alarm("divergence", |admin| {
        Some(admin.consistency_checker.as_ref()?.divergence_alarm()).filter(|text| !text.is_empty())
    }),
    alarm("certificate_expired", |admin| admin.certificates.describe_expired()),
    Condition {
        name: "certificate_name",
        is_warning: true,
        message: |admin| admin.certificates.describe_missing_hosts(),
    },
    alarm("snapshot_failed", snapshot_failed),
];

fn storage_quota(engine: &Engine) -> Option<String> {
    let error = || EngineError::StoreFull { bytes: engine.inner.kv.bytes(), max: engine.store_bytes_max() };
    engine.is_over_quota().then(|| error().to_string())
}

/// For corruption that the node can run with, this alarm is the only reaction. Stopping could cost the quorum, or the
/// last intact copy of the store. The message names no record: every user may read the status, but not every key.
fn corruption(engine: &Engine) -> Option<String> {
    let Inner { kv, consensus, .. } = &*engine.inner;
    (kv.corruption().is_set() || consensus.is_state_corrupt()).then(|| {
        format!(
            "node {} has corrupt data on disk, and may not start again; its log names the file: if the other voters are \
             a quorum, remove the member, move its data directory away and add it again; otherwise keep it running, \
             and save its keys at once with `d-engine kv export`, because further writes can stop it",
            consensus.node_id()
        )
    })
}

/// The key-value store needs no such alarm: `disk_space` and `corruption` name the causes of its failed snapshots.
fn snapshot_failed(admin: &CustomAdmin) -> Option<String> {
    let (node_id, cause) = (admin.consensus.node_id(), admin.consensus.snapshot_failure()?);
    Some(format!("node {node_id} cannot save a snapshot, so its log grows until a snapshot succeeds: {cause}"))
}

fn session_limit(engine: &Engine) -> Option<String> {
    let sessions = engine.inner.kv.with_store(Store::session_count);
    (sessions >= limits::SESSIONS_MAX).then(|| KvError::TooManySessions.to_string())
}

fn watch_limit(engine: &Engine) -> Option<String> {
    (engine.inner.metrics.active_watch_count() >= WATCHES_MAX).then(|| {
        format!("the limit of {WATCHES_MAX} watches is reached (watches_max): close unused watches, or watch prefixes")
    })
}

fn connection_limit(metrics: &Metrics) -> Option<String> {
    metrics.rejected_connection_within(REJECTION_MEMORY).then(|| {
        format!(
            "connections were rejected in the last {} seconds: close unused clients, or raise network.connections_max \
             and the open file limit",
            REJECTION_MEMORY.as_secs()
        )
    })
}

impl Engine {
    /// Includes these certificates in the alarms. Only the first call has an effect.
    pub(crate) fn monitor_certificates(&self, certificates: OwnCertificates) {
        let _ = self.inner.certificates.set(certificates);
    }

    pub(super) fn alarms(&self) -> Vec<v1::Alarm> {
        active_alarms(CONDITIONS, self)
    }

    pub(in crate::engine) fn publish_alarms(&self) {
        update_metric_and_log(CONDITIONS, self, &self.inner.metrics);
    }
}

pub(super) fn active_alarms<T>(conditions: &[Condition<T>], node: &T) -> Vec<v1::Alarm> {
    let raised = |&Condition { name, is_warning, message }: &Condition<T>| {
        Some(v1::Alarm { message: message(node)?, name: name.to_owned(), is_warning })
    };
    conditions.iter().filter_map(raised).collect()
}

/// Updates the metric, and logs each alarm that was raised or cleared since the last call.
pub(super) fn update_metric_and_log<T>(conditions: &[Condition<T>], node: &T, metrics: &Metrics) {
    for condition in conditions {
        let (alarm, message) = (condition.name, (condition.message)(node));
        match (metrics.set_alarm(alarm, message.is_some()), message) {
            (false, Some(message)) => tracing::warn!(alarm, "alarm raised: {message}"),
            (true, None) => tracing::info!(alarm, "alarm cleared"),
            (true, Some(_)) | (false, None) => {}
        }
    }
}

/// Updates the alarm metric and logs changed alarms once per [`PERIOD`]. Never returns.
pub(in crate::engine) async fn publish_periodically(weak_inner: Weak<Inner>) {
    loop {
        tokio::time::sleep(PERIOD).await;
        if let Some(inner) = weak_inner.upgrade() {
            Engine::from_inner(inner).publish_alarms();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_monitoring_page_lists_exactly_the_alarms() {
        let page = std::fs::read_to_string("../docs/operating/monitoring.md").unwrap();
        let section = page.split("\n## ").find(|section| section.starts_with("Alarms")).unwrap();
        let listed: Vec<_> = section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
        let names: Vec<_> = CONDITIONS.iter().map(|condition| condition.name).collect();
        let custom = CUSTOM_CONDITIONS.iter().map(|condition| condition.name).filter(|name| !names.contains(name));
        assert_eq!(listed, names.iter().copied().chain(custom).collect::<Vec<_>>());
    }
}
