//! Members on the wrong side of a partition do not pass for current, even if the former leader is with them.

use d_engine_proto::etcd::watch_client::WatchClient;
use d_engine_proto::etcd::{WatchCreateRequest, WatchRequest, watch_request};
use d_engine_tests::cluster::{Cluster, http};
use d_engine_tests::wait;
use futures_util::{StreamExt, stream};

/// To the two that are left, members that are down look like a majority that goes on without them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_follower_of_a_leader_without_a_quorum_ends_its_watches() {
    let mut cluster = Cluster::start(5).await;
    let leader = cluster.leader(&[]).await;
    let follower = leader % 5 + 1;
    let create = WatchCreateRequest { key: "key".into(), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let client = WatchClient::connect(format!("http://{}", cluster.node(follower).address)).await.unwrap();
    let mut watch = wait::until("the watch to open", wait::TIMEOUT, || {
        let mut request = tonic::Request::new(stream::iter([create.clone()]).chain(stream::pending()));
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        let mut client = client.clone();
        async move { client.watch(request).await.ok() }
    })
    .await
    .into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);

    for id in (1..=5).filter(|id| ![leader, follower].contains(id)) {
        cluster.node_mut(id).kill();
    }
    let ended = tokio::time::timeout(wait::TIMEOUT, watch.message()).await.expect("the watch stays silent");
    assert_eq!(ended.unwrap_err().message(), "etcdserver: no leader");
    assert_eq!(http::get(cluster.node(follower).http_address, "/ready").await.unwrap().0, 503);
}
