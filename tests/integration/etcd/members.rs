//! Every member takes every call, whichever leads, and both APIs share one store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use d_engine_client::{Client as NativeClient, KeyRange, Member, NodeId};
use d_engine_proto::etcd::request_op::Request as Op;
use d_engine_proto::v3electionpb::election_client::ElectionClient;
use d_engine_proto::v3electionpb::{CampaignRequest, LeaderRequest};
use d_engine_proto::{Revision, etcd};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Endpoint;

use super::Client;

fn put(key: impl Into<bytes::Bytes>, value: &'static str) -> etcd::PutRequest {
    etcd::PutRequest { key: key.into(), value: value.into(), ..Default::default() }
}

fn get(key: impl Into<bytes::Bytes>) -> etcd::RangeRequest {
    etcd::RangeRequest { key: key.into(), ..Default::default() }
}

#[tokio::test]
async fn every_member_writes_leases_and_compacts() {
    let cluster = Cluster::start_stable(3).await;
    for node in cluster.nodes() {
        let Client { mut kv, mut lease, .. } = Client::new(node.address);
        let key = format!("key-{}", node.id);
        let granted = lease.lease_grant(etcd::LeaseGrantRequest { ttl: 100, id: 0 }).await.unwrap().into_inner();
        assert!(granted.id > 0 && granted.ttl == 100, "{granted:?}");
        let leased = etcd::PutRequest { lease: granted.id, ..put(key.clone(), "1") };
        let written = kv.put(leased).await.unwrap().into_inner().header.unwrap();
        let read = kv.range(etcd::RangeRequest { serializable: true, ..get(key.clone()) }).await.unwrap().into_inner();
        assert_eq!(read.kvs[0].mod_revision, written.revision, "what was written through a member is read there");

        let alive = tokio_stream::iter([granted.id, 77_777]).map(|id| etcd::LeaseKeepAliveRequest { id });
        let mut alive = lease.lease_keep_alive(alive).await.unwrap().into_inner();
        let (first, second) = (alive.message().await.unwrap().unwrap(), alive.message().await.unwrap().unwrap());
        assert_eq!((first.ttl, second.ttl), (100, 0), "the second lease was never there");

        let request = Op::RequestPut(put(format!("txn-{}", node.id), "2"));
        let success = vec![etcd::RequestOp { request: Some(request) }];
        let txn = kv.txn(etcd::TxnRequest { success, ..Default::default() }).await.unwrap().into_inner();
        assert!(txn.succeeded);
        let revision = txn.header.unwrap().revision;
        kv.compact(etcd::CompactionRequest { revision, physical: false }).await.unwrap();
        let again = kv.compact(etcd::CompactionRequest { revision, physical: false }).await.unwrap_err();
        assert_eq!(again.message(), "etcdserver: mvcc: required revision has been compacted");

        lease.lease_revoke(etcd::LeaseRevokeRequest { id: granted.id }).await.unwrap();
        assert_eq!(kv.range(get(key)).await.unwrap().into_inner().count, 0, "it ended with its lease");
    }
}

/// Clients tell the two apart by their codes.
#[tokio::test]
async fn a_request_that_is_too_large_is_not_taken_for_one_of_a_revision_that_is_not_there() {
    let cluster = Cluster::start(1).await;
    let Client { mut kv, .. } = Client::new(cluster.nodes()[0].address);
    let large = vec![b'k'; 3 << 20];
    assert_eq!(kv.put(put(large.clone(), "v")).await.unwrap_err().code(), Code::ResourceExhausted);
    assert_eq!(kv.range(get(large)).await.unwrap_err().code(), Code::ResourceExhausted);
    let future = etcd::RangeRequest { revision: 1000, ..get("k") };
    assert_eq!(kv.range(future).await.unwrap_err().code(), Code::OutOfRange);
}

#[tokio::test]
async fn the_first_call_uses_up_a_revision_and_the_other_api_hears_nothing_of_it() {
    let cluster = Cluster::start(1).await;
    let native = NativeClient::builder().endpoints(cluster.addresses()).call_timeout(wait::TIMEOUT).build().unwrap();
    let mut native_events = native.watch_range(KeyRange::all()).from(Revision(1)).await.unwrap();
    let Client { mut kv, .. } = Client::new(cluster.nodes()[0].address);
    assert_eq!(kv.range(get("k")).await.unwrap().into_inner().header.unwrap().revision, 1);
    assert_eq!(kv.put(put("k", "1")).await.unwrap().into_inner().header.unwrap().revision, 2);
    let update = native_events.next().await.unwrap().unwrap();
    assert_eq!((update.revision, update.events.len()), (Revision(2), 1));
}

/// An acknowledged write is there, and no other is applied twice: each write adds one to the key's version.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_leaders_shows_as_errors_of_etcd_and_no_write_is_repeated() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader(&[]).await;
    let follower = cluster.nodes().iter().find(|node| node.id != leader).unwrap();
    let Client { mut kv, .. } = Client::new(follower.address);
    kv.put(put("k", "0")).await.unwrap();
    let (answered, stops) = (Arc::new(AtomicI64::new(0)), Arc::new(AtomicBool::new(false)));
    let writer = {
        let (mut kv, answered, stops) = (kv.clone(), Arc::clone(&answered), Arc::clone(&stops));
        tokio::spawn(async move {
            let mut unknown = 0;
            while !stops.load(Ordering::Relaxed) {
                match kv.put(put("k", "1")).await {
                    Ok(_) => {
                        answered.fetch_add(1, Ordering::Relaxed);
                    }
                    Err(error) => {
                        assert_eq!(error.code(), Code::Unavailable, "{error:?}");
                        assert!(error.message().starts_with("etcdserver: "), "{error:?}");
                        unknown += i64::from(error.message() == "etcdserver: request timed out");
                    }
                }
            }
            unknown
        })
    };
    let count = || answered.load(Ordering::Relaxed);
    wait::until_count("some writes", 20, count).await;
    cluster.node_mut(leader).kill();
    wait::until_count("writes under the next leader", count() + 100, count).await;
    stops.store(true, Ordering::Relaxed);
    let (unknown, answered) = (writer.await.unwrap(), count());
    let version = kv.range(get("k")).await.unwrap().into_inner().kvs[0].version - 1;
    assert!((answered..=answered + unknown).contains(&version), "{answered} + {unknown} writes left {version}");
}

/// Some clients take the end of the stream for the end of their leases.
#[tokio::test]
async fn a_lease_is_kept_alive_through_a_member_while_the_leader_dies() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader(&[]).await;
    let follower = cluster.nodes().iter().find(|node| node.id != leader).unwrap().address;
    let Client { mut lease, .. } = Client::new(follower);
    let granted = lease.lease_grant(etcd::LeaseGrantRequest { ttl: 100, id: 0 }).await.unwrap().into_inner();
    let request = etcd::LeaseKeepAliveRequest { id: granted.id };
    let (requests, outgoing) = mpsc::channel(1);
    let mut alive = lease.lease_keep_alive(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
    requests.send(request).await.unwrap();
    assert_eq!(alive.message().await.unwrap().unwrap().ttl, 100);

    // The renewal is at the leader, which no longer answers.
    cluster.node_mut(leader).process().pause();
    requests.send(request).await.unwrap();
    cluster.leader(&[leader]).await;
    cluster.node_mut(leader).kill();
    assert_eq!(alive.message().await.unwrap().unwrap().ttl, 100);
}

/// Clients of etcd do not notice that another cluster answers them, such as a rebuilt one: their former lease must not
/// be that of another client there.
#[tokio::test]
async fn a_lease_is_not_kept_alive_by_a_cluster_that_did_not_grant_it() {
    let (cluster, other) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let mut leases = [&cluster, &other].map(|cluster| Client::new(cluster.nodes()[0].address).lease);
    let mut granted = Vec::new();
    for lease in &mut leases {
        let grant = etcd::LeaseGrantRequest { ttl: 100, id: 0 };
        granted.push(lease.lease_grant(grant).await.unwrap().into_inner().id);
    }
    let requests = tokio_stream::iter(granted).map(|id| etcd::LeaseKeepAliveRequest { id });
    let mut alive = leases[1].lease_keep_alive(requests).await.unwrap().into_inner();
    let (lost, own) = (alive.message().await.unwrap().unwrap(), alive.message().await.unwrap().unwrap());
    assert_eq!((lost.ttl, own.ttl), (0, 100));
}

/// Otherwise a client that asks for it would never turn to a member that knows more.
#[tokio::test]
async fn the_observation_of_an_election_ends_on_a_partitioned_member() {
    let mut cluster = Cluster::start_stable(2).await;
    let address = format!("http://{}", cluster.node(1).address);
    let mut elections = ElectionClient::new(Endpoint::from_shared(address).unwrap().connect_lazy());
    let campaign = CampaignRequest { name: "name".into(), lease: 0, value: "me".into() };
    elections.campaign(campaign).await.unwrap();
    let mut request = tonic::Request::new(LeaderRequest { name: "name".into() });
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let mut observed = elections.observe(request).await.unwrap().into_inner();
    assert_eq!(observed.message().await.unwrap().unwrap().kv.unwrap().value, "me");

    cluster.node_mut(2).kill();
    let ended = tokio::time::timeout(wait::TIMEOUT, observed.message()).await.expect("an end").unwrap_err();
    assert_eq!((ended.code(), ended.message()), (Code::Unavailable, "etcdserver: no leader"));
}

#[tokio::test]
async fn a_new_cluster_serves_etcd_s_clients_by_a_majority() {
    let mut cluster = Cluster::start_stable(3).await;
    wait::until("all members to accept the requests of etcd's clients", wait::TIMEOUT, || async {
        cluster.nodes().iter().any(|node| node.output().contains("need only a quorum")).then_some(())
    })
    .await;
    // After a restart, no member has the versions of the others in memory.
    cluster.kill_all();
    for id in [1, 2] {
        cluster.node_mut(id).start();
    }
    for id in [1, 2] {
        cluster.node_mut(id).ready().await;
    }
    let Client { mut kv, .. } = Client::new(cluster.node(2).address);
    kv.delete_range(etcd::DeleteRangeRequest { key: "k".into(), ..Default::default() }).await.unwrap();
}

/// A leader, a voter that is down and a learner. The leader appends a change of the learner, and cannot commit it.
#[tokio::test(flavor = "multi_thread")]
async fn neither_api_lists_a_membership_change_before_it_is_committed() {
    for change in [NativeClient::remove_member, NativeClient::promote_member] {
        let mut cluster = Cluster::start_stable(3).await;
        let leader = cluster.leader(&[]).await;
        let (voter, learner) = (leader % 3 + 1, NodeId((leader + 1) % 3 + 1));
        let address = cluster.node(leader).address;
        let native = NativeClient::builder().endpoints([address.to_string()]).only_endpoints(true);
        let native = native.call_timeout(wait::TIMEOUT).build().unwrap();
        let Client { cluster: mut members, mut maintenance, .. } = Client::new(address);
        let list = etcd::MemberListRequest { linearizable: false };
        native.demote_member(learner).await.unwrap();
        let before = (native.members().await.unwrap().members, members.member_list(list).await.unwrap().into_inner());

        cluster.node_mut(voter).kill();
        let log_end = || async { native.status(&address.to_string()).await.unwrap().last_log_index };
        let end_before = log_end().await;
        let changing = tokio::spawn(change(&native, learner).into_future());
        wait::until("the change in the log", wait::TIMEOUT, || async { (log_end().await > end_before).then_some(()) })
            .await;

        assert_eq!(members.member_list(list).await.unwrap().into_inner().members, before.1.members);
        let roles = |members: &[Member]| members.iter().map(|member| (member.id, member.role)).collect::<Vec<_>>();
        assert_eq!(roles(&native.members().await.unwrap().members), roles(&before.0));
        let rejected = maintenance.move_leader(etcd::MoveLeaderRequest { target_id: learner.get().into() }).await;
        let rejected = rejected.unwrap_err();
        assert!(
            ["etcdserver: bad leader transferee", "etcdserver: not leader"].contains(&rejected.message()),
            "{rejected}"
        );
        changing.abort();
    }
}
