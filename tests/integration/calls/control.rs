//! The control stream on real members.

use std::time::Duration;

use d_engine_client::Client;
use d_engine_proto::v1::control_client::ControlClient;
use d_engine_proto::v1::{self, HolderState};
use d_engine_tests::cluster::{Cluster, Node};
use d_engine_tests::wait;
use futures_util::{StreamExt, future, stream};

const LONG: Duration = Duration::from_secs(600);

/// Renews a lease at one member, and returns its TTL and the state of its holder.
async fn renew(cluster: &Cluster, id: u32, lease: u64, holder: v1::LockHolder) -> (Duration, HolderState) {
    let request = v1::ControlRequest { renewals: vec![v1::Renewal { id: 1, lease, holder: Some(holder) }] };
    let result = wait::until("a result", wait::TIMEOUT, || async {
        let mut control = ControlClient::new(cluster.node(id).direct(wait::TIMEOUT).channel());
        let responses = control.exchange(stream::iter([request.clone()])).await.ok()?;
        responses.into_inner().message().await.ok()??.results.pop()
    });
    let result = result.await;
    (Duration::from_millis(result.ttl_ms), result.holder())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_member_confirms_only_the_youngest_holder_of_an_existing_key() {
    use HolderState::{Confirmed, Superseded, Unspecified};
    let cluster = Cluster::start_stable(3).await;
    let client = cluster.client(wait::TIMEOUT);
    for id in 1..=3 {
        let lease = client.grant_lease(LONG).await.unwrap().lease;
        let create_revision = client.put("key", "me").lease(lease).await.unwrap().header.revision.get();
        let young = v1::LockHolder { key: "key".into(), create_revision, value: "me".into(), nonce: 1, age_ms: 0 };
        let old = v1::LockHolder { nonce: 2, age_ms: 3_600_000, ..young.clone() };
        for (holder, state) in [
            (v1::LockHolder { value: "other".into(), ..young.clone() }, Unspecified),
            (v1::LockHolder { create_revision: create_revision + 1, ..young.clone() }, Unspecified),
            (old.clone(), Confirmed),
            (young.clone(), Confirmed),
            (old, Superseded),
            (young.clone(), Confirmed),
        ] {
            assert_eq!(renew(&cluster, id, lease.get(), holder.clone()).await, (LONG, state), "{holder:?}");
        }
        client.delete("key").await.unwrap();
        assert_eq!(renew(&cluster, id, lease.get(), young.clone()).await, (LONG, Unspecified));
        client.revoke_lease(lease).await.unwrap();
        assert_eq!(renew(&cluster, id, lease.get(), young).await, (Duration::ZERO, Unspecified));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_announces_the_next_leader_and_keeps_its_locks_without_a_read() {
    const TTL: Duration = Duration::from_secs(24);
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader(&[]).await;
    let follower = cluster.node(leader % 3 + 1);
    let client = Client::builder().endpoints([follower.address.to_string()]).call_timeout(wait::TIMEOUT).build();
    let guard = client.unwrap().lock("job").ttl(TTL).acquire().await.unwrap();
    let ping = stream::iter([v1::ControlRequest::default()]).chain(stream::pending());
    let opened = ControlClient::new(follower.direct(wait::TIMEOUT).channel()).exchange(ping).await;
    let mut announcements = opened.unwrap().into_inner().map(|response| response.unwrap().members.unwrap());
    assert_eq!(announcements.next().await.unwrap().members.len(), 3);

    cluster.node_mut(leader).kill();
    let next =
        announcements.any(|members| std::future::ready(members.leader.is_some_and(|next| next.node_id != leader)));
    assert!(tokio::time::timeout(wait::TIMEOUT, next).await.unwrap());
    cluster.leader(&[leader]).await;
    // Any member can serve a read, and only that member counts it.
    let survivors = || cluster.nodes().iter().filter(|node| node.id != leader);
    let reads_of = async |node: &Node| node.direct(wait::TIMEOUT).status().await.unwrap().load.unwrap().reads;
    let reads = || future::join_all(survivors().map(reads_of));
    let before = reads().await;
    let counted = tokio::time::Instant::now();
    wait::until("a renewal", wait::TIMEOUT, || async { (counted.elapsed() + guard.remaining() > TTL).then_some(()) })
        .await;
    assert!(guard.is_held());
    assert_eq!(reads().await, before);
}
