//! The controller as a process, with its decisions and elections in d-engine. The Kubernetes API is a fake.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use d_engine_client::Client;
use d_engine_fake_kubernetes::Fake;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, built};
use d_engine_tests::cluster::{Cluster, http};
use d_engine_tests::wait::{self, TIMEOUT};
use serde_json::{Value, json};
use tokio::net::TcpListener;

const RECORD: &str = "/lead/v1/test/default/x";

/// Serves the fake, and returns its address.
async fn serve(fake: &Fake) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router = fake.router("controller");
    tokio::spawn(async move { axum::serve(listener, router).await });
    address
}

fn pod(name: &str, address: &str) -> Value {
    let since = "2026-01-01T00:00:00Z";
    json!({
        "metadata": {"name": name, "labels": {"app": "x"}, "creationTimestamp": since},
        "spec": {"containers": [{"name": "c"}]},
        "status": {
            "phase": "Running",
            "podIPs": [{"ip": address}],
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": since}],
        },
    })
}

fn active(fake: &Fake) -> BTreeSet<String> {
    let slices = fake.all("endpointslices");
    let endpoints = slices.iter().flat_map(|slice| slice["endpoints"].as_array().unwrap());
    endpoints.map(|endpoint| endpoint["targetRef"]["name"].as_str().unwrap().to_owned()).collect()
}

async fn until_active(fake: &Fake, pod: &str) {
    fake.until(&format!("{pod} is active"), |fake| active(fake) == [pod.to_owned()].into()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_holder_of_an_election_has_the_traffic_and_keeps_it_while_d_engine_is_away() {
    let mut cluster = Cluster::start(1).await;
    let client = Client::builder().endpoints(cluster.addresses()).call_timeout(TIMEOUT).build().unwrap();
    let fake = Fake::new();
    let annotations = json!({"zen-lead.io/enabled": "true", "d-engine/election": "elections/x"});
    let spec = json!({"selector": {"app": "x"}, "ports": [{"port": 80}]});
    fake.put("services", json!({"metadata": {"name": "x", "annotations": annotations}, "spec": spec}));
    fake.put("pods", pod("a", "10.1.0.1"));
    fake.put("pods", pod("b", "10.1.0.2"));

    let directory = tempfile::tempdir().unwrap();
    let access = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": format!("http://{}", serve(&fake).await)}}],
        "users": [{"name": "test", "user": {}}],
    });
    let path = directory.path().join("access");
    std::fs::write(&path, access.to_string()).unwrap();
    let desk = SocketAddr::from((cluster.nodes()[0].address.ip(), 9281));
    let mut command = bound_to_this_thread(&built("d-engine-lead"));
    command.args(["controller", "--scope", "test", "--listen", &desk.to_string()]);
    command.args(["--endpoints", &cluster.addresses().join(",")]).env("KUBECONFIG", &path);
    let mut controller = Process::start(command, &directory.path().join("controller.log"));

    let election = client.election("elections/x");
    let first = election.campaign("b").await.unwrap();
    until_active(&fake, "b").await;
    first.resign().await.unwrap();
    fake.until("nobody is active", |fake| active(fake).is_empty()).await;
    let _second = election.campaign("a").await.unwrap();
    until_active(&fake, "a").await;
    let record: Value = serde_json::from_slice(&client.get(RECORD).await.unwrap().into_value().unwrap()).unwrap();
    assert_eq!((&record["holder"]["name"], &record["phase"]), (&json!("a"), &json!("active")));

    cluster.node_mut(1).kill();
    fake.remove("pods", "a");
    wait::until("the controller to miss its store", TIMEOUT, async || {
        let (_, metrics) = http::get(desk, "/metrics").await.ok()?;
        metrics.contains("error_type=\"store\"").then_some(())
    })
    .await;
    assert_eq!(active(&fake), ["a".to_owned()].into());
    cluster.start_all().await;
    fake.until("nobody is active", |fake| active(fake).is_empty()).await;
    assert!(controller.stop(TIMEOUT).await.success(), "{}", controller.output());
}
