//! A node exits when a task that it relies on panics. A real process must not go on answering without the task: it
//! exits with an error that names the task, and with a code that a supervisor sees. A panic in a client's call ends
//! that call only.

use std::time::Duration;

use d_engine_proto::v1::change_member_request::Change;
use d_engine_proto::v1::{ChangeMemberRequest, Consistency, LeaseGrantRequest, LeaseRenewRequest, RemoveMember};
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::seed::{sample, seed};
use d_engine_tests::wait;

/// The timeout of a call that the dying node may never answer.
const ATTEMPT: Duration = Duration::from_secs(1);

/// By their names in the error. Tasks that hardly ever run are left to unit tests.
const TASKS: [&str; 11] = [
    "the log writer",
    "a task of openraft",
    "leadership monitoring",
    "the proposer",
    "read confirmation",
    "a membership change",
    "watch delivery",
    "lease expiry",
    "lease renewal",
    "revision time sampling",
    "kv-write",
];

/// Gives every task something to do.
async fn use_everything(node: &DirectNode, number: u32) {
    let key = format!("key-{number}");
    let _ = node.put(&key, "value").await;
    let _ = node.get(&key, Consistency::Linearizable, 0).await;
    let change = Some(Change::Remove(RemoveMember { id: 9 }));
    let _ = node.cluster().change_member(node.timed(ChangeMemberRequest { change, force: false })).await;
    let grant = LeaseGrantRequest { ttl_ms: 1000, ..LeaseGrantRequest::default() };
    if let Ok(granted) = node.lease().grant(node.timed(grant)).await {
        let renew = LeaseRenewRequest { lease: granted.into_inner().lease };
        let _ = node.lease().renew(node.timed(renew)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_ends_when_a_task_that_it_relies_on_panics() {
    for task in sample(seed(), 3, TASKS) {
        let mut cluster = Cluster::start_with(Shape { nodes: 1, faulty: true, ..Shape::default() }).await;
        let node = cluster.node_mut(1);
        let direct = node.direct(ATTEMPT);
        use_everything(&direct, 0).await;
        assert!(node.process().ended().is_none(), "before {task} panicked");

        node.faults().arm(&format!("in-task/{}", task.replace(' ', "-")), 1, "panic").await;
        let mut number = 0;
        let status = wait::until(&format!("the end by {task}"), wait::TIMEOUT, || {
            number += 1;
            let ended = node.process().ended();
            let direct = direct.clone();
            async move {
                if ended.is_none() {
                    use_everything(&direct, number).await;
                }
                ended
            }
        })
        .await;
        let output = node.output();
        assert!(!status.success(), "{task}: {status}");
        assert!(output.contains(&format!("{task} panicked")), "{task}: {output}");
        assert!(output.contains("the node is stopping after a fatal error"), "{task}: {output}");
        cluster.accept_exits();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_other_members_go_on_and_take_the_node_back() {
    let mut cluster = Cluster::start_with(Shape { nodes: 3, faulty: true, ..Shape::stable() }).await;
    let leader = cluster.leader(&[]).await;
    cluster.node(leader).direct(wait::TIMEOUT).put("before", "1").await.unwrap();
    cluster.node_mut(leader).faults().arm("in-task/the-proposer", 1, "panic").await;
    let dying = cluster.node(leader).direct(ATTEMPT);
    let (well, _) = {
        let ended = cluster.node_mut(leader).exit();
        let poking = async {
            loop {
                let _ = dying.put("during", "2").await;
            }
        };
        tokio::select! { ended = ended => ended, () = poking => unreachable!() }
    };
    assert!(!well);
    let next = cluster.leader(&[leader]).await;
    assert_ne!(next, leader);
    cluster.node(next).direct(wait::TIMEOUT).put("after", "3").await.unwrap();

    cluster.start_all().await;
    let back = cluster.node(leader).direct(wait::TIMEOUT);
    let found = back.get("before", Consistency::Linearizable, 0).await.unwrap();
    assert_eq!(&found.kv.unwrap().value[..], b"1");
    let found = back.get("after", Consistency::Linearizable, 0).await.unwrap();
    assert_eq!(&found.kv.unwrap().value[..], b"3");
}
