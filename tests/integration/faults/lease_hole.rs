//! The lease hole: a leader that was stopped past its lease, while another was elected and wrote, goes on and believes
//! for a moment that it still leads. No read it serves as linearizable or within its lease may show the old value.

use std::time::Duration;

use d_engine_proto::v1::{Consistency, GetResponse};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::seed::size;
use d_engine_tests::wait;

/// The timeout of one attempt, which callers may repeat.
const ATTEMPT: Duration = Duration::from_millis(500);

/// Writes until a node has acknowledged it. The value is the same each time, so a repetition changes nothing.
async fn write(nodes: &[DirectNode], key: &str, value: &str) {
    wait::until("a leader that acknowledges a write", wait::TIMEOUT, || async {
        for node in nodes {
            if node.put(key, value).await.is_ok() {
                return Some(());
            }
        }
        None
    })
    .await;
}

fn shown(response: &GetResponse) -> Option<&[u8]> {
    response.kv.as_ref().map(|kv| &kv.value[..])
}

/// Reads from `node` repeatedly. A refusal is allowed, an old value is not.
async fn no_stale_answer(node: DirectNode, consistency: Consistency, value: String, reads: usize) {
    for _ in 0..reads {
        if let Ok(response) = node.get("key", consistency, 0).await {
            assert_eq!(shown(&response), Some(value.as_bytes()), "stale {consistency:?} read");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_paused_past_its_lease_serves_no_stale_read() {
    let mut cluster = Cluster::start(3).await;
    for round in 0..size(2, 5) {
        let all: Vec<DirectNode> = cluster.nodes().iter().map(|node| node.direct(ATTEMPT)).collect();
        write(&all, "key", &format!("old {round}")).await;
        let old = cluster.leader(&[]).await;
        let others: Vec<DirectNode> =
            cluster.nodes().iter().filter(|node| node.id != old).map(|node| node.direct(ATTEMPT)).collect();

        cluster.node_mut(old).process().pause();
        let value = format!("new {round}");
        write(&others, "key", &value).await;

        // The reads are in the old leader's sockets before it resumes, so they meet it in its old state.
        let node = cluster.node(old);
        let readers: Vec<_> = (0..64)
            .map(|reader| {
                let kind = if reader % 4 == 0 { Consistency::Linearizable } else { Consistency::Lease };
                tokio::spawn(no_stale_answer(node.direct(wait::TIMEOUT), kind, value.clone(), 10))
            })
            .collect();
        wait::pass(Duration::from_millis(50)).await;
        cluster.node_mut(old).process().resume();
        for reader in readers {
            reader.await.unwrap();
        }
        // The old leader learns of the new one and serves its value.
        let node = cluster.node(old).direct(ATTEMPT);
        wait::until("the old leader to serve the new value", wait::TIMEOUT, || async {
            let response = node.get("key", Consistency::Linearizable, 0).await.ok()?;
            (response.kv?.value == value.as_bytes()).then_some(())
        })
        .await;
    }
}
