//! Generated stubs, which follow no redirect, at a follower.

use d_engine_proto::v1::cluster_client::ClusterClient;
use d_engine_proto::v1::kv_client::KvClient;
use d_engine_proto::v1::lease_client::LeaseClient;
use d_engine_proto::v1::maintenance_client::MaintenanceClient;
use d_engine_proto::v1::session_client::SessionClient;
use d_engine_proto::{DetailedStatus, FORWARD_HEADER};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use super::*;

async fn connect(node: &Node) -> Channel {
    Endpoint::from_shared(format!("http://{}", node.address)).unwrap().connect().await.unwrap()
}

fn timed<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(TEST_TIMEOUT);
    request
}

fn unforwarded<T>(message: T) -> Request<T> {
    let mut request = timed(message);
    request.metadata_mut().insert(FORWARD_HEADER, "false".parse().unwrap());
    request
}

fn get(consistency: Consistency) -> v1::GetRequest {
    let read = Some(v1::ReadOptions { consistency: consistency.into(), ..Default::default() });
    v1::GetRequest { key: "k".into(), read }
}

fn id_of(node: &Node) -> u32 {
    node.engine.consensus().node_id().get()
}

/// The detail of an error, which must be `NotLeader` with nothing applied.
fn not_leader(status: &Status) -> v1::ErrorDetail {
    let error = DetailedStatus::from_status(status).unwrap();
    assert_eq!((error.code(), error.outcome()), (Some(ErrorCode::NotLeader), Outcome::NotApplied), "{status}");
    error.detail
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_forwards_unary_requests_that_need_the_leader() {
    let cluster = Cluster::start(3).await;
    let (_, followers) = cluster.roles().await;
    let (channel, follower) = (connect(followers[0]).await, id_of(followers[0]));
    let (mut kv, mut leases) = (KvClient::new(channel.clone()), LeaseClient::new(channel.clone()));

    let register = v1::SessionRegisterRequest { ttl_ms: 600_000 };
    let session = SessionClient::new(channel.clone()).register(timed(register)).await.unwrap().into_inner().session;
    let grant = v1::LeaseGrantRequest { ttl_ms: LONG_MS, ..Default::default() };
    let lease = leases.grant(timed(grant)).await.unwrap().into_inner().lease;
    assert_eq!(leases.renew(timed(v1::LeaseRenewRequest { lease })).await.unwrap().into_inner().ttl_ms, LONG_MS);

    // The second request is a retry, which the session deduplicates.
    let session = Some(v1::SessionCall { session, sequence: 1, acknowledged_through: 0 });
    for _ in 0..2 {
        let written = kv.put(timed(v1::PutRequest { lease, session, ..put("k") })).await.unwrap().into_inner();
        assert_eq!(written.header.map(|header| (header.node_id, header.revision)), Some((follower, 1)));
    }
    for consistency in [Consistency::Eventual, Consistency::Lease, Consistency::Linearizable] {
        let found = kv.get(timed(get(consistency))).await.unwrap().into_inner();
        assert_eq!((found.header.unwrap().node_id, found.kv.unwrap().lease), (follower, lease), "{consistency:?}");
    }

    let compact = v1::CompactRequest { target: Some(Target::Revision(1)) };
    let compacted = MaintenanceClient::new(channel.clone()).compact(timed(compact)).await.unwrap().into_inner();
    assert_eq!(compacted.compacted_revision, 1);
    let transfer = v1::TransferLeadershipRequest { to: follower };
    let transferred = ClusterClient::new(channel).transfer_leadership(timed(transfer)).await.unwrap().into_inner();
    assert_eq!(transferred.leader.unwrap().node_id, follower);
}

#[tokio::test(flavor = "multi_thread")]
async fn keep_alive_streams_of_all_members_survive_a_leader_change() {
    let cluster = Cluster::start(3).await;
    let (leader, _) = cluster.roles().await;
    let request = v1::LeaseRenewRequest { lease: leader.grant(LONG_MS).await.get() };
    let mut streams = Vec::new();
    for node in &cluster.0 {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        let requests = stream::poll_fn(move |context| receiver.poll_recv(context));
        let responses = LeaseClient::new(connect(node).await).keep_alive(requests).await.unwrap().into_inner();
        streams.push((sender, responses));
    }
    let mut renew_on_all = async || {
        for (sender, responses) in &mut streams {
            sender.send(request).await.unwrap();
            assert_eq!(within(responses.message()).await.unwrap().unwrap().ttl_ms, LONG_MS);
        }
    };
    renew_on_all().await;
    leader.engine.consensus().transfer_leadership(None).await.unwrap();
    cluster.roles().await;
    renew_on_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_names_the_leader_if_forwarding_is_turned_off() {
    let cluster = Cluster::start(3).await;
    let (leader, followers) = cluster.roles().await;
    let channel = connect(followers[0]).await;
    let mut kv = KvClient::new(channel.clone());
    let renewals = unforwarded(stream::iter([v1::LeaseRenewRequest { lease: 1 }]));
    let mut renewed = LeaseClient::new(channel).keep_alive(renewals).await.unwrap().into_inner();
    for status in [
        kv.put(unforwarded(put("k"))).await.unwrap_err(),
        kv.get(unforwarded(get(Consistency::Lease))).await.unwrap_err(),
        renewed.message().await.unwrap_err(),
    ] {
        assert_eq!(not_leader(&status).leader.unwrap().node_id, id_of(leader));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_leader_rejects_a_write_instead_of_holding_it() {
    let silent = listen().await;
    let cluster = Cluster::start_beside(Some(&silent), 1, &config(), None).await;
    let rejected = KvClient::new(connect(&cluster.0[0]).await).put(timed(put("k"))).await.unwrap_err();
    assert!(not_leader(&rejected).retry_safe);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_read_without_a_response_is_safe_to_retry() {
    let cluster = Cluster::start(3).await;
    let (_, followers) = cluster.roles().await;
    // The leader waits for this revision, so the follower's deadline passes first.
    let read = v1::ReadOptions { consistency: Consistency::Lease.into(), min_revision: 1000, ..Default::default() };
    let request = v1::operation::Request::Get(v1::GetRequest { key: "k".into(), read: Some(read) });
    let deadline = Deadline::now() + Duration::from_millis(100);
    let reads = (0..20).map(|_| followers[0].engine.run_anywhere(request.clone(), deadline));
    for result in join_all(reads).await {
        let detail = result.unwrap_err().detail();
        assert_eq!((detail.outcome(), detail.retry_safe), (Outcome::NotApplied, true), "{detail:?}");
    }
}
