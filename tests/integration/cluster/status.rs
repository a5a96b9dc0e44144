//! What `d-engine status`, the log and the metrics tell an operator.

use std::process::Command;

use d_engine_proto::{etcd, v1};
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, TIMEOUT};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::net::TcpStream;
use tonic::Code;

/// Runs the CLI until it exits with `code` and prints `words`. Returns standard output, followed by standard error.
async fn until_printed(endpoints: &[String], command: &str, code: i32, words: &str) -> String {
    wait::until(&format!("`{command}` to print {words:?}"), TIMEOUT, || async {
        let mut cli = Command::new(d_engine());
        let output = cli.args(["--endpoints", &endpoints.join(",")]).args(command.split(' ')).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code() == Some(code) && printed.contains(words)).then_some(printed)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exceeded_quota_shows_in_the_status_the_log_and_a_metric_until_there_is_room() {
    const METRIC: &str = "d_engine_alarm{name=\"storage_quota\"}";
    let extra = "[store]\nmax_bytes = 200000\n".to_owned();
    let mut cluster = Cluster::prepare(Shape { nodes: 1, extra, ..Shape::default() }).await;
    cluster.node_mut(1).set_environment("D_ENGINE__CLUSTER__LEADER_PRIORITY", "7");
    cluster.start_all().await;
    let (node, endpoints, client) = (cluster.node(1), cluster.addresses(), cluster.client(TIMEOUT));
    assert_eq!(node.metric(METRIC).await, Some(0.0));

    client.put("large", "x".repeat(300_000)).await.unwrap();
    node.until_logged("alarm raised: storage quota exceeded").await;
    assert_eq!(node.metric(METRIC).await, Some(1.0));
    let table = until_printed(&endpoints, "status", 0, "storage quota exceeded").await;
    let cells: Vec<_> = table.lines().nth(1).unwrap().split_whitespace().collect();
    assert!(matches!(cells[..], [.., levels, "150%", "7"] if levels.starts_with("2/")), "{table}");
    let json: Value = serde_json::from_str(&until_printed(&endpoints, "status -o json", 0, "").await).unwrap();
    assert_eq!(json[0]["alarms"][0]["name"], "storage_quota");
    until_printed(&endpoints, "status --check", 5, &format!("alarm {}: storage quota", node.address)).await;

    client.delete("large").await.unwrap();
    node.until_logged("alarm cleared").await;
    assert_eq!(node.metric(METRIC).await, Some(0.0));
    assert_eq!(until_printed(&endpoints, "status --check", 0, "").await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_connections_raise_an_alarm() {
    let extra = "[network]\nconnections_max = 16\n".to_owned();
    let cluster = Cluster::start_with(Shape { nodes: 1, extra, ..Shape::default() }).await;
    let mut connections = Vec::new();
    for _ in 0..20 {
        connections.push(TcpStream::connect(cluster.node(1).address).await.unwrap());
    }
    cluster.node(1).until_logged("alarm raised: connections were rejected").await;
    drop(connections);
    until_printed(&cluster.addresses(), "status --check", 5, "network.connections_max").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_does_not_answer_for_another_member_that_advertises_its_address() {
    let mut cluster = Cluster::prepare(Shape { nodes: 2, ..Shape::default() }).await;
    let endpoints = [1, 2].map(|id| cluster.node(id).address.to_string());
    cluster.node(2).advertise(&endpoints[0]);
    cluster.start_all().await;
    until_printed(&endpoints[..1], "status --check", 5, "node 1 responded at the address of member 2").await;
    until_printed(&endpoints[..1], "status --check --only-endpoints", 5, "no endpoint leads to voter 2").await;
    until_printed(&endpoints, "status --check", 0, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_finds_endpoints_of_different_clusters() {
    let (one, other) = (Cluster::start(1).await, Cluster::start(1).await);
    until_printed(&[one.addresses(), other.addresses()].concat(), "status --check", 5, "other_cluster ").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_node_says_why_it_is_not_replaced_and_does_not_answer_for_the_cluster() {
    let mut cluster = Cluster::start_stable(3).await;
    let endpoints = cluster.addresses();
    let node = cluster.node_mut(3);
    node.kill();
    node.lose_data();
    node.set_environment("D_ENGINE__CLUSTER__SELF_REPLACEMENT", "true");
    node.start();
    node.until_logged("the leader does not have").await;

    let rejected = node.direct(TIMEOUT).cluster().members(v1::MembersRequest {}).await.unwrap_err();
    assert_eq!(rejected.code(), Code::Unavailable, "{rejected}");
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", node.address)).unwrap().connect_lazy();
    let mut etcd = etcd::cluster_client::ClusterClient::new(channel);
    assert_eq!(etcd.member_list(etcd::MemberListRequest::default()).await.unwrap_err().code(), Code::Unavailable);
    for _ in 0..10 {
        assert_eq!(cluster.client(TIMEOUT).members().await.unwrap().members.len(), 3);
    }
    until_printed(&endpoints, "status", 0, "the leader does not have cluster.self_replacement enabled").await;
    until_printed(&endpoints, "status --check", 5, &format!("not_ready {}", endpoints[2])).await;
    cluster.node_mut(3).kill();
    until_printed(&endpoints[..1], "status --check", 5, &format!("unreachable {}", endpoints[2])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_says_that_all_volumes_are_lost() {
    let mut cluster = Cluster::prepare(Shape { nodes: 2, ..Shape::default() }).await;
    for id in [1, 2] {
        cluster.node_mut(id).set_environment("D_ENGINE__CLUSTER__INITIAL_CLUSTER_STATE", "existing");
        cluster.node_mut(id).start();
    }
    let printed = until_printed(&cluster.addresses(), "status", 5, "mount the volume").await;
    assert!(printed.contains("disaster-recovery.md") && !printed.contains("members that are down"), "{printed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_all_members_at_once_logs_no_error() {
    let mut cluster = Cluster::start_stable(3).await;
    for id in 1..=3 {
        let pid = Pid::from_raw(cluster.node_mut(id).process().id().cast_signed()).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
    }
    for id in 1..=3 {
        let (success, output) = cluster.node_mut(id).exit().await;
        assert!(success && !output.contains("ERROR"), "{output}");
    }
}
