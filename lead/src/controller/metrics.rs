//! The controller's metrics for Prometheus, with the names and labels that zen-lead's dashboards and rules read.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::error::Error;
use crate::decision::Reason;

type Labels = Vec<(&'static str, String)>;
type Counters = Family<Labels, Counter>;
type Gauges = Family<Labels, Gauge>;
type Histograms = Family<Labels, Histogram, fn() -> Histogram>;

/// The gauges of a Service, as of its last reconciliation.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceStats {
    pub(crate) namespace: String,
    pub(crate) service: String,
    pub(crate) pods_ready: usize,
    pub(crate) slices: usize,
    /// Whether there is an active replica, and it is ready.
    pub(crate) has_leader: bool,
    /// Since when the active replica has been active, and when its pod was created.
    pub(crate) leads_since: Option<Timestamp>,
    pub(crate) leader_created: Option<Timestamp>,
}

#[derive(Clone, Debug)]
pub(crate) struct Metrics(Arc<Families>);

#[derive(Debug)]
struct Families {
    all: Registered,
    /// The labels of all counters and histograms, which are removed with their Service.
    seen: Mutex<BTreeSet<Labels>>,
    reconciliations: Counters,
    reconciliation_errors: Counters,
    retry_attempts: Counters,
    retry_success: Counters,
    endpoint_write_errors: Counters,
    selection_attempts: Counters,
    sticky_hits: Counters,
    sticky_misses: Counters,
    failovers: Counters,
    port_failures: Counters,
    reconciliation_duration: Histograms,
    api_call_duration: Histograms,
    failover_latency: Histograms,
    pods_available: Gauges,
    leader_duration: Gauges,
    leader_age: Gauges,
    leader_stable: Gauges,
    without_endpoints: Gauges,
    leader_services: Gauges,
    slices: Gauges,
    cache_size: Gauges,
}

#[derive(Debug)]
struct Registered {
    registry: Registry,
    counters: Vec<Counters>,
    histograms: Vec<Histograms>,
    gauges: Vec<Gauges>,
}

impl Registered {
    fn counter(&mut self, name: &str, help: &str) -> Counters {
        let family = Counters::default();
        self.registry.register(name, help, family.clone());
        self.counters.push(family.clone());
        family
    }

    fn histogram(&mut self, name: &str, help: &str) -> Histograms {
        let family = Histograms::new_with_constructor(seconds);
        self.registry.register(name, help, family.clone());
        self.histograms.push(family.clone());
        family
    }

    fn gauge(&mut self, name: &str, help: &str) -> Gauges {
        let family = Gauges::default();
        self.registry.register(name, help, family.clone());
        self.gauges.push(family.clone());
        family
    }
}

/// Buckets as zen-lead has them, so that old and new data fit together.
fn seconds() -> Histogram {
    Histogram::new([0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0])
}

fn result(is_ok: bool) -> &'static str {
    if is_ok { "success" } else { "error" }
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let registry = Registry::with_prefix("zen_lead");
        let mut all = Registered { registry, counters: Vec::new(), histograms: Vec::new(), gauges: Vec::new() };
        Self(Arc::new(Families {
            seen: Mutex::default(),
            reconciliations: all.counter("reconciliations", "Reconciliations of a Service"),
            reconciliation_errors: all.counter("reconciliation_errors", "Reconciliations that failed"),
            retry_attempts: all.counter("retry_attempts", "Retries of failed reconciliations"),
            retry_success: all.counter("retry_success_after_retry", "Reconciliations that succeeded after a retry"),
            endpoint_write_errors: all.counter("endpoint_write_errors", "Failed writes of EndpointSlices"),
            selection_attempts: all.counter("leader_selection_attempts", "Attempts to select the active replica"),
            sticky_hits: all.counter("sticky_leader_hits", "Reconciliations that kept the active replica"),
            sticky_misses: all.counter("sticky_leader_misses", "Reconciliations that did not keep an active replica"),
            failovers: all.counter("failover_count", "Failovers away from an active replica, by reason"),
            port_failures: all.counter("port_resolution_failures", "Named ports that the active pod does not have"),
            reconciliation_duration: all.histogram("reconciliation_duration_seconds", "Duration of a reconciliation"),
            api_call_duration: all.histogram("api_call_duration_seconds", "Latency of requests to the Kubernetes API"),
            failover_latency: all.histogram(
                "failover_latency_seconds",
                "Failover time, from the loss of the active replica until its successor is published",
            ),
            pods_available: all.gauge("pods_available", "Pods that are ready"),
            leader_duration: all.gauge("leader_duration_seconds", "Time since the active replica was selected"),
            leader_age: all.gauge("leader_pod_age_seconds", "Age of the active pod"),
            leader_stable: all.gauge("leader_stable", "1 if there is an active replica and it is ready, otherwise 0"),
            without_endpoints: all
                .gauge("leader_service_without_endpoints", "1 if no ready replica receives traffic, otherwise 0"),
            leader_services: all.gauge("leader_services_total", "Services that have a companion Service"),
            slices: all.gauge("endpointslices_total", "EndpointSlices of the companion Services"),
            cache_size: all.gauge("cache_size", "Services that the controller tracks"),
            all,
        }))
    }

    fn labels<const N: usize>(&self, service: &Service, others: [(&'static str, &str); N]) -> Labels {
        let mut labels = vec![("namespace", service.namespace().unwrap_or_default()), ("service", service.name_any())];
        labels.extend(others.map(|(name, value)| (name, value.to_owned())));
        self.0.seen.lock().unwrap_or_else(PoisonError::into_inner).insert(labels.clone());
        labels
    }

    pub(crate) fn forget(&self, namespace: &str, service: &str) {
        let Families { all, seen, .. } = &*self.0;
        seen.lock().unwrap_or_else(PoisonError::into_inner).retain(|labels| {
            let stays = labels[0].1 != namespace || labels[1].1 != service;
            if !stays {
                for family in &all.counters {
                    family.remove(labels);
                }
                for family in &all.histograms {
                    family.remove(labels);
                }
            }
            stays
        });
    }

    /// Creates the counters of a Service whose labels are known: `increase()` does not see the event that a series begins
    /// with.
    fn begin(&self, service: &Service) {
        let plain = self.labels(service, []);
        for family in
            [&self.0.endpoint_write_errors, &self.0.selection_attempts, &self.0.sticky_hits, &self.0.sticky_misses]
        {
            drop(family.get_or_create(&plain));
        }
        for is_ok in [true, false] {
            drop(self.0.reconciliations.get_or_create(&self.labels(service, [("result", result(is_ok))])));
        }
        for label in Error::LABELS {
            drop(self.0.reconciliation_errors.get_or_create(&self.labels(service, [("error_type", label)])));
        }
        for reason in Reason::LOSSES {
            drop(self.0.failovers.get_or_create(&self.labels(service, [("reason", reason.label())])));
        }
    }

    /// Counts a reconciliation. `failed_before` says how many before it failed, in a row.
    pub(crate) fn record_reconciliation(
        &self,
        service: &Service,
        error: Option<&'static str>,
        failed_before: u32,
        took: Duration,
    ) {
        self.begin(service);
        let result = result(error.is_none());
        self.0.reconciliations.get_or_create(&self.labels(service, [("result", result)])).inc();
        self.0
            .reconciliation_duration
            .get_or_create(&self.labels(service, [("result", result)]))
            .observe(took.as_secs_f64());
        if let Some(error) = error {
            self.0.reconciliation_errors.get_or_create(&self.labels(service, [("error_type", error)])).inc();
        }
        if failed_before > 0 {
            let operation = ("operation", "reconcile");
            if error.is_none() {
                self.0.retry_success.get_or_create(&self.labels(service, [operation])).inc();
            }
            let attempt = if failed_before > 3 { "max".to_owned() } else { failed_before.to_string() };
            self.0.retry_attempts.get_or_create(&self.labels(service, [operation, ("attempt", &attempt)])).inc();
        }
    }

    pub(crate) fn api_call(&self, service: &Service, operation: &'static str, is_ok: bool, took: Duration) {
        let labels = self.labels(service, [("operation", operation), ("result", result(is_ok))]);
        self.0.api_call_duration.get_or_create(&labels).observe(took.as_secs_f64());
    }

    pub(crate) fn slice_not_written(&self, service: &Service) {
        self.0.endpoint_write_errors.get_or_create(&self.labels(service, [])).inc();
    }

    /// Counts a decision. `stays` says whether the same replica stays active.
    pub(crate) fn decided(&self, service: &Service, stays: bool) {
        self.0.selection_attempts.get_or_create(&self.labels(service, [])).inc();
        let family = if stays { &self.0.sticky_hits } else { &self.0.sticky_misses };
        family.get_or_create(&self.labels(service, [])).inc();
    }

    /// The active replica has lost the traffic.
    pub(crate) fn lost(&self, service: &Service, reason: &'static str) {
        self.0.failovers.get_or_create(&self.labels(service, [("reason", reason)])).inc();
    }

    /// The next replica has the traffic, after this time.
    pub(crate) fn replaced(&self, service: &Service, reason: &'static str, took: Duration) {
        self.0.failover_latency.get_or_create(&self.labels(service, [("reason", reason)])).observe(took.as_secs_f64());
    }

    pub(crate) fn port_not_found(&self, service: &Service, name: &str) {
        self.0.port_failures.get_or_create(&self.labels(service, [("port_name", name)])).inc();
    }

    /// All metrics, in the text format of OpenMetrics. Gauges of Services that are not in `stats` are removed.
    pub(crate) fn encode(&self, stats: &[ServiceStats], now: Timestamp) -> Result<String, std::fmt::Error> {
        let families = &*self.0;
        families.all.gauges.iter().for_each(|family| family.clear());
        let number = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        let age = |since: Option<Timestamp>| since.map_or(0, |since| now.duration_since(since).as_secs().max(0));
        for of in stats {
            let namespace = vec![("namespace", of.namespace.clone())];
            families.leader_services.get_or_create(&namespace).inc();
            families.cache_size.get_or_create(&namespace).inc();
            families.slices.get_or_create(&namespace).inc_by(number(of.slices));
            let service = vec![("namespace", of.namespace.clone()), ("service", of.service.clone())];
            families.pods_available.get_or_create(&service).set(number(of.pods_ready));
            families.leader_stable.get_or_create(&service).set(i64::from(of.has_leader));
            families.without_endpoints.get_or_create(&service).set(i64::from(!of.has_leader));
            families.leader_duration.get_or_create(&service).set(age(of.leads_since));
            families.leader_age.get_or_create(&service).set(age(of.leader_created));
        }
        let mut text = String::new();
        encode(&mut text, &families.all.registry)?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The other three of zen-lead describe a cache that does not exist here.
    const READ_BY_DASHBOARDS_AND_RULES: [&str; 18] = [
        "api_call_duration_seconds_bucket",
        "cache_size",
        "endpointslices_total",
        "failover_count_total",
        "failover_latency_seconds_bucket",
        "leader_duration_seconds",
        "leader_pod_age_seconds",
        "leader_selection_attempts_total",
        "leader_service_without_endpoints",
        "leader_services_total",
        "pods_available",
        "port_resolution_failures_total",
        "reconciliation_duration_seconds_bucket",
        "reconciliation_errors_total",
        "reconciliations_total",
        "retry_attempts_total",
        "sticky_leader_hits_total",
        "sticky_leader_misses_total",
    ];

    #[test]
    fn the_metrics_that_dashboards_and_rules_of_zen_lead_read_are_there() {
        let (metrics, service, took) = (Metrics::new(), Service::default(), Duration::from_millis(3));
        metrics.record_reconciliation(&service, Some("api"), 1, took);
        metrics.api_call(&service, "list", true, took);
        metrics.decided(&service, true);
        metrics.decided(&service, false);
        metrics.lost(&service, "gone");
        metrics.replaced(&service, "gone", took);
        metrics.port_not_found(&service, "web");
        let text = metrics.encode(&[ServiceStats::default()], Timestamp::now()).unwrap();
        for name in READ_BY_DASHBOARDS_AND_RULES {
            assert!(text.contains(&format!("\nzen_lead_{name}{{")), "{name} is not in {text}");
        }
        for line in [
            "zen_lead_reconciliation_errors_total{namespace=\"\",service=\"\",error_type=\"store\"} 0",
            "zen_lead_failover_count_total{namespace=\"\",service=\"\",reason=\"notReady\"} 0",
            "zen_lead_endpoint_write_errors_total{namespace=\"\",service=\"\"} 0",
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
        metrics.forget("", "");
        let text = metrics.encode(&[], Timestamp::now()).unwrap();
        assert!(!text.contains("service="), "{text}");
    }
}
