//! A fake kubelet: it takes every pod of the cluster, starts a web server for each port in a network namespace instead
//! of the image, and reports to the API what a kubelet would. It notices a death at once, which a real one does within
//! a second.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use d_engine_tests::cluster::http;
use d_engine_tests::cluster::network::{End, PrivateNetwork};
use d_engine_tests::cluster::process::Process;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::core::ObjectMeta;
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

/// How often the kubelet checks the pods.
const PACE: Duration = Duration::from_millis(50);

pub(super) struct Kubelet {
    state: Arc<Mutex<State>>,
    task: JoinHandle<()>,
}

struct State {
    pods: Api<Pod>,
    /// Network namespaces without a pod.
    free: Vec<u32>,
    directory: PathBuf,
    running: HashMap<String, Running>,
}

struct Running {
    node: u32,
    servers: Vec<(SocketAddr, Process)>,
    is_ready: bool,
}

impl Drop for Kubelet {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Kubelet {
    pub(super) async fn start(client: Client, nodes: RangeInclusive<u32>, directory: &Path) -> Self {
        // Registers the nodes: a Service has no endpoints on an unknown node.
        for node in nodes.clone() {
            let node = Node {
                metadata: ObjectMeta { name: Some(format!("n{node}")), ..ObjectMeta::default() },
                ..Node::default()
            };
            Api::all(client.clone()).create(&PostParams::default(), &node).await.expect("a node");
        }
        let (pods, free) = (Api::default_namespaced(client), nodes.rev().collect());
        let state = State { pods, free, directory: directory.to_owned(), running: HashMap::new() };
        let state = Arc::new(Mutex::new(state));
        let this = Arc::clone(&state);
        let task = tokio::spawn(async move {
            let mut pace = tokio::time::interval(PACE);
            loop {
                pace.tick().await;
                this.lock().await.reconcile().await;
            }
        });
        Self { state, task }
    }

    /// Kills the processes of a pod, as a crash would. They are started again.
    pub(super) async fn kill(&self, name: &str) {
        let mut state = self.state.lock().await;
        let running = state.running.get_mut(name).expect("the pod runs");
        running.servers.iter_mut().for_each(|(_, server)| server.kill());
    }

    /// Makes a pod answer 200 at `/active`.
    pub(super) async fn say_active(&self, name: &str) {
        let directory = self.state.lock().await.directory.join(name);
        std::fs::create_dir_all(&directory).expect("a directory");
        std::fs::write(directory.join("active"), "").expect("a file");
    }
}

impl State {
    async fn reconcile(&mut self) {
        // The API server may be busy, or have ended.
        let Ok(pods) = self.pods.list(&ListParams::default()).await else { return };
        for pod in pods {
            let name = pod.name_any();
            if pod.metadata.deletion_timestamp.is_some() {
                if let Some(running) = self.running.remove(&name) {
                    self.free.insert(0, running.node);
                }
                let _ = self.pods.delete(&name, &DeleteParams::default().grace_period(0)).await;
                continue;
            }
            if !self.running.contains_key(&name) {
                let Some(node) = self.free.pop() else { continue };
                if !self.bind(&name, node).await {
                    self.free.push(node);
                    continue;
                }
                self.running.insert(name.clone(), Running { node, servers: Vec::new(), is_ready: false });
            }
            let running = self.running.get_mut(&name).expect("it was put there");
            let died = running.servers.iter_mut().any(|(_, server)| server.ended().is_some());
            if died || running.servers.is_empty() {
                let was_ready = std::mem::take(&mut running.is_ready);
                if was_ready {
                    report(&self.pods, &name, running.node, false).await;
                }
                running.servers = serve(&pod, running.node, &self.directory.join(&name));
            } else if !running.is_ready {
                for (address, _) in &running.servers {
                    running.is_ready = http::get(*address, "/name").await.is_ok();
                    if !running.is_ready {
                        break;
                    }
                }
                if running.is_ready {
                    report(&self.pods, &name, running.node, true).await;
                }
            }
        }
    }

    /// Does the scheduler's work. The pod may be gone.
    async fn bind(&self, name: &str, node: u32) -> bool {
        let binding = json!({
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": name},
            "target": {"apiVersion": "v1", "kind": "Node", "name": format!("n{node}")},
        });
        let bound: kube::Result<Value> =
            self.pods.create_subresource("binding", name, &PostParams::default(), &binding).await;
        bound.is_ok()
    }
}

/// Starts a web server for each port of the pod. It answers `/name` with the name of the pod.
fn serve(pod: &Pod, node: u32, directory: &Path) -> Vec<(SocketAddr, Process)> {
    std::fs::create_dir_all(directory).expect("a directory");
    std::fs::write(directory.join("name"), pod.name_any()).expect("a file");
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let ports: Vec<_> = containers.flat_map(|container| container.ports.iter().flatten()).collect();
    let ports = ports.iter().map(|port| u16::try_from(port.container_port).expect("a port"));
    let started = ports.map(|port| {
        let address = End::Node(node).address();
        let mut command = PrivateNetwork::command(node);
        command.args(["setpriv", "--pdeathsig", "KILL", "python3", "-m", "http.server", &port.to_string()]);
        command.args(["--bind", &address.to_string(), "--directory"]).arg(directory);
        (SocketAddr::new(IpAddr::V4(address), port), Process::start(command, &directory.with_extension("log")))
    });
    started.collect()
}

async fn report(pods: &Api<Pod>, name: &str, node: u32, is_ready: bool) {
    let address = End::Node(node).address();
    let now = Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let ready = if is_ready { "True" } else { "False" };
    let condition = |kind: &str| json!({"type": kind, "status": ready, "lastTransitionTime": now});
    let status = json!({"status": {
        "phase": "Running",
        "podIP": address,
        "podIPs": [{"ip": address}],
        "startTime": now,
        "conditions": [condition("Ready"), condition("ContainersReady")],
    }});
    // The pod may be gone.
    let _ = pods.patch_status(name, &PatchParams::default(), &Patch::Merge(&status)).await;
}
