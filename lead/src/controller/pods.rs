//! The properties of a pod that the controller reads: health, addresses, host name and ports.

use k8s_openapi::api::core::v1::{Container, Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use crate::decision::{Health, PodRef, Replica};

pub(crate) fn replica(pod: &Pod) -> Replica {
    let created = pod.creation_timestamp().map_or(Timestamp::UNIX_EPOCH, |time| time.0);
    let condition = ready_condition(pod);
    let since = condition.and_then(|condition| condition.last_transition_time.as_ref()).map_or(created, |time| time.0);
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    // An evicted pod, or that of a finished job, stays listed and never runs again.
    let health = if pod.metadata.deletion_timestamp.is_some() || matches!(phase, Some("Failed" | "Succeeded")) {
        Health::Terminating
    } else if !is_ready(pod) {
        Health::NotReady { since }
    } else if addresses(pod).next().is_none() {
        Health::NoAddress
    } else {
        Health::Ready { since }
    };
    Replica { id: id(pod), created, health }
}

pub(crate) fn id(pod: &Pod) -> PodRef {
    PodRef { name: pod.name_any(), uid: pod.uid().unwrap_or_default() }
}

fn ready_condition(pod: &Pod) -> Option<&PodCondition> {
    pod.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == "Ready")
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    ready_condition(pod).is_some_and(|condition| condition.status == "True")
}

/// The addresses of the pod, one for each family it has.
pub(crate) fn addresses(pod: &Pod) -> impl Iterator<Item = &str> {
    let status = pod.status.as_ref();
    let all = status.and_then(|status| status.pod_ips.as_ref()).filter(|all| !all.is_empty());
    let only = status.filter(|_| all.is_none()).and_then(|status| status.pod_ip.as_deref());
    let all = all.into_iter().flatten().map(|address| address.ip.as_str());
    all.chain(only).filter(|address| !address.is_empty())
}

/// The names of the pods that match the identity `name` of a process: by pod name, or by the hostname that the process
/// sees. Pods on the host network cannot be told apart by their hostname. If no pod matches, `name` is returned as it
/// is.
pub(crate) fn called(pods: &[Pod], name: &str) -> Vec<String> {
    if pods.iter().any(|pod| pod.name_any() == name) {
        return vec![name.to_owned()];
    }
    let is_part = |short: &str, long: &str| long.strip_prefix(short).is_some_and(|rest| rest.starts_with('.'));
    let is_called = |pod: &&Pod| {
        let host = hostname(pod);
        // Either may lack the domain.
        !host.is_empty() && (host == name || is_part(&host, name) || is_part(name, &host))
    };
    let called: Vec<String> = pods.iter().filter(is_called).map(ResourceExt::name_any).collect();
    if called.is_empty() { vec![name.to_owned()] } else { called }
}

/// The hostname that the processes of a pod find.
fn hostname(pod: &Pod) -> String {
    const BYTES_MAX: usize = 63;
    let spec = pod.spec.as_ref();
    if spec.and_then(|spec| spec.host_network) == Some(true) {
        return spec.and_then(|spec| spec.node_name.clone()).unwrap_or_default();
    }
    let given = spec.and_then(|spec| spec.hostname.clone()).filter(|name| !name.is_empty());
    given.unwrap_or_else(|| {
        let name = pod.name_any();
        // As the kubelet shortens it.
        name[..name.floor_char_boundary(BYTES_MAX)].trim_end_matches(['-', '.']).to_owned()
    })
}

/// The number behind a target port, which may be a name that the pod gives to one of its ports. The error is that name.
pub(crate) fn port(pod: &Pod, target: Option<&IntOrString>, else_: i32, protocol: &str) -> Result<i32, String> {
    let name = match target {
        None | Some(IntOrString::Int(0)) => return Ok(else_),
        Some(IntOrString::Int(number)) => return Ok(*number),
        Some(IntOrString::String(name)) => name,
    };
    let Some(spec) = &pod.spec else { return Err(name.clone()) };
    // Sidecars are init containers that keep running.
    let goes_on = |container: &&Container| container.restart_policy.as_deref() == Some("Always");
    let sidecars = spec.init_containers.iter().flatten().filter(goes_on);
    let ports = spec.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten());
    let mut named =
        ports.filter(|port| port.name.as_ref() == Some(name) && port.protocol.as_deref().unwrap_or("TCP") == protocol);
    named.next().map(|port| port.container_port).ok_or_else(|| name.clone())
}
