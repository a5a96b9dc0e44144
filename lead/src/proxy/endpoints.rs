//! Learns the active replica from the endpoints of a Kubernetes Service, such as the companion that the controller
//! keeps.

use std::collections::BTreeMap;

use d_engine_cli_common::causes::with_causes;
use futures_util::StreamExt;
use k8s_openapi::api::discovery::v1::{EndpointPort, EndpointSlice};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{Event, watcher};
use kube::{Api, Client, ResourceExt};
use tokio::sync::watch;

use super::route::Route;
use crate::controller::{token, watcher_config};
use crate::port;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Service {
    /// `None` means that of this pod, or of the configuration that kubectl uses.
    namespace: Option<String>,
    name: String,
    /// `None` means its only one.
    port: Option<String>,
}

/// Parses `[NAMESPACE/]NAME[:PORT]`.
pub(super) fn service(typed: &str) -> Result<Service, String> {
    let typed = typed.trim();
    let (namespace, rest) = typed.split_once('/').map_or((None, typed), |(namespace, rest)| (Some(namespace), rest));
    let (name, port) = rest.split_once(':').map_or((rest, None), |(name, port)| (name, Some(port)));
    let is_name = |name: &str| !name.is_empty() && !name.contains(['/', ':', ' ']);
    if ![namespace, Some(name), port].into_iter().flatten().all(is_name) {
        return Err("expected [NAMESPACE/]NAME[:PORT], where PORT is the name of the port, not its number".to_owned());
    }
    Ok(Service { namespace: namespace.map(str::to_owned), name: name.to_owned(), port: port.map(str::to_owned) })
}

/// Follows the endpoints of a Service. While the API cannot be reached, the last route stays.
pub(super) fn by_service(client: &Client, service: Service) -> watch::Receiver<Route> {
    let (routes, followed) = watch::channel(Route::default());
    let namespace = service.namespace.as_deref().unwrap_or(client.default_namespace());
    let slices: Api<EndpointSlice> = Api::namespaced(client.clone(), namespace);
    let ours = watcher_config().labels(&format!("kubernetes.io/service-name={}", service.name));
    let mut events = watcher(slices, ours).default_backoff().boxed();
    tokio::spawn(async move {
        let (mut slices, mut listed) = (BTreeMap::new(), BTreeMap::new());
        let mut active = None;
        while let Some(event) = tokio::select! { event = events.next() => event, () = routes.closed() => None } {
            match event {
                Ok(Event::Init) => listed = BTreeMap::new(),
                Ok(Event::InitApply(slice)) => drop(listed.insert(slice.name_any(), slice)),
                Ok(Event::InitDone) => slices = std::mem::take(&mut listed),
                Ok(Event::Apply(slice)) => drop(slices.insert(slice.name_any(), slice)),
                Ok(Event::Delete(slice)) => drop(slices.remove(&slice.name_any())),
                Err(error) => {
                    let error = with_causes(&error);
                    tracing::warn!(error, "cannot watch the endpoints; the last known route stays in effect");
                }
            }
            let all: Vec<&EndpointSlice> = slices.values().collect();
            let now = find(&all, service.port.as_deref(), active.as_ref());
            let address = now.as_ref().filter(|(_, is_ready)| *is_ready).map(|(now, _)| now.address.clone());
            let now = now.map(|(now, _)| now);
            if now != active {
                Route::switch_to(&routes, address);
                active = now;
            } else if address != routes.borrow().address {
                tracing::info!(is_ready = address.is_some(), "the readiness of the active pod has changed");
                routes.send_modify(|route| route.address = address);
            }
        }
    });
    followed
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Active {
    address: String,
    /// The UID of its pod: another pod may have the same address later.
    uid: Option<String>,
}

/// Chooses the endpoint that connections lead to, and says whether it is ready. An unready `active` one keeps its open
/// connections until another pod is ready: it may only be unready for a moment.
fn find(slices: &[&EndpointSlice], port: Option<&str>, active: Option<&Active>) -> Option<(Active, bool)> {
    // The controller writes one slice after the other: a slice with an older token is outdated.
    let newest = slices.iter().map(|slice| token(slice)).max()?;
    let mut listed = Vec::new();
    for slice in slices.iter().filter(|slice| token(slice) == newest) {
        let is_meant = |found: &&EndpointPort| {
            found.protocol.as_deref().unwrap_or("TCP") == "TCP"
                && port.is_none_or(|port| found.name.as_deref() == Some(port))
        };
        let mut ports = slice.ports.iter().flatten().filter(is_meant).filter_map(|port| port.port);
        let Some(number) = ports.next() else { continue };
        if ports.next().is_some() {
            tracing::warn!("the Service has several ports: select one with --service NAME:PORT");
            return None;
        }
        for endpoint in &slice.endpoints {
            let Some(host) = endpoint.addresses.first() else { continue };
            let address = port::join(host, number);
            let uid = endpoint.target_ref.as_ref().and_then(|pod| pod.uid.clone());
            let is_ready = endpoint.conditions.as_ref().is_none_or(|now| now.ready != Some(false));
            listed.push((Active { address, uid }, is_ready));
        }
    }
    let stays = listed.iter().find(|(listed, _)| Some(listed) == active);
    // A dual-stack pod is listed twice, and its slices do not change at the same moment.
    let is_same_pod = |other: &Active| stays.is_some_and(|(active, _)| active.uid.is_some() && active.uid == other.uid);
    let another = listed.iter().find(|(other, is_ready)| *is_ready && !is_same_pod(other));
    stays.filter(|(_, is_ready)| *is_ready).or(another).or(stays).cloned()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use d_engine_fake_kubernetes::Fake;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_service_may_have_a_namespace_and_a_port() {
        let read = |typed| service(typed).map(|read| (read.namespace, read.name, read.port));
        let owned = |text: &str| Some(text.to_owned());
        assert_eq!(read(" app-leader\n"), Ok((None, "app-leader".to_owned(), None)));
        assert_eq!(read("shop/app-leader:admin"), Ok((owned("shop"), "app-leader".to_owned(), owned("admin"))));
        for typed in ["", "/app", "shop/", "app:", "a/b/c", "a b"] {
            assert!(read(typed).is_err(), "{typed:?}");
        }
    }

    fn slice(token: u64, endpoints: &Value) -> Value {
        let labels = json!({"kubernetes.io/service-name": "app-leader"});
        let annotations = json!({"d-engine/token": token.to_string()});
        json!({
            "addressType": "IPv4",
            "endpoints": endpoints,
            "metadata": {"name": "app-leader-ipv4", "labels": labels, "annotations": annotations},
            "ports": [{"name": "http", "port": 80}, {"name": "admin", "port": 9090}],
        })
    }

    fn read(token: u64, endpoints: &Value) -> EndpointSlice {
        serde_json::from_value(slice(token, endpoints)).unwrap()
    }

    #[test]
    fn the_active_endpoint_stays_while_it_is_ready_and_else_the_first_that_is_ready_is_active() {
        let find =
            |slices: &[&EndpointSlice], port, active: Option<&Active>| find(slices, port, active).map(|found| found.0);
        let two = json!([
            {"addresses": ["10.0.0.1"], "conditions": {"ready": false}, "targetRef": {"uid": "u1"}},
            {"addresses": ["10.0.0.2"], "conditions": {"ready": true}, "targetRef": {"uid": "u2"}},
        ]);
        let four = read(3, &two);
        let found = |address: &str, uid: &str| Some(Active { address: address.to_owned(), uid: Some(uid.to_owned()) });
        let (one, other) = (found("10.0.0.1:80", "u1"), found("10.0.0.2:80", "u2"));
        assert_eq!(find(&[&four], Some("http"), None), other);
        assert_eq!(find(&[&four], Some("http"), one.as_ref()), other, "it is unready");
        assert_eq!(find(&[&four], Some("http"), found("10.0.0.1:80", "u0").as_ref()), other, "it was another pod");
        assert_eq!(find(&[&four], Some("other"), None), None);
        assert_eq!(find(&[&four], None, None), None, "which port?");

        let six = read(3, &json!([{"addresses": ["fd00::2"], "targetRef": {"uid": "u2"}}]));
        assert_eq!(find(&[&six], Some("admin"), None), found("[fd00::2]:9090", "u2"));
        assert_eq!(find(&[&read(4, &json!([])), &six], Some("admin"), None), None, "it was withdrawn");
    }

    #[tokio::test]
    async fn an_unready_pod_keeps_its_connections_and_gets_no_new_ones() {
        let fake = Fake::new();
        let mut routes = by_service(&fake.client("proxy"), service("default/app-leader:http").unwrap());
        for is_ready in [true, false, true] {
            let pod = json!([{"addresses": ["10.0.0.1"], "conditions": {"ready": is_ready}}]);
            fake.put("endpointslices", slice(3, &pod));
            let route = routes.wait_for(|route| route.address.is_some() == is_ready);
            assert_eq!(tokio::time::timeout(Duration::from_secs(60), route).await.unwrap().unwrap().changes, 1);
        }
    }

    #[tokio::test]
    async fn connections_follow_the_endpoint_that_the_controller_writes() {
        let fake = Fake::new();
        let mut routes = by_service(&fake.client("proxy"), service("default/app-leader:http").unwrap());
        let mut seen = vec![routes.borrow().clone()];
        for (endpoints, address) in [
            (json!([{"addresses": ["10.0.0.1"], "targetRef": {"uid": "u1"}}]), Some("10.0.0.1:80")),
            (json!([]), None),
            (json!([{"addresses": ["10.0.0.2"], "targetRef": {"uid": "u2"}}]), Some("10.0.0.2:80")),
            // Another pod with the same address: connections to the one before are cut.
            (json!([{"addresses": ["10.0.0.2"], "targetRef": {"uid": "u3"}}]), Some("10.0.0.2:80")),
        ] {
            fake.put("endpointslices", slice(3, &endpoints));
            let route = tokio::time::timeout(Duration::from_secs(60), routes.wait_for(|route| !seen.contains(route)));
            let route = route.await.unwrap().unwrap().clone();
            assert_eq!(route.address.as_deref(), address);
            seen.push(route);
        }
    }
}
