//! The audit log has a line for every denied request, and counts the lines that it loses.

use std::path::Path;

use d_engine_proto::{EncodedCodec, etcd, v1};
use d_engine_tests::cluster::{Cluster, Shape, http, network};
use d_engine_tests::faults::disk::Disk;
use d_engine_tests::wait;
use prost::Message;
use serde_json::Value;
use tonic::Request;

use crate::Client;
use crate::access::enable_authentication;

/// The complete lines of the file, each of which must be JSON.
fn lines(file: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(file).unwrap();
    let complete = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    complete.map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("not JSON: {line}"))).collect()
}

/// Waits for a line that contains `text`.
pub(crate) async fn line_with(file: &Path, text: &str) -> Value {
    let found = || async { lines(file).into_iter().find(|line| line.to_string().contains(text)) };
    wait::until(&format!("{text:?} in the audit log"), wait::TIMEOUT, found).await
}

#[tokio::test]
async fn every_denied_request_leaves_a_line_on_the_node_that_received_it() {
    let mut cluster = Cluster::prepare(Shape::stable()).await;
    let directory = cluster.directory().to_owned();
    for id in 1..=3 {
        cluster.node_mut(id).set_environment("D_ENGINE__ACCESS__AUDIT_FILE", directory.join(format!("audit-{id}")));
    }
    cluster.start_all().await;
    let follower = cluster.leader(&[]).await % 3 + 1;
    let (client, file) = (Client::new(cluster.node(follower).address), directory.join(format!("audit-{follower}")));
    enable_authentication(&client).await;

    let forwarded = |request| {
        let operation = v1::Operation { id: 1, forward: true, request: Some(request), ..Default::default() };
        v1::OperationBatch { operations: vec![operation] }.encode_to_vec()
    };
    let transfer = forwarded(v1::operation::Request::TransferLeadership(v1::TransferLeadershipRequest::default()));
    let renew = forwarded(v1::operation::Request::LeaseRenew(v1::LeaseRenewRequest { lease: 7 }));
    let disarm =
        etcd::AlarmRequest { action: etcd::alarm_request::AlarmAction::Deactivate.into(), ..Default::default() };
    // Field 1 is the ID of a member or a lease in each request that is sent with this.
    let id = |id| etcd::MemberRemoveRequest { id }.encode_to_vec();
    let requests = [
        ("etcdserverpb.Cluster/MemberRemove", id(3), "Cluster/ChangeMember"),
        ("etcdserverpb.Cluster/MemberRemove", id(99), "Cluster/ChangeMember"),
        ("etcdserverpb.Cluster/MemberList", Vec::new(), "Cluster/Members"),
        ("etcdserverpb.Maintenance/Status", Vec::new(), "Cluster/Status"),
        ("etcdserverpb.Maintenance/Alarm", Vec::new(), "Maintenance/Alarm"),
        ("etcdserverpb.Maintenance/Alarm", disarm.encode_to_vec(), "Maintenance/Alarm"),
        ("etcdserverpb.Maintenance/Defragment", Vec::new(), "Maintenance/Defragment"),
        ("etcdserverpb.Maintenance/HashKV", Vec::new(), "Maintenance/HashKV"),
        ("etcdserverpb.Maintenance/Snapshot", Vec::new(), "Maintenance/Snapshot"),
        ("etcdserverpb.Lease/LeaseKeepAlive", id(7), "Lease/KeepAlive"),
        ("etcdserverpb.Lease/LeaseTimeToLive", id(7), "Lease/TimeToLive"),
        ("etcdserverpb.Lease/LeaseLeases", Vec::new(), "Lease/List"),
        ("etcdserverpb.Auth/UserList", Vec::new(), "Access/Show"),
        ("etcdserverpb.Auth/RoleGet", Vec::new(), "Access/Show"),
        ("etcdserverpb.Auth/AuthDisable", Vec::new(), "Access/Change"),
        ("d_engine.v1.Maintenance/Check", Vec::new(), "Maintenance/Check"),
        ("d_engine.v1.Pipeline/Exchange", transfer, "Cluster/TransferLeadership"),
        ("d_engine.v1.Pipeline/Exchange", renew, "Lease/Renew"),
        ("metrics", Vec::new(), "Metrics"),
    ];
    let mut grpc = tonic::client::Grpc::new(client.channel.clone());
    for (earlier, (method, request, call)) in requests.into_iter().enumerate() {
        grpc.ready().await.unwrap();
        // Kept open until the line is there.
        let _response = if method == "metrics" {
            assert_eq!(http::get(cluster.node(follower).address, "/metrics").await.unwrap().0, 403);
            None
        } else {
            grpc.server_streaming(Request::new(request), format!("/{method}").parse().unwrap(), EncodedCodec).await.ok()
        };
        let denied = || async { lines(&file).into_iter().filter(|line| line["outcome"] == "refused").nth(earlier) };
        let line = wait::until(&format!("the line of {method}"), wait::TIMEOUT, denied).await;
        assert!(line["call"] == call && line["address"].is_string(), "{method}: {line}");
    }
}

#[tokio::test]
async fn a_client_can_neither_hide_a_failed_login_nor_write_a_huge_line() {
    let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
    let file = cluster.directory().join("audit");
    cluster.node_mut(1).set_environment("D_ENGINE__ACCESS__AUDIT_FILE", &file);
    cluster.start_all().await;
    let client = Client::new(cluster.node(1).address);
    enable_authentication(&client).await;

    // Our clients send this header to ask whether they have to authenticate, which leaves no line.
    let mut login = Request::new(etcd::AuthenticateRequest { name: "guesser".into(), password: "guess".into() });
    login.metadata_mut().insert("authorization", d_engine_proto::WILL_LOG_IN.parse().unwrap());
    etcd::auth_client::AuthClient::new(client.channel.clone()).authenticate(login).await.unwrap_err();
    assert_eq!(line_with(&file, "guesser").await["outcome"], "refused");

    let create = etcd::WatchCreateRequest { key: vec![0xff; 8 << 10].into(), ..Default::default() };
    let create = etcd::WatchRequest { request_union: Some(etcd::watch_request::RequestUnion::CreateRequest(create)) };
    let mut watches = etcd::watch_client::WatchClient::new(client.channel.clone());
    let _open = watches.watch(futures_util::stream::iter([create])).await;
    assert!(line_with(&file, "more bytes").await.to_string().len() < 4096);
}

#[test]
fn on_a_full_disk_every_line_is_written_whole_or_counted() {
    const WRITES: u64 = 100;
    network::inside(async || {
        let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
        let volume = cluster.directory().join("audit");
        let (disk, file) = (Disk::in_memory(&volume, 1), volume.join("log"));
        cluster.node_mut(1).set_environment("D_ENGINE__ACCESS__AUDIT_FILE", &file);
        cluster.node_mut(1).set_environment("D_ENGINE__ACCESS__AUDIT", "writes");
        cluster.start_all().await;
        let node = cluster.node(1).direct(wait::TIMEOUT);
        // The first line takes a page, which later ones fill up to the middle of a line.
        node.put("first", "value").await.unwrap();
        line_with(&file, "first").await;
        disk.fill();
        for _ in 1..WRITES {
            node.put("key", "value").await.unwrap();
        }
        let kept = || lines(&file).iter().filter(|line| line["call"] == "Kv/Put").count() as u64;
        let counted = || cluster.node(1).metric("d_engine_lost_audit_lines_total");
        wait::until("every line to be written or counted", wait::TIMEOUT, || async {
            (counted().await? == (WRITES - kept()) as f64).then_some(())
        })
        .await;
        assert!(kept() < WRITES && std::fs::read(&file).unwrap().ends_with(b"\n"));

        disk.free();
        let recorded = || lines(&file).iter().filter_map(|line| line["lost_lines"].as_u64()).sum::<u64>();
        wait::until("the file to count its lost lines", wait::TIMEOUT, || async {
            (kept() + recorded() == WRITES).then_some(())
        })
        .await;
        cluster.node_mut(1).stop().await;
    });
}
