//! The companion: a Service without a selector that has the ports of its source, and the active replica as its
//! endpoint.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::core::ObjectMeta;

use super::annotations;
use super::ownership::{MANAGED_BY, MANAGER, SOURCE, owned_by};
use super::settings::{self, APPLIED, Settings, applied};
use crate::decision::PodRef;

/// The type of a Service that is reachable only within the Kubernetes cluster.
const CLUSTER_IP: &str = "ClusterIP";

const CURRENT_LEADER: &str = "zen-lead.io/current-leader";
const POD_NAME: &str = "zen-lead.io/leader-pod-name";
const POD_UID: &str = "zen-lead.io/leader-pod-uid";
const SWITCHED: &str = "zen-lead.io/leader-last-switch-time";
/// The fencing token of what is published.
pub(crate) const TOKEN: &str = "d-engine/token";

/// The desired companion, based on the existing one.
pub(crate) fn desired(source: &Service, settings: &Settings, existing: Option<&Service>) -> Service {
    let mut spec = source.spec.clone().unwrap_or_default();
    let mut companion = existing.cloned().unwrap_or_else(|| new(source, settings, &spec));
    let mut inherited = annotations::inherited(source);
    if !has_type_of_source(&companion, source, settings) {
        // Kubernetes rejects a load balancer's fields on a ClusterIP, and one of its annotations too.
        spec = ServiceSpec {
            type_: Some(CLUSTER_IP.to_owned()),
            ports: spec.ports,
            ip_family_policy: spec.ip_family_policy,
            ..ServiceSpec::default()
        };
        inherited.clear();
    }
    // In the same write as the type, so that a load balancer never exists without its access rules.
    inherit(&mut companion, inherited, settings);
    let now = companion.spec.get_or_insert_default();
    let ports = spec.ports.unwrap_or_default().into_iter().filter(|port| match &settings.ports {
        Some(names) => port.name.as_ref().is_some_and(|name| names.contains(name)),
        None => true,
    });
    let old = now.ports.take().unwrap_or_default();
    // The source's node port is in use: Kubernetes assigns another one, which is kept.
    let node_port = |port: &ServicePort| {
        let same = old.iter().find(|old| (old.port, &old.protocol) == (port.port, &port.protocol));
        let is_wanted = port.node_port.is_some() || spec.allocate_load_balancer_node_ports != Some(false);
        same.and_then(|old| old.node_port).filter(|_| is_wanted && spec.type_.as_deref() != Some(CLUSTER_IP))
    };
    now.ports = Some(ports.map(|port| ServicePort { node_port: node_port(&port), ..port }).collect());
    now.selector = None;
    // The load balancer admits only the clients that the source's one admits. Its class cannot be changed later.
    now.load_balancer_source_ranges = spec.load_balancer_source_ranges;
    if now.type_ != spec.type_ {
        now.load_balancer_class = spec.load_balancer_class;
    }
    now.allocate_load_balancer_node_ports = spec.allocate_load_balancer_node_ports;
    now.type_ = spec.type_;
    now.ip_family_policy = spec.ip_family_policy;
    companion
}

/// Whether the companion is to be exposed as its source is. That needs an annotation, because a label or an annotation
/// that is not inherited may be what keeps the source's load balancer private. A companion that has the type without
/// ever having had the annotation keeps it, because clients depend on its address.
fn has_type_of_source(companion: &Service, source: &Service, settings: &Settings) -> bool {
    let is_kept = || type_of(companion) == type_of(source) && !applied(companion).contains_key(settings::EXPOSE);
    type_of(source) == CLUSTER_IP || settings.expose.unwrap_or_else(is_kept)
}

pub(crate) fn type_of(service: &Service) -> &str {
    service.spec.as_ref().and_then(|spec| spec.type_.as_deref()).unwrap_or(CLUSTER_IP)
}

/// Adds, changes and removes inherited annotations. One that an operator has set only on the companion stays.
fn inherit(companion: &mut Service, mut now: BTreeMap<String, String>, settings: &Settings) {
    let before = applied(companion);
    let annotations = companion.annotations_mut();
    // zen-lead copied the settings too.
    annotations.retain(|name, _| !before.contains_key(name) && !settings::READ.contains(&name.as_str()));
    annotations.extend(now.clone());
    now.extend(settings.valid.clone());
    annotations.insert(APPLIED.to_owned(), serde_json::json!(now).to_string());
}

fn new(source: &Service, settings: &Settings, spec: &ServiceSpec) -> Service {
    // None of the source's labels: by some of them, tools would take the companion for their own and remove it.
    let labels = [(MANAGED_BY.to_owned(), MANAGER.to_owned()), (SOURCE.to_owned(), source.name_any())].into();
    let metadata = ObjectMeta {
        name: Some(settings.companion.clone()),
        namespace: source.namespace(),
        labels: Some(labels),
        owner_references: Some(vec![owned_by(source)]),
        ..ObjectMeta::default()
    };
    let spec = ServiceSpec { ip_families: spec.ip_families.clone(), ..ServiceSpec::default() };
    Service { metadata, spec: Some(spec), status: None }
}

/// Writes into the companion which replica is active. Returns whether that was a change.
pub(crate) fn announce(companion: &mut Service, token: u64, holder: Option<&PodRef>, now: Timestamp) -> bool {
    let annotations = companion.annotations_mut();
    let before = annotations.clone();
    annotations.insert(TOKEN.to_owned(), token.to_string());
    if let Some(holder) = holder {
        annotations.insert(CURRENT_LEADER.to_owned(), holder.name.clone());
        annotations.insert(POD_NAME.to_owned(), holder.name.clone());
        if annotations.insert(POD_UID.to_owned(), holder.uid.clone()).as_ref() != Some(&holder.uid) {
            annotations.insert(SWITCHED.to_owned(), now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
        }
    } else {
        for name in [CURRENT_LEADER, POD_NAME, POD_UID] {
            annotations.remove(name);
        }
    }
    *annotations != before
}

pub(crate) fn announced(companion: &Service) -> Option<PodRef> {
    let said = |name: &str| companion.annotations().get(name).cloned();
    Some(PodRef { name: said(POD_NAME)?, uid: said(POD_UID)? })
}

pub(crate) fn token(companion: &Service) -> u64 {
    companion.annotations().get(TOKEN).and_then(|token| token.parse().ok()).unwrap_or_default()
}

pub(crate) fn switched(companion: &Service) -> Option<Timestamp> {
    companion.annotations().get(SWITCHED)?.parse().ok()
}
