//! Tests how an idle or unavailable node appears to etcd's clients and to health probes.

use d_engine_proto::etcd::{
    self, alarm_request::AlarmAction, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, request_op::Request as Op, watch_client::WatchClient,
    watch_request::RequestUnion as Action,
};

use super::*;

/// A node that is alive, but has no leader, because the other member is silent.
async fn start_alone() -> (Node, TcpListener) {
    let other = listen().await;
    let node = Node::start_with_peer(Some(&other), &RaftNodeConfig::default()).await;
    (node, other)
}

/// The HTTP status of a `GET` on the client port.
async fn http_code(node: &Node, path: &str) -> u16 {
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", node.address);
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    within(stream.read_to_string(&mut answer)).await.unwrap();
    answer.split(' ').nth(1).unwrap().parse().unwrap()
}

/// Otherwise a node would be restarted because its peers are down, or get requests that it cannot serve.
#[tokio::test(flavor = "multi_thread")]
async fn probes_tell_a_node_without_a_quorum_from_one_that_serves_and_from_a_dead_one() {
    let codes = async |node: &Node| {
        let mut codes = Vec::new();
        for path in ["/livez", "/health?serializable=true", "/readyz", "/health"] {
            codes.push(http_code(node, path).await);
        }
        codes
    };
    let (alone, _other) = start_alone().await;
    assert_eq!(codes(&alone).await, [200, 200, 503, 503]);
    let node = Node::start().await;
    within(async { while codes(&node).await != [200; 4] {} }).await;
    node.engine.consensus().stop().await;
    assert_eq!(codes(&node).await, [503; 4]);
}

/// Otherwise a busy node would be restarted.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_says_that_it_lives() {
    let mut config = RaftNodeConfig::default();
    config.network.connections_max = 1;
    let node = Node::start_with(&config).await;
    let mut kv = node.kv().await;
    kv.put(put("k", "v")).await.unwrap();
    assert_eq!(http_code(&node, "/livez").await, 200);
    assert_eq!(http_code(&node, "/health?serializable=true").await, 200);
    assert_eq!(http_code(&node, "/readyz").await, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_paths_are_not_found_and_unknown_methods_are_unimplemented() {
    let node = Node::start().await;
    assert_eq!(http_code(&node, "/debug/pprof").await, 404);
    assert_eq!(raw_call(&node, "/package.Service/Method", b"").await.code(), Code::Unimplemented);
}

/// `clientv3` requires a leader on every keep-alive stream, so that it can renew its leases on another member.
#[tokio::test(flavor = "multi_thread")]
async fn a_keep_alive_that_needs_a_leader_ends_without_one() {
    let (alone, _other) = start_alone().await;
    let mut leases = LeaseClient::new(alone.channel().await);
    let mut request = Request::new(tokio_stream::pending());
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let mut answers = within(leases.lease_keep_alive(request)).await.unwrap().into_inner();
    let ended = within(answers.message()).await.unwrap_err();
    assert_eq!((ended.code(), ended.message()), (Code::Unavailable, "etcdserver: no leader"));
}

/// After "no leader", clients give up their watch permanently.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_on_a_node_without_a_leader_or_a_revision_is_told_to_try_again() {
    let (alone, _other) = start_alone().await;
    let mut watches = WatchClient::new(alone.channel().await);
    let rejected = within(watches.watch(tokio_stream::pending())).await.unwrap_err();
    assert_eq!((rejected.code(), rejected.message()), (Code::Unavailable, "etcdserver: request timed out"));
}

/// Applications that run against an etcd with a raised `--max-txn-ops` depend on this.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_may_have_a_thousand_operations_in_each_branch() {
    let node = Node::start().await;
    let put = |number: u32| {
        let request = etcd::PutRequest { key: number.to_string().into(), ..Default::default() };
        etcd::RequestOp { request: Some(Op::RequestPut(request)) }
    };
    let (success, failure) = ((0..1024).map(put).collect(), (0..1024).map(put).collect());
    let request = etcd::TxnRequest { success, failure, ..Default::default() };
    let answer = within(KvClient::new(node.channel().await).txn(request)).await.unwrap().into_inner();
    assert_eq!((answer.succeeded, answer.responses.len()), (true, 1024));
}

/// Clients compare the error text to tell users what to do.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_is_what_etcd_calls_a_database_without_space() {
    let node = Node::start().await;
    let channel = node.channel().await;
    let (mut kv, mut leases) = (KvClient::new(channel.clone()), LeaseClient::new(channel));
    let put = |key: &'static str| etcd::PutRequest { key: key.into(), ..Default::default() };
    kv.put(put("k")).await.unwrap();
    node.engine.set_storage_quota(1);
    let success = vec![etcd::RequestOp { request: Some(Op::RequestPut(put("new"))) }];
    let txn = etcd::TxnRequest { success, ..Default::default() };
    for rejected in [
        kv.put(put("new")).await.unwrap_err(),
        kv.txn(txn.clone()).await.unwrap_err(),
        leases.lease_grant(etcd::LeaseGrantRequest { ttl: 60, id: 0 }).await.unwrap_err(),
    ] {
        let expected = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
        assert_eq!((rejected.code(), rejected.message()), expected);
    }
    kv.delete_range(etcd::DeleteRangeRequest { key: "k".into(), ..Default::default() }).await.unwrap();
    kv.txn(txn).await.unwrap();
}

/// Tools that monitor etcd read the alarms and the status, to warn before and when the quota is exceeded.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_has_etcds_alarm_until_there_is_room() {
    let node = Node::start().await;
    let channel = node.channel().await;
    let (mut kv, mut maintenance) = (KvClient::new(channel.clone()), MaintenanceClient::new(channel));
    let mut seen = async || {
        let alarms = maintenance.alarm(etcd::AlarmRequest::default()).await.unwrap().into_inner().alarms;
        let status = maintenance.status(etcd::StatusRequest {}).await.unwrap().into_inner();
        (alarms, status.errors, status.db_size, status.db_size_quota)
    };
    kv.put(etcd::PutRequest { key: "k".into(), value: "1234".into(), ..Default::default() }).await.unwrap();
    assert_eq!(seen().await, (vec![], vec![], 105, 0));
    node.engine.set_storage_quota(105);
    let alarm = etcd::AlarmMember { member_id: 1, alarm: etcd::AlarmType::Nospace.into() };
    let full = (vec![alarm], vec!["memberID:1 alarm:NOSPACE".to_owned()], 105, 105);
    assert_eq!(seen().await, full);

    let disarm = etcd::AlarmRequest { action: AlarmAction::Deactivate.into(), member_id: 1, alarm: alarm.alarm };
    let disarmed = MaintenanceClient::new(node.channel().await).alarm(disarm).await.unwrap().into_inner().alarms;
    assert_eq!((disarmed, seen().await), (vec![alarm], (vec![], vec![], 105, 105)));
    kv.put(etcd::PutRequest { key: "other".into(), ..Default::default() }).await.unwrap_err();
    assert_eq!(seen().await, full, "there is still no room");
    kv.delete_range(etcd::DeleteRangeRequest { key: "k".into(), ..Default::default() }).await.unwrap();
    assert_eq!(seen().await, (vec![], vec![], 1, 105), "`etcdctl` divides by the size");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_tells_its_progress_goes_on_doing_so_while_nothing_happens() {
    let node = Node::start().await;
    let create = etcd::WatchCreateRequest { key: "k".into(), progress_notify: true, ..Default::default() };
    let request = etcd::WatchRequest { request_union: Some(Action::CreateRequest(create)) };
    let mut client = WatchClient::new(node.channel().await);
    let mut answers = within(client.watch(tokio_stream::once(request))).await.unwrap().into_inner();
    let created = within(answers.message()).await.unwrap().unwrap();
    assert!(created.created, "{created:?}");
    let revision = |answer: &etcd::WatchResponse| answer.header.unwrap().revision;
    for _ in 0..2 {
        let progress = within(answers.message()).await.unwrap().unwrap();
        assert!(!progress.created && progress.events.is_empty(), "{progress:?}");
        assert_eq!((progress.watch_id, revision(&progress)), (created.watch_id, revision(&created)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delete_that_is_too_large_names_the_limits_and_the_remedy() {
    let node = Node::start().await;
    let mut kv = KvClient::new(node.channel().await);
    for key in 0..33 {
        let put =
            etcd::PutRequest { key: format!("a{key}").into(), value: vec![0; 1 << 20].into(), ..Default::default() };
        kv.put(put).await.unwrap();
    }
    let delete = etcd::DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: true };
    let rejected = kv.delete_range(delete).await.unwrap_err();
    assert!(
        ["at most 500000 keys", "smaller ranges"].iter().all(|words| rejected.message().contains(words)),
        "{rejected}"
    );
}
