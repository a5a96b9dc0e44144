//! A denial affects only what was denied, and leaves a line in the audit log.

use d_engine_proto::DetailedStatus;
use d_engine_proto::etcd::watch_request::RequestUnion;
use d_engine_proto::etcd::{self, permission::Type};
use d_engine_proto::v1::{self, lease_client::LeaseClient, watch_client::WatchClient, watch_request::Action};
use d_engine_proto::v3lockpb::{LockRequest, lock_client::LockClient};
use d_engine_tests::cluster::{Cluster, Shape};
use tokio_stream::StreamExt;
use tonic::Code;

use super::access::{enable_authentication, user};
use super::audit::line_with;
use super::{Client, Token};

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_lease_does_not_stop_the_other_leases_of_its_stream() {
    const TAKEN: i64 = 1;
    const OWN: i64 = 2;
    let cluster = Cluster::start_stable(3).await;
    let root = enable_authentication(&Client::new(cluster.node(1).address)).await;
    let mut alice = user(&root, "alice", "a/", "a0", Type::Readwrite).await;
    let mut bob = user(&root, "bob", "b/", "b0", Type::Readwrite).await;
    for id in [TAKEN, OWN] {
        bob.lease.lease_grant(etcd::LeaseGrantRequest { ttl: 600, id }).await.unwrap();
    }
    alice.kv.put(etcd::PutRequest { key: "a/key".into(), lease: TAKEN, ..Default::default() }).await.unwrap();

    for node in cluster.nodes() {
        let mut bob = Client::with_token(Client::new(node.address).channel, bob.token.clone());
        // A linearizable read, so that this member knows the key.
        bob.kv.range(etcd::RangeRequest { key: "b/key".into(), ..Default::default() }).await.unwrap();
        let requests = |leases: Vec<i64>| {
            tokio_stream::iter(leases).map(|id| etcd::LeaseKeepAliveRequest { id }).chain(tokio_stream::pending())
        };
        let responses = bob.lease.lease_keep_alive(requests(vec![TAKEN, OWN, TAKEN, OWN])).await.unwrap().into_inner();
        let responses = responses.take(4).map(|response| response.map(|response| (response.id, response.ttl)));
        let mut responses: Vec<_> = responses.collect::<Result<_, _>>().await.unwrap();
        responses.sort_unstable();
        assert_eq!(responses, [(TAKEN, 0), (TAKEN, 0), (OWN, 600), (OWN, 600)], "node {}", node.id);

        let mut alone = bob.lease.lease_keep_alive(requests(vec![TAKEN])).await.unwrap().into_inner();
        assert_eq!(alone.message().await.unwrap_err().code(), Code::PermissionDenied, "node {}", node.id);
    }

    let leader = Client::new(cluster.node(cluster.leader(&[]).await).address);
    let mut own_api = LeaseClient::with_interceptor(leader.channel, Token(bob.token));
    let requests = |leases: Vec<i64>| {
        let request = |id: i64| v1::LeaseRenewRequest { lease: id.cast_unsigned() };
        tokio_stream::iter(leases).map(request).chain(tokio_stream::pending())
    };
    let responses = own_api.keep_alive(requests(vec![TAKEN, OWN, TAKEN, OWN])).await.unwrap().into_inner();
    let ttls_ms: Vec<_> = responses.take(4).map(|response| response.unwrap().ttl_ms).collect().await;
    assert_eq!(ttls_ms, [0, 600_000, 0, 600_000]);
    let mut alone = own_api.keep_alive(requests(vec![TAKEN])).await.unwrap().into_inner();
    assert!(DetailedStatus::from_status(&alone.message().await.unwrap_err()).unwrap().detail.permission_denied);
}

#[tokio::test]
async fn a_lock_that_is_rejected_leaves_no_lease() {
    let cluster = Cluster::start(1).await;
    let mut root = enable_authentication(&Client::new(cluster.node(1).address)).await;
    let alice = user(&root, "alice", "a/", "a0", Type::Readwrite).await;
    let mut locks = LockClient::with_interceptor(alice.channel.clone(), Token(alice.token.clone()));
    for (name, code) in [("a/".repeat(40_000), Code::InvalidArgument), ("b".to_owned(), Code::PermissionDenied)] {
        assert_eq!(locks.lock(LockRequest { name: name.into(), lease: 0 }).await.unwrap_err().code(), code);
        assert_eq!(root.lease.lease_leases(etcd::LeaseLeasesRequest {}).await.unwrap().into_inner().leases, []);
    }
}

#[tokio::test]
async fn a_watch_that_a_revocation_ends_leaves_a_line_in_the_audit_log() {
    let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
    let file = cluster.directory().join("audit");
    cluster.node_mut(1).set_environment("D_ENGINE__ACCESS__AUDIT_FILE", &file);
    cluster.start_all().await;
    let mut root = enable_authentication(&Client::new(cluster.node(1).address)).await;
    let mut alice = user(&root, "alice", "a/", "a0", Type::Read).await;

    let create = etcd::WatchCreateRequest { key: "a/etcd".into(), ..Default::default() };
    let create = etcd::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut etcd_watch = alice.watch.watch(tokio_stream::once(create)).await.unwrap().into_inner();
    assert!(!etcd_watch.message().await.unwrap().unwrap().canceled);

    let range = Some(v1::KeyRange { start: "a/own".into(), end: "a/own0".into() });
    let create =
        v1::WatchRequest { watch_id: 1, action: Some(Action::Create(v1::WatchCreate { range, ..Default::default() })) };
    let mut watches = WatchClient::with_interceptor(alice.channel.clone(), Token(alice.token.clone()));
    let mut own_watch = watches.watch(tokio_stream::once(create)).await.unwrap().into_inner();
    assert!(matches!(own_watch.message().await.unwrap().unwrap().kind, Some(v1::watch_response::Kind::Created(_))));

    let revoke = etcd::AuthUserRevokeRoleRequest { name: "alice".to_owned(), role: "alice".to_owned() };
    root.auth.user_revoke_role(revoke).await.unwrap();
    for key in ["a/etcd", "a/own"] {
        let line = line_with(&file, key).await;
        assert!(line["call"] == "Watch/Watch" && line["user"] == "alice" && line["outcome"] == "refused", "{line}");
    }
}
