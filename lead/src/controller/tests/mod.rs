//! The controller against the fake API, which also does what a real one does not do on request.

mod faults;
mod guarantees;
mod manifests;
mod rights;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use d_engine_fake_kubernetes::Fake;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::runtime::reflector;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::claims::Sources;
use super::kube_api::KubeApi;
use super::metrics::Metrics;
use super::store::Store;
use super::store::memory::Memory;
use super::{AppState, CLAIMS_MAX, RESYNC, Settings, Watched, api, companion, lead, reconciler};

/// A cluster with controllers.
struct Stage {
    fake: Fake,
    store: Store,
    memory: Memory,
}

/// A controller that runs until this is dropped.
struct Running {
    state: AppState,
    task: JoinHandle<Result<(), crate::Failure>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Running {
    fn metrics(&self) -> String {
        let reconciler = &self.state.reconciler;
        reconciler.kube_api.metrics.encode(&reconciler.service_states.stats(), Timestamp::now()).unwrap()
    }
}

impl Stage {
    fn new() -> Self {
        let memory = Memory::default();
        Self { fake: Fake::new(), store: Store::Memory(memory.clone()), memory }
    }

    /// Starts the controller `c` for a Service with these annotations and pods, and waits until `a` is active.
    async fn led_by_a<const N: usize>(annotations: Value, pods: [Value; N]) -> (Self, Running) {
        let stage = Self::new();
        stage.service(annotations);
        stage.pods(pods);
        let controller = stage.controller("c");
        stage.until_active("a").await;
        (stage, controller)
    }

    fn controller(&self, name: &'static str) -> Running {
        self.controller_that_looks_every(name, RESYNC)
    }

    fn controller_that_looks_every(&self, name: &'static str, resync: Duration) -> Running {
        let client = self.fake.client(name);
        let (wake, woken) = mpsc::channel(CLAIMS_MAX);
        let kube_api = KubeApi { client: client.clone(), metrics: Metrics::new() };
        let store = match &self.store {
            Store::Kubernetes(_) => Store::Kubernetes(kube_api.clone()),
            other => other.clone(),
        };
        let sources = Sources { kubernetes: client.clone(), engine: None, wake };
        let reconciler = Arc::new(reconciler(kube_api, store, sources, resync));
        let (services, writer) = reflector::store();
        let state = AppState { reconciler: Arc::clone(&reconciler), services: services.clone() };
        let watched = Watched { services: api(&client, None), pods: api(&client, None), slices: api(&client, None) };
        let task = tokio::spawn(lead(reconciler, watched, (services, writer), woken, std::future::pending()));
        Running { state, task }
    }

    /// The Service `x` with the pods that have its label.
    fn service(&self, annotations: Value) {
        self.fake.put("services", service(annotations));
    }

    fn pods<const N: usize>(&self, pods: [Value; N]) {
        pods.into_iter().for_each(|pod| self.fake.put("pods", pod));
    }

    /// Waits until exactly this pod has the traffic.
    async fn until_active(&self, pod: &str) {
        self.fake.until(&format!("{pod} is active"), |fake| active(fake) == [pod.to_owned()].into()).await;
    }

    /// Waits until the reconciliations that followed from everything so far are over: paused time advances only when no
    /// task has anything to do.
    async fn settle(&self) {
        let _ = tokio::time::timeout(Duration::from_secs(1), std::future::pending::<()>()).await;
    }

    async fn until_none_active(&self) {
        self.fake
            .until("nobody is active", |fake| !fake.all("endpointslices").is_empty() && active(fake).is_empty())
            .await;
    }

    /// Waits for an event with this reason and returns what it says.
    async fn event(&self, reason: &str) -> String {
        let find = |fake: &Fake| fake.all("events").into_iter().find(|event| event["reason"] == reason);
        self.fake.until(&format!("there is an event {reason}"), |fake| find(fake).is_some()).await;
        find(&self.fake).unwrap()["note"].as_str().unwrap().to_owned()
    }

    /// Checks everything that was ever published.
    fn assert_never_two(&self) {
        let mut slices = BTreeMap::new();
        for (name, slice) in self.fake.history("endpointslices") {
            slices.insert(name, slice.map(|slice| pods_of(&slice)).unwrap_or_default());
            let active: BTreeSet<_> = slices.values().flatten().collect();
            assert!(active.len() <= 1, "{active:?} were active at once");
        }
    }
}

fn exposed() -> Value {
    json!({"zen-lead.io/enabled": "true", "d-engine/expose": "true"})
}

fn enabled() -> Value {
    json!({"zen-lead.io/enabled": "true"})
}

fn service(annotations: Value) -> Value {
    json!({
        "metadata": {"name": "x", "annotations": annotations},
        "spec": {"selector": {"app": "x"}, "ports": [{"name": "http", "port": 80, "targetPort": "web"}]},
    })
}

fn seconds_ago(seconds: i64) -> String {
    (Timestamp::now() - SignedDuration::from_secs(seconds)).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// A pod of `x`, so many seconds old, that has been ready for as long.
fn pod(name: &str, age: i64) -> Value {
    let last = name.bytes().map(u32::from).sum::<u32>() % 250 + 1;
    json!({
        "metadata": {"name": name, "labels": {"app": "x"}, "creationTimestamp": seconds_ago(age)},
        "spec": {"nodeName": "node", "containers": [{"name": "c", "ports": [{"name": "web", "containerPort": 8080}]}]},
        "status": {
            "phase": "Running",
            "podIP": format!("10.1.0.{last}"),
            "podIPs": [{"ip": format!("10.1.0.{last}")}],
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": seconds_ago(age)}],
        },
    })
}

fn unready(mut pod: Value) -> Value {
    pod["status"]["conditions"] = json!([{"type": "Ready", "status": "False", "lastTransitionTime": seconds_ago(0)}]);
    pod
}

/// The names of the pods that have an endpoint in a slice.
fn pods_of(slice: &Value) -> BTreeSet<String> {
    let endpoints = slice["endpoints"].as_array().into_iter().flatten();
    endpoints.map(|endpoint| endpoint["targetRef"]["name"].as_str().unwrap_or("?").to_owned()).collect()
}

fn active(fake: &Fake) -> BTreeSet<String> {
    fake.all("endpointslices").iter().flat_map(pods_of).collect()
}
