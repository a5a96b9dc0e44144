//! The endpoint slices of a companion: one for each address family, as the family of a slice never changes.
//!
//! Both exist as long as the companion, and both bear the token of the last decision, so that a controller which was
//! paused cannot write to either any more.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{ObjectReference, Pod, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use kube::ResourceExt;
use kube::core::ObjectMeta;

use super::companion::TOKEN;
use super::ownership::{MANAGED_BY, MANAGER, SOURCE, is_owned, owned_by};
use super::pods;
use crate::decision::{PodRef, Published};

/// The label that names the manager of a slice, by convention.
pub(crate) const SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const SERVICE: &str = "kubernetes.io/service-name";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddressFamily {
    V4,
    V6,
}

pub(crate) const ADDRESS_FAMILIES: [AddressFamily; 2] = [AddressFamily::V4, AddressFamily::V6];

impl AddressFamily {
    pub(crate) fn slice_name(self, companion: &str) -> String {
        match self {
            Self::V4 => format!("{companion}-ipv4"),
            Self::V6 => format!("{companion}-ipv6"),
        }
    }

    fn type_(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }

    fn has(self, address: &str) -> bool {
        match address.parse() {
            Ok(IpAddr::V4(_)) => self == Self::V4,
            Ok(IpAddr::V6(_)) => self == Self::V6,
            Err(_) => false,
        }
    }
}

pub(crate) fn selector(source: &str) -> String {
    format!("{SLICE_MANAGED_BY}={MANAGER},{SOURCE}={source}")
}

/// A new slice without endpoints. It gets them by a second write, which a controller that was paused cannot make.
pub(crate) fn empty(family: AddressFamily, companion: &Service, source: &str, token: u64) -> EndpointSlice {
    let labels =
        [(MANAGED_BY, MANAGER), (SLICE_MANAGED_BY, MANAGER), (SOURCE, source), (SERVICE, &companion.name_any())];
    let metadata = ObjectMeta {
        name: Some(family.slice_name(&companion.name_any())),
        namespace: companion.namespace(),
        labels: Some(labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into()),
        annotations: Some([(TOKEN.to_owned(), token.to_string())].into()),
        owner_references: Some(vec![owned_by(companion)]),
        ..ObjectMeta::default()
    };
    EndpointSlice { address_type: family.type_().to_owned(), endpoints: Vec::new(), metadata, ports: None }
}

/// The slice with this pod as its only endpoint, or with none.
pub(crate) fn with_endpoint(
    slice: &EndpointSlice,
    family: AddressFamily,
    companion: &Service,
    pod: Option<&Pod>,
    token: u64,
) -> EndpointSlice {
    let mut slice = slice.clone();
    slice.annotations_mut().insert(TOKEN.to_owned(), token.to_string());
    slice.endpoints = pod.and_then(|pod| endpoint(pod, family)).into_iter().collect();
    // Without a pod, the ports stay as they were.
    if let Some(pod) = pod {
        slice.ports = Some(ports(companion, pod).0).filter(|ports| !ports.is_empty());
    }
    slice
}

fn endpoint(pod: &Pod, family: AddressFamily) -> Option<Endpoint> {
    let address = pods::addresses(pod).find(|address| family.has(address))?.to_owned();
    let ready = pods::is_ready(pod);
    let conditions = EndpointConditions { ready: Some(ready), serving: Some(ready), terminating: Some(false) };
    let target = ObjectReference {
        kind: Some("Pod".to_owned()),
        namespace: pod.namespace(),
        name: pod.metadata.name.clone(),
        uid: pod.uid(),
        ..ObjectReference::default()
    };
    Some(Endpoint {
        addresses: vec![address],
        conditions: Some(conditions),
        node_name: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
        target_ref: Some(target),
        ..Endpoint::default()
    })
}

/// The ports of the pod behind those of the companion, and the named ports that the pod does not have.
pub(crate) fn ports(companion: &Service, pod: &Pod) -> (Vec<EndpointPort>, Vec<String>) {
    let mut unknown = Vec::new();
    let mut ports = Vec::new();
    for port in companion.spec.iter().flat_map(|spec| spec.ports.iter().flatten()) {
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        match pods::port(pod, port.target_port.as_ref(), port.port, protocol) {
            Ok(number) => ports.push(EndpointPort {
                app_protocol: port.app_protocol.clone(),
                name: Some(port.name.clone().unwrap_or_default()),
                port: Some(number),
                protocol: Some(protocol.to_owned()),
            }),
            Err(name) => unknown.push(name),
        }
    }
    (ports, unknown)
}

pub(crate) fn token(slice: &EndpointSlice) -> u64 {
    slice.annotations().get(TOKEN).and_then(|token| token.parse().ok()).unwrap_or_default()
}

pub(crate) fn is_ours(slice: &EndpointSlice, companions: &[Service]) -> bool {
    companions.iter().any(|companion| is_owned(&slice.metadata, companion))
}

/// The pods and tokens in the slices of a Service. `companion` is the name of the current companion.
pub(crate) fn published(slices: &[EndpointSlice], companion: &str) -> Published {
    let holders = slices.iter().flat_map(|slice| &slice.endpoints).map(|endpoint| {
        let target = endpoint.target_ref.clone().unwrap_or_default();
        // An endpoint that was written by hand may have no target: it is known by its address.
        let name = target.name.or_else(|| endpoint.addresses.first().cloned());
        PodRef { name: name.unwrap_or_default(), uid: target.uid.unwrap_or_default() }
    });
    let names = ADDRESS_FAMILIES.map(|family| family.slice_name(companion));
    let has_all = names.iter().all(|name| slices.iter().any(|slice| slice.name_any() == *name));
    let has_others = slices.iter().any(|slice| !names.contains(&slice.name_any()));
    let min_token = if has_all && !has_others { slices.iter().map(token).min() } else { None };
    Published {
        holders: holders.collect(),
        min_token: min_token.unwrap_or_default(),
        max_token: slices.iter().map(token).max().unwrap_or_default(),
    }
}
