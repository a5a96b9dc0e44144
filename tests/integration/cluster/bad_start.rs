//! A server that is started wrongly says what is wrong and what to do, and harms nothing.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use d_engine_proto::v1::Consistency;
use d_engine_tests::cluster::http;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait;

use crate::{every_node_shows, is_refused};

const DEADLINE: Duration = Duration::from_secs(5);

async fn three() -> Cluster {
    Cluster::prepare(Shape::stable()).await
}

/// The tests of the configuration have all other mistakes.
#[tokio::test]
async fn an_unknown_key_is_named() {
    let mut cluster = three().await;
    cluster.node(1).write_config(&cluster.members(), "[raft.election]\nelection_timeout = 5\n");
    is_refused(&mut cluster, 1, &["config.toml", "election_timeout"]).await;
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    let mut cluster = three().await;
    let address = cluster.node(1).address;
    let taken = TcpListener::bind(address).unwrap();
    is_refused(&mut cluster, 1, &[&address.to_string()]).await;
    drop(taken);
    let address = cluster.node(1).http_address;
    let _taken = TcpListener::bind(address).unwrap();
    is_refused(&mut cluster, 1, &[&address.to_string()]).await;
}

#[tokio::test]
async fn the_data_directory_of_another_node_is_refused_and_left_alone() {
    let mut cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader(&[]).await;
    cluster.node(leader).direct(wait::TIMEOUT).put("key", "value").await.unwrap();
    cluster.stop_all().await;
    // Node 1 finds the directory of node 2 in place of its own.
    let (one, two) = (cluster.node(1).data(), cluster.node(2).data());
    let aside = cluster.directory().join("aside");
    std::fs::rename(&one, &aside).unwrap();
    std::fs::rename(&two, &one).unwrap();
    is_refused(&mut cluster, 1, &[&one.display().to_string(), "node"]).await;

    std::fs::rename(&one, &two).unwrap();
    std::fs::rename(&aside, &one).unwrap();
    cluster.start_all().await;
    every_node_shows(&cluster, "key", "value").await;
}

/// Otherwise operators would look for a fault where there is none.
#[tokio::test]
async fn a_node_alone_starts_and_stops_without_a_warning() {
    let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
    for _ in 0..2 {
        cluster.start_all().await;
        assert!(cluster.node(1).direct(wait::TIMEOUT).put("key", "value").await.is_ok());
        cluster.node_mut(1).stop().await;
    }
    let output = cluster.node(1).output();
    assert!(output.contains("stopped"), "{output}");
    let is_warning = |line: &&str| line.contains("WARN") || line.contains("ERROR");
    // On a busy machine even a healthy node has slow calls.
    let warnings: Vec<_> = output.lines().filter(is_warning).filter(|line| !line.contains("slow request")).collect();
    assert!(warnings.is_empty(), "{warnings:#?}");
}

#[tokio::test]
async fn a_directory_in_use_by_a_running_node_is_refused() {
    let cluster = Cluster::start_with(Shape { nodes: 1, ..Shape::default() }).await;
    let config = std::fs::read_to_string(cluster.node(1).config()).unwrap();
    let text = config.replace(":9081", ":9071").replace(":9181", ":9171");
    let other = cluster.directory().join("other.toml");
    std::fs::write(&other, text).unwrap();
    let output = std::process::Command::new(d_engine_tests::cluster::process::d_engine())
        .args(["server", "--config"])
        .arg(&other)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned() + &String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && said.contains("in use"), "{said}");
}

#[tokio::test]
async fn a_directory_of_something_else_is_refused_and_left_alone() {
    let mut cluster = three().await;
    // Not in the root, where a mount point may have files of its own, but where the node keeps its log.
    let log = cluster.node(1).data().join("log");
    std::fs::create_dir_all(&log).unwrap();
    std::fs::write(log.join("thesis.tex"), "years of work").unwrap();
    is_refused(&mut cluster, 1, &[&log.display().to_string()]).await;
    assert_eq!(std::fs::read_to_string(log.join("thesis.tex")).unwrap(), "years of work");
}

/// Lists that name different members could otherwise form two clusters, each of which takes itself for the only one.
#[tokio::test]
async fn differing_member_lists_never_form_a_cluster_of_both() {
    let mut cluster = three().await;
    let list = cluster.members();
    let stranger = SocketAddr::from((list[0].1.ip(), 9089));
    cluster.node(1).write_config(&[list[0], list[1], (9, stranger)], "");
    for id in 1..=3 {
        cluster.node_mut(id).start();
    }
    // The first node to notice exits with the reason, perhaps before another one has asked it.
    wait::until("a node to complain of the differing lists", wait::TIMEOUT, || async {
        (1..=3).any(|id| cluster.node(id).output().contains("cluster.initial_cluster differs")).then_some(())
    })
    .await;
    for id in 1..=3 {
        let output = cluster.node(id).output();
        assert!(!output.contains("panicked") && !output.contains("formed the cluster"), "node {id}: {output}");
        let ready = http::get(cluster.node(id).http_address, "/ready").await;
        assert!(!matches!(ready, Ok((200, _))), "node {id} says it is ready");
    }
}

#[tokio::test]
async fn without_a_quorum_a_node_waits_and_says_so() {
    let mut cluster = three().await;
    cluster.node_mut(1).start();
    let status = wait::until("node 1 to answer", wait::TIMEOUT, || async {
        http::get(cluster.node(1).http_address, "/ready").await.ok()
    })
    .await;
    assert_eq!(status.0, 503, "{status:?}");
    let health = http::get(cluster.node(1).http_address, "/health").await.unwrap();
    assert_eq!(health.0, 200, "alive, though not ready: {health:?}");
    let node = cluster.node(1).direct(Duration::from_secs(1));
    assert!(node.put("key", "value").await.is_err());
    assert!(node.get("key", Consistency::Linearizable, 0).await.is_err());
    let missing = [2, 3].map(|id| format!("node {id} at {}: Connection refused", cluster.node(id).address));
    wait::until("node 1 to say whom it waits for, and why", wait::TIMEOUT, || async {
        let output = cluster.node(1).output();
        missing.iter().all(|missing| output.contains(missing)).then_some(())
    })
    .await;
    // With a quorum, the cluster works.
    cluster.start_all().await;
    let leader = cluster.leader(&[]).await;
    cluster.node(leader).direct(wait::TIMEOUT).put("key", "value").await.unwrap();
    every_node_shows(&cluster, "key", "value").await;
}

/// A template gave all machines the same id. None of them has ever served.
#[tokio::test]
async fn nodes_whose_ids_are_corrected_after_the_first_start_form_a_cluster() {
    const NODE_ID: &str = "D_ENGINE__CLUSTER__NODE_ID";
    let mut cluster = three().await;
    for id in 1..=3 {
        cluster.node_mut(id).set_environment(NODE_ID, "1");
        cluster.node_mut(id).start();
    }
    for id in [2, 3] {
        let (well, output) = cluster.node_mut(id).exit().await;
        assert!(!well && output.contains("cluster.node_id 1"), "{output}");
    }
    cluster.node_mut(1).kill();
    for id in 1..=3 {
        cluster.node_mut(id).set_environment(NODE_ID, id.to_string());
    }
    cluster.start_all().await;
    let leader = cluster.leader(&[]).await;
    cluster.node(leader).direct(wait::TIMEOUT).put("key", "value").await.unwrap();
    every_node_shows(&cluster, "key", "value").await;
}

/// Waits until every node has said that it lacks its data.
async fn all_miss_their_data(cluster: &Cluster) {
    wait::until("every node to miss its data", wait::TIMEOUT, || async {
        let misses = |id| cluster.node(id).output().contains("this node has no data");
        (1..=3).all(misses).then_some(())
    })
    .await;
}

/// After a power cut, the servers start before their volumes are mounted.
#[tokio::test]
async fn nodes_whose_cluster_exists_form_a_new_one_only_when_told() {
    let mut cluster = three().await;
    for id in 1..=3 {
        cluster.node_mut(id).set_environment("D_ENGINE__CLUSTER__INITIAL_CLUSTER_STATE", "existing");
        cluster.node_mut(id).start();
    }
    // This is their first start, which has to be allowed once.
    all_miss_their_data(&cluster).await;
    let allowed = cluster.node(1).data().join("NEW_CLUSTER");
    assert!(cluster.node(1).output().contains(&allowed.display().to_string()));
    std::fs::write(&allowed, "").unwrap();
    for id in 1..=3 {
        cluster.node_mut(id).ready().await;
    }
    let leader = cluster.leader(&[]).await;
    cluster.node(leader).direct(wait::TIMEOUT).put("key", "value").await.unwrap();

    cluster.stop_all().await;
    for id in 1..=3 {
        let (mounted, volume) = (cluster.node(id).data(), cluster.directory().join(format!("volume-{id}")));
        std::fs::rename(&mounted, volume).unwrap();
        std::fs::create_dir(&mounted).unwrap();
        std::fs::remove_file(cluster.node(id).log()).unwrap();
        cluster.node_mut(id).start();
    }
    all_miss_their_data(&cluster).await;
    for id in 1..=3 {
        assert!(!cluster.node(id).output().contains("formed the cluster"));
        assert!(cluster.node(id).direct(DEADLINE).put("key", "surprise").await.is_err());
        cluster.node_mut(id).stop().await;
        std::fs::remove_dir_all(cluster.node(id).data()).unwrap();
        std::fs::rename(cluster.directory().join(format!("volume-{id}")), cluster.node(id).data()).unwrap();
    }
    cluster.start_all().await;
    every_node_shows(&cluster, "key", "value").await;
}
