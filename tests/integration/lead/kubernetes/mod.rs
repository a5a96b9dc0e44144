//! The controller in a real Kubernetes: kube-apiserver and kube-controller-manager, stored on d-engine, with exactly
//! the rights of `deploy/lead`. Pods are processes in network namespaces, which a fake kubelet starts and reports.
//!
//! `make kubernetes` builds the programs. Without them the test is skipped, and says so.

mod kubelet;
mod programs;

use std::io::Write;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use d_engine_tests::cluster::http;
use d_engine_tests::cluster::network;
use d_engine_tests::wait::until;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use programs::Kubernetes;

/// A CronJob starts its pods at the next full minute.
const TIMEOUT: Duration = Duration::from_secs(180);

/// The ready pods behind a Service, with their addresses, as a node would see them.
async fn endpoints(kubernetes: &Kubernetes, service: &str) -> Vec<(String, SocketAddr)> {
    let slices: Api<EndpointSlice> = Api::default_namespaced(kubernetes.client.clone());
    let of = ListParams::default().labels(&format!("kubernetes.io/service-name={service}"));
    let slices = slices.list(&of).await.expect("slices");
    let mut endpoints = Vec::new();
    for slice in slices {
        let port = slice.ports.iter().flatten().find_map(|port| port.port).unwrap_or_default();
        for endpoint in &slice.endpoints {
            if endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) == Some(true) {
                let name = endpoint.target_ref.as_ref().and_then(|pod| pod.name.clone()).unwrap_or_default();
                let address = endpoint.addresses[0].parse().expect("an address");
                endpoints.push((name, SocketAddr::new(address, u16::try_from(port).expect("a port"))));
            }
        }
    }
    endpoints
}

/// The name that the pod behind a Service answers with, or `None` if there is no answer.
async fn answer(kubernetes: &Kubernetes, service: &str) -> Option<String> {
    let (_, address) = endpoints(kubernetes, service).await.into_iter().next()?;
    let (status, name) = http::get(address, "/name").await.ok()?;
    (status == 200).then_some(name)
}

async fn active(kubernetes: &Kubernetes, service: &str) -> String {
    until(&format!("somebody to answer at {service}"), TIMEOUT, || answer(kubernetes, service)).await
}

/// Waits until a pod other than `former` answers.
async fn next(kubernetes: &Kubernetes, service: &str, former: &str) -> String {
    let other = async || answer(kubernetes, service).await.filter(|name| name != former);
    until(&format!("another one than {former} to answer at {service}"), TIMEOUT, other).await
}

async fn pods(kubernetes: &Kubernetes, app: &str) -> Vec<Pod> {
    let pods: Api<Pod> = Api::default_namespaced(kubernetes.client.clone());
    pods.list(&ListParams::default().labels(&format!("app={app}"))).await.expect("pods").items
}

async fn hold_lease(kubernetes: &Kubernetes, name: &str, holder: &str) {
    let leases: Api<Lease> = Api::default_namespaced(kubernetes.client.clone());
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": name},
        "spec": {"holderIdentity": format!("{holder}_1"), "leaseDurationSeconds": 3600},
    });
    leases.patch(name, &PatchParams::apply("test").force(), &Patch::Apply(&lease)).await.expect("a Lease");
}

#[test]
fn the_five_uses_of_the_examples_work_in_a_real_cluster() {
    if let Err(missing) = programs::find() {
        // Bypasses the output capture of the test runner, since a test that was not run must be seen.
        let _ =
            writeln!(std::io::stderr(), "lead in a real Kubernetes: not run: {missing}; `make kubernetes` builds it");
        return;
    }
    network::inside(async || {
        let mut kubernetes = Kubernetes::start().await;
        for file in ["controller", "gateway", "jobs", "pool-manager", "metrics"] {
            kubernetes.kubectl(&["apply", "--filename", &format!("examples/lead/{file}.yaml")]);
        }

        // Picked by the controller: a pod stays active until it is gone, and another one follows.
        let first = active(&kubernetes, "gateway-leader").await;
        let services: Api<Service> = Api::default_namespaced(kubernetes.client.clone());
        let companion = until("the companion to tell who is active", TIMEOUT, async || {
            let companion = services.get("gateway-leader").await.expect("the companion");
            (companion.annotations().get("zen-lead.io/current-leader") == Some(&first)).then_some(companion)
        });
        let ports = companion.await.spec.and_then(|spec| spec.ports).unwrap_or_default();
        assert_eq!(ports.len(), 1, "the admin port alone");
        kubernetes.kubectl(&["delete", "pod", &first, "--wait=false"]);
        next(&kubernetes, "gateway-leader", &first).await;

        // By the Lease that a pod holds.
        let candidates = until("the controllers to run", TIMEOUT, async || {
            Some(pods(&kubernetes, "my-controller").await).filter(|pods| pods.len() == 3)
        });
        for pod in candidates.await.iter().rev().take(2) {
            hold_lease(&kubernetes, "my-controller", &pod.name_any()).await;
            let led = async || answer(&kubernetes, "my-controller-leader").await.filter(|name| *name == pod.name_any());
            until("the holder of the Lease to be led to", TIMEOUT, led).await;
        }

        // By what the pods say themselves.
        kubernetes.kubelet.say_active("reports-1").await;
        assert_eq!(active(&kubernetes, "reports-leader").await, "reports-1");

        active(&kubernetes, "pool-manager-leader").await;
        active(&kubernetes, "job-coordinator").await;
        fail_over(&kubernetes).await;

        kubernetes.kubectl(&["annotate", "service", "gateway", "zen-lead.io/enabled-"]);
        until("the companion to be gone", TIMEOUT, async || {
            services.get_opt("gateway-leader").await.expect("an answer").is_none().then_some(())
        })
        .await;
        kubernetes.end().await;
    });
}

/// Kills the active replica, and prints how long it takes until the next one answers, and until a plain Service has
/// noticed.
async fn fail_over(kubernetes: &Kubernetes) {
    let mut times = Vec::new();
    for _ in 0..5 {
        let former = active(kubernetes, "gateway-leader").await;
        until("all replicas to be ready", TIMEOUT, async || {
            (endpoints(kubernetes, "gateway").await.len() == 2).then_some(())
        })
        .await;
        let started = Instant::now();
        kubernetes.kubelet.kill(&former).await;
        let noticed = async {
            let gone = async || {
                let endpoints = endpoints(kubernetes, "gateway").await;
                endpoints.iter().all(|(name, _)| *name != former).then(|| started.elapsed())
            };
            until("the plain Service to notice", TIMEOUT, gone).await
        };
        let followed = async {
            next(kubernetes, "gateway-leader", &former).await;
            started.elapsed()
        };
        times.push(tokio::join!(followed, noticed));
    }
    times.sort();
    let (followed, noticed) = times[times.len() / 2];
    println!(
        "after the death of the active replica the next one answers after {followed:?}; a plain Service has noticed it after {noticed:?}"
    );
}
