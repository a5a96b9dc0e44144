//! A cluster in operation: started, grown, shrunk, changed under its callers, backed up and restored.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

mod alerts;
mod backup;
mod bad_start;
mod changing_cluster;
mod copies;
mod dev_cluster;
mod foreign_directory;
mod haproxy;
mod history;
mod kubernetes;
mod leader_priority;
mod membership;
mod prometheus;
mod self_replacement;
mod snapshots;
mod status;
mod succession;
mod supervised;
mod test_cluster;

use d_engine_proto::v1::Consistency;
use d_engine_tests::cluster::{Cluster, Node};
use d_engine_tests::wait;

/// Starts a node, which must exit by itself, and checks that its message contains every one of `words`.
async fn is_refused(cluster: &mut Cluster, id: u32, words: &[&str]) {
    let node = cluster.node_mut(id);
    let before = node.output().len();
    node.start();
    let (success, output) = node.exit().await;
    let said = &output[before..];
    assert!(!success, "the server started and ended well:\n{said}");
    assert!(!said.contains("panicked"), "a panic is no message:\n{said}");
    for word in words {
        assert!(said.contains(word), "the message does not say {word:?}:\n{said}");
    }
}

async fn every_node_shows(cluster: &Cluster, key: &str, value: &str) {
    for node in cluster.nodes() {
        shows(node, key, value).await;
    }
}

async fn shows(node: &Node, key: &str, value: &str) {
    let direct = node.direct(wait::TIMEOUT);
    let response = wait::until("a linearizable read", wait::TIMEOUT, || async {
        direct.get(key, Consistency::Linearizable, 0).await.ok()
    })
    .await;
    assert_eq!(response.kv.map(|kv| kv.value), Some(value.to_owned().into()), "node {}", node.id);
}
