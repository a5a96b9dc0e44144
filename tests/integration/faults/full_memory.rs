//! Clients cannot fill a member's memory, and a node whose store does not fit says so.
//!
//! The configured limit is less than any process uses, so the store may take exactly the share that it is always allowed.

use d_engine_proto::etcd;
use d_engine_proto::v1::{self, Consistency};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait;

use super::full_disk::until_alarms;
use super::remedies::run;

pub(super) const LIMIT: &str = "D_ENGINE__STORE__MEMORY_LIMIT_BYTES";

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_without_memory_stops_growth_until_keys_are_deleted() {
    let mut cluster = Cluster::start_stable(3).await;
    let leader = cluster.leader(&[]).await;
    let small = leader % 3 + 1;
    cluster.node_mut(small).set_environment(LIMIT, "800000");
    cluster.node_mut(small).restart().await;
    let direct = cluster.node(leader).direct(wait::TIMEOUT);
    let grant = v1::LeaseGrantRequest { ttl_ms: 600_000, ..Default::default() };
    let lease = direct.lease().grant(direct.timed(grant)).await.unwrap().into_inner().lease;
    direct.put("large", &"x".repeat(100_000)).await.unwrap();
    until_alarms(&cluster, &[small]).await;

    // On a busy machine, the follower's report may expire for a moment.
    let attempts = std::cell::Cell::new(0);
    let new_key = || format!("new/{}", attempts.replace(attempts.get() + 1));
    let rejected = wait::until("a rejection", wait::TIMEOUT, || async { direct.put(&new_key(), "").await.err() }).await;
    assert!(rejected.message().starts_with(&format!("memory exhausted: node {small} ")), "{rejected}");
    for node in cluster.nodes() {
        let rejected = wait::until("a rejection through etcd's API", wait::TIMEOUT, || async {
            let put = etcd::PutRequest { key: new_key().into(), ..Default::default() };
            let rejected = node.direct(wait::TIMEOUT).etcd().put(put).await.err();
            rejected.filter(|status| status.code() == tonic::Code::ResourceExhausted)
        });
        assert_eq!(rejected.await.message(), "etcdserver: mvcc: database space exceeded");
    }
    direct.put("large", &"y".repeat(100_000)).await.unwrap();
    direct.get("large", Consistency::Linearizable, 0).await.unwrap();
    direct.lease().renew(direct.timed(v1::LeaseRenewRequest { lease })).await.unwrap();

    let delete = v1::DeleteRequest { key: "large".into(), ..Default::default() };
    direct.kv().delete(direct.timed(delete)).await.unwrap();
    direct.put(&new_key(), "").await.unwrap();
    until_alarms(&cluster, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_store_does_not_fit_names_the_memory_with_which_it_starts() {
    let mut cluster = Cluster::start_with(Shape { nodes: 1, ..Shape::stable() }).await;
    cluster.leader(&[]).await;
    let node = cluster.node_mut(1);
    for key in 0..8 {
        node.direct(wait::TIMEOUT).put(&key.to_string(), &"x".repeat(1_000_000)).await.unwrap();
    }
    node.stop().await;
    node.set_environment(LIMIT, "800000");
    node.start();
    let (succeeded, output) = node.exit().await;
    assert!(!succeeded);
    let (_, rest) = output.split_once("it has 8 MiB, so the node needs about ").expect(&output);
    let needed: u64 = rest.split(' ').next().unwrap().parse().unwrap();
    for limit in [needed << 20, 0] {
        node.set_environment(LIMIT, limit.to_string());
        node.start();
        node.ready().await;
        assert!(node.direct(wait::TIMEOUT).get("7", Consistency::Eventual, 8).await.unwrap().kv.is_some());
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_without_memory_raises_its_alarm_and_stops_no_write() {
    let mut cluster = Cluster::prepare(Shape { nodes: 2, ..Shape::stable() }).await;
    cluster.node(1).write_config(&cluster.members()[..1], &Shape::stable().extra);
    cluster.node(1).accepts_members();
    cluster.node_mut(2).set_environment(LIMIT, "800000");
    cluster.node_mut(1).start();
    cluster.node_mut(1).ready().await;
    cluster.node_mut(2).start();
    let add = format!("member add --learner {}", cluster.node(2).address);
    wait::until("the learner", wait::TIMEOUT, || async { run(&cluster, &add).ok() }).await;
    cluster.node_mut(2).ready().await;

    cluster.node(1).direct(wait::TIMEOUT).put("large", &"x".repeat(200_000)).await.unwrap();
    cluster.node(2).until_metric("d_engine_alarm{name=\"memory\"}", |raised| raised == 1.0).await;
    for node in cluster.nodes() {
        let put = etcd::PutRequest { key: format!("through/{}", node.id).into(), ..Default::default() };
        node.direct(wait::TIMEOUT).etcd().put(put).await.unwrap();
    }
    wait::until("the promotion", wait::TIMEOUT, || async { run(&cluster, "member promote 2").ok() }).await;
    until_alarms(&cluster, &[2]).await;
}
