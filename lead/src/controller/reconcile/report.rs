//! Reports what a reconciliation has done and found, in events, the log and the metrics.

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Service;
use kube::runtime::events::{Event, EventType};
use kube::{Resource, ResourceExt};
use tokio::time::timeout;

use super::{Reconciler, Warnings};
use crate::controller::metrics::ServiceStats;
use crate::controller::resources::Resources;
use crate::controller::settings::EXPOSE;
use crate::controller::{annotations, companion, pods, slices};
use crate::decision::{Claims, Phase, PodRef, Reason, Record};

/// The longest text that the API accepts for an event.
const NOTE_BYTES_MAX: usize = 1024;
/// How long it may take to publish an event, on which nothing depends.
const EVENT_TIMEOUT: Duration = Duration::from_secs(2);

/// The end of an event's text: how to expose the companion, and the annotations that it does not inherit.
pub(super) fn left_out(source: &Service, companion: &Service) -> String {
    let expose = match companion::type_of(source) {
        same if same == companion::type_of(companion) => String::new(),
        other => format!("; it is a ClusterIP until this Service has {EXPOSE}=true, which makes it a {other}"),
    };
    match annotations::left_out(source).join(", ") {
        names if names.is_empty() || companion::type_of(source) != "LoadBalancer" => expose,
        names => format!("{expose}; if its load balancer needs these annotations too, set them on it: {names}"),
    }
}

impl Reconciler {
    pub(super) fn recorded(&self, source: &Service, record: &Record) {
        let name = record.holder.as_ref().map(|holder| holder.name.as_str());
        let (token, phase, reason) = (record.token, record.phase, record.reason);
        tracing::info!(service = source.name_any(), namespace = source.namespace(), token, ?phase, pod = name, %reason, "decided");
        if phase == Phase::Withdrawn && reason != Reason::Begun {
            self.kube_api.metrics.lost(source, reason.label());
            self.service_states.with(source, |state| state.lost = Some((Instant::now(), reason)));
        }
    }

    /// Updates the metrics once all is as decided. Returns the replica that was announced before.
    pub(super) fn update_stats(
        &self,
        source: &Service,
        resources: &Resources,
        companion: &Service,
        holder: Option<&PodRef>,
    ) -> Option<PodRef> {
        let pod = resources.pod(holder);
        let stats = ServiceStats {
            namespace: source.namespace().unwrap_or_default(),
            service: source.name_any(),
            pods_ready: resources.pods_ready(),
            slices: resources.slices.len(),
            has_leader: pod.is_some_and(pods::is_ready),
            leads_since: pod.and_then(|_| companion::switched(companion)),
            leader_created: pod.and_then(ResourceExt::creation_timestamp).map(|time| time.0),
        };
        let (lost, former) = self.service_states.with(source, |state| {
            state.stats = stats;
            let former = state.leader.clone();
            if holder.is_some() {
                state.leader = holder.cloned();
            }
            (if holder.is_some() { state.lost.take() } else { None }, former)
        });
        if let Some((at, reason)) = lost {
            self.kube_api.metrics.replaced(source, reason.label(), at.elapsed());
        }
        self.kube_api.metrics.decided(source, former.is_some() && former.as_ref() == holder);
        former
    }

    pub(super) async fn publish_leader_change(
        &self,
        source: &Service,
        companion: &Service,
        holder: Option<&PodRef>,
        former: Option<PodRef>,
    ) {
        let companion_name = companion.name_any();
        match (holder, former) {
            (Some(holder), None) => {
                let text = format!("{companion_name} routes to {}", holder.name);
                self.publish_event(source, EventType::Normal, "LeaderRoutingAvailable", text).await;
            }
            (Some(holder), Some(former)) if former != *holder => {
                let text = format!("{companion_name} routes to {} now, instead of {}", holder.name, former.name);
                self.publish_event(source, EventType::Normal, "LeaderChanged", text).await;
            }
            _ => {}
        }
    }

    pub(super) fn check_route(
        &self,
        source: &Service,
        resources: &Resources,
        claims: &Claims,
        companion: &Service,
        holder: Option<&PodRef>,
        warnings: &mut Warnings,
    ) {
        let companion_name = companion.name_any();
        let is_pod = |name: &String| resources.pods.iter().any(|pod| pod.name_any() == *name);
        let stranger = match claims {
            Claims::By { active, .. } => active.iter().find(|name| !is_pod(name)),
            Claims::Free | Claims::Unknown => None,
        };
        if holder.is_none() {
            let (reason, why) = match (resources.pods.len(), resources.pods_ready(), stranger) {
                (0, ..) => ("NoPodsFound", "the selector matches no pods".to_owned()),
                (_, 0, _) => ("NoReadyPods", "no pod is ready".to_owned()),
                (.., Some(name)) => {
                    ("ActivePodUnknown", format!("{name} is active, but no selected pod has that name"))
                }
                _ => {
                    ("NoActivePod", "no ready pod is known to be active, or has been ready for long enough".to_owned())
                }
            };
            warnings.insert((reason, format!("{companion_name} routes to no pod: {why}")));
        }
        for name in resources.pod(holder).map(|pod| slices::ports(companion, pod).1).unwrap_or_default() {
            self.kube_api.metrics.port_not_found(source, &name);
            let text = format!("the active pod has no port named {name}, so {companion_name} omits that port");
            warnings.insert(("NamedPortResolutionFailed", text));
        }
    }

    /// Publishes the warnings that the last reconciliation did not have.
    pub(super) async fn warn(&self, source: &Service, warnings: Warnings) {
        let new = self.service_states.with(source, |state| {
            let new: Vec<_> = warnings.difference(&state.warnings).cloned().collect();
            state.warnings = warnings;
            new
        });
        for (reason, text) in new {
            tracing::warn!(service = source.name_any(), namespace = source.namespace(), reason, "{text}");
            self.publish_event(source, EventType::Warning, reason, text).await;
        }
    }

    /// Publishes an event about the Service. Nothing depends on it: it may get lost.
    pub(super) async fn publish_event(&self, source: &Service, type_: EventType, reason: &str, text: String) {
        let text = text[..text.floor_char_boundary(NOTE_BYTES_MAX)].to_owned();
        let action = "LeadTraffic".to_owned();
        let event = Event { type_, reason: reason.to_owned(), note: Some(text), action, secondary: None };
        let reference = source.object_ref(&());
        match timeout(EVENT_TIMEOUT, self.recorder.publish(&event, &reference)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, reason, "cannot publish an event"),
            Err(_) => tracing::debug!(reason, "cannot publish an event: the request to the Kubernetes API timed out"),
        }
    }
}
