//! With `monitoring.etcd_metrics`, etcd's dashboards and alerts find their series.

use std::net::SocketAddr;
use std::time::Duration;

use d_engine_proto::etcd::{self, watch_request::RequestUnion};
use d_engine_tests::cluster::process::{Process, bound_to_this_thread};
use d_engine_tests::cluster::{Cluster, Shape, http};
use d_engine_tests::wait;
use serde_json::{Value, json};
use tokio_stream::wrappers::ReceiverStream;

use super::Client;

async fn start(nodes: u32) -> Cluster {
    // The first line continues the section `[monitoring]`.
    let extra = format!("etcd_metrics = true\n{}[network]\ncall_timeout_ms = 60000\n", Shape::stable().extra);
    Cluster::start_with(Shape { nodes, extra, ..Shape::default() }).await
}

/// Waits until Prometheus has a result for a query, which needs no escaping.
async fn until_found(prometheus: &mut Process, address: SocketAddr, query: &str) {
    wait::until(query, wait::TIMEOUT, || {
        assert!(prometheus.ended().is_none(), "{}", prometheus.output());
        async move {
            let (_, body) = http::get(address, &format!("/api/v1/query?query={query}")).await.ok()?;
            serde_json::from_str::<Value>(&body).ok()?["data"]["result"].get(0).map(drop)
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prometheus_fires_etcds_alert_for_a_lost_leader() {
    let mut cluster = start(2).await;
    let directory = cluster.directory().to_owned();
    // The rule of etcd's monitoring mixin, whose `for` is a minute.
    let rule =
        json!({ "alert": "etcdNoLeader", "expr": "etcd_server_has_leader{job=~\".*etcd.*\"} == 0", "for": "1s" });
    let (rules, config) = (directory.join("rules.yml"), directory.join("prometheus.yml"));
    std::fs::write(&rules, json!({ "groups": [{ "name": "etcd", "rules": [rule] }] }).to_string()).unwrap();
    let settings = json!({
        "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
        "rule_files": [rules],
        "scrape_configs": [{ "job_name": "etcd", "static_configs": [{ "targets": [cluster.node(1).http_address] }] }],
    });
    std::fs::write(&config, settings.to_string()).unwrap();
    let address = SocketAddr::new(cluster.node(1).http_address.ip(), 9090);
    let mut command = bound_to_this_thread("prometheus".as_ref());
    command.arg(format!("--config.file={}", config.display())).arg(format!("--web.listen-address={address}"));
    command.arg(format!("--storage.tsdb.path={}", directory.join("prometheus").display()));
    let mut prometheus = Process::start(command, &directory.join("prometheus.log"));

    until_found(&mut prometheus, address, "etcd_server_has_leader==1").await;
    until_found(&mut prometheus, address, "absent(ALERTS)").await;
    cluster.node_mut(2).kill();
    until_found(&mut prometheus, address, "ALERTS%7Balertname='etcdNoLeader',alertstate='firing'%7D").await;

    let node = cluster.node(1);
    // A request whose deadline passes before it arrives is not counted.
    wait::until("a failed proposal", wait::TIMEOUT, || async {
        let mut request = tonic::Request::new(etcd::PutRequest { key: "key".into(), ..Default::default() });
        request.set_timeout(Duration::from_secs(1));
        Client::new(node.address).kv.put(request).await.unwrap_err();
        node.metric("etcd_server_proposals_failed_total").await.filter(|failed| *failed > 0.0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_and_open_streams_are_counted_as_etcd_counts_them() {
    let cluster = start(1).await;
    let (node, mut client) = (cluster.node(1), Client::new(cluster.node(1).address));
    let value = vec![0; 10_000].into();
    client.kv.put(etcd::PutRequest { key: "key".into(), value, ..Default::default() }).await.unwrap();
    client.kv.put(etcd::PutRequest::default()).await.unwrap_err();
    client.kv.range(etcd::RangeRequest { key: "key".into(), ..Default::default() }).await.unwrap();
    let create = RequestUnion::CreateRequest(etcd::WatchCreateRequest { key: "key".into(), ..Default::default() });
    let (requests, sent) = tokio::sync::mpsc::channel(1);
    requests.send(etcd::WatchRequest { request_union: Some(create) }).await.unwrap();
    let mut watch = client.watch.watch(ReceiverStream::new(sent)).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);

    let put = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    let stream = r#"grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream""#;
    let canceled = format!(r#"grpc_server_handled_total{{grpc_code="Canceled",{stream}}}"#);
    for (series, expected) in [
        (format!("grpc_server_started_total{{{put}}}"), 2.0..=2.0),
        (format!(r#"grpc_server_handled_total{{grpc_code="OK",{put}}}"#), 1.0..=1.0),
        (format!(r#"grpc_server_handled_total{{grpc_code="InvalidArgument",{put}}}"#), 1.0..=1.0),
        (format!("grpc_server_handling_seconds_count{{{put}}}"), 2.0..=2.0),
        (format!("grpc_server_started_total{{{stream}}}"), 1.0..=1.0),
        (canceled.clone(), 0.0..=0.0),
        ("etcd_mvcc_put_total".to_owned(), 1.0..=1.0),
        ("etcd_mvcc_delete_total".to_owned(), 0.0..=0.0),
        ("etcd_server_is_learner".to_owned(), 0.0..=0.0),
        ("etcd_network_client_grpc_received_bytes_total".to_owned(), 10_000.0..=11_000.0),
        ("etcd_network_client_grpc_sent_bytes_total".to_owned(), 10_000.0..=11_000.0),
        ("etcd_mvcc_db_total_size_in_bytes".to_owned(), 10_000.0..=20_000.0),
        ("etcd_disk_wal_fsync_duration_seconds_count".to_owned(), 1.0..=f64::MAX),
        ("etcd_server_leader_changes_seen_total".to_owned(), 1.0..=f64::MAX),
        ("etcd_server_proposals_failed_total".to_owned(), 0.0..=0.0),
    ] {
        node.until_metric(&series, |value| expected.contains(&value)).await;
    }
    drop((watch, requests, client));
    node.until_metric(&canceled, |ended| ended > 0.0).await;
}
