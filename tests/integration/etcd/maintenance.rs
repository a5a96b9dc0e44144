//! The calls that `etcdctl snapshot save` and `endpoint hashkv` make.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Output};

use d_engine_proto::etcd;
use d_engine_proto::etcd::maintenance_client::MaintenanceClient;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, http};
use tonic::transport::Endpoint;

use super::Client;

fn run(arguments: &[&str], file: &Path) -> Output {
    Command::new(d_engine()).args(arguments).arg(file).output().unwrap()
}

#[tokio::test]
async fn a_snapshot_is_what_etcdctl_takes_and_d_engine_restores() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes()[0];
    let mut kv = Client::new(node.address).kv;
    for key in ["a", "b"] {
        kv.put(etcd::PutRequest { key: key.into(), value: "v".into(), ..Default::default() }).await.unwrap();
    }
    let channel = Endpoint::from_shared(format!("http://{}", node.address)).unwrap().connect_lazy();
    let mut maintenance = MaintenanceClient::new(channel);
    let mut pieces = maintenance.snapshot(etcd::SnapshotRequest {}).await.unwrap().into_inner();
    let mut snapshot = Vec::new();
    let mut remaining = u64::MAX;
    while let Some(piece) = pieces.message().await.unwrap() {
        assert!(piece.remaining_bytes <= remaining);
        remaining = piece.remaining_bytes;
        snapshot.extend_from_slice(&piece.blob);
    }
    assert_eq!((snapshot.len() % 512, remaining), (32, 0), "etcdctl looks at the length");

    let directory = tempfile::tempdir().unwrap();
    let (head, digest) = snapshot.split_at(snapshot.len() - 32);
    let (file, content) = (directory.path().join("saved"), directory.path().join("content"));
    std::fs::write(&file, &snapshot).unwrap();
    std::fs::write(&content, head).unwrap();
    let computed = Command::new("sha256sum").arg(&content).output().unwrap().stdout;
    let digest: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(String::from_utf8(computed).unwrap().starts_with(&digest));

    let inspected = run(&["snapshot", "inspect", "-o", "json"], &file);
    assert!(inspected.status.success(), "{inspected:?}");
    let inspected: serde_json::Value = serde_json::from_slice(&inspected.stdout).unwrap();
    assert_eq!(inspected["keys"], 2);
    let data = directory.path().join("data");
    let restore = ["snapshot", "restore", "--node-id", "1", "--data-dir", data.to_str().unwrap()];
    let restored = run(&restore, &file);
    assert!(restored.status.success(), "{restored:?}");
    // A file with anything after the end of the backup is refused.
    std::fs::write(&file, [&snapshot[..], b"more"].concat()).unwrap();
    assert!(!run(&["snapshot", "inspect"], &file).status.success());
}

#[tokio::test]
async fn members_with_the_same_keys_have_the_same_hash() {
    let cluster = Cluster::start_stable(3).await;
    let mut kv = Client::new(cluster.nodes()[0].address).kv;
    let mut hashes = Vec::new();
    for value in ["1", "2"] {
        let put = etcd::PutRequest { key: "k".into(), value: value.into(), ..Default::default() };
        let revision = kv.put(put).await.unwrap().into_inner().header.unwrap().revision;
        let mut found = Vec::new();
        for node in cluster.nodes() {
            // After this read, the member has applied the write.
            let get = etcd::RangeRequest { key: "k".into(), ..Default::default() };
            Client::new(node.address).kv.range(get).await.unwrap();
            let channel = Endpoint::from_shared(format!("http://{}", node.address)).unwrap().connect_lazy();
            let hashed = MaintenanceClient::new(channel).hash_kv(etcd::HashKvRequest { revision }).await.unwrap();
            let hashed = hashed.into_inner();
            assert_eq!(hashed.hash_revision, revision);
            found.push(hashed.hash);
        }
        assert!(found.iter().all(|hash| *hash == found[0]), "{found:?}");
        hashes.push(found[0]);
    }
    assert_ne!(hashes[0], hashes[1]);
}

#[tokio::test]
async fn calls_are_counted_by_their_names_and_codes() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes()[0];
    let mut kv = Client::new(node.address).kv;
    kv.range(etcd::RangeRequest { key: "k".into(), ..Default::default() }).await.unwrap();
    kv.put(etcd::PutRequest::default()).await.unwrap_err();
    let range = serde_json::json!({ "key": "Zm9v" });
    super::gateway::post(node.address, "/v3/kv/range", "", &range).await;
    // On the port for clients, as etcd has it.
    let (_, metrics) = http::get(node.address, "/metrics").await.unwrap();
    for line in [
        "\nprocess_resident_memory_bytes ",
        "d_engine_ready 1",
        "d_engine_requests_total{method=\"etcdserverpb.KV/Range\",code=\"Ok\"} 2",
        "d_engine_requests_total{method=\"etcdserverpb.KV/Put\",code=\"InvalidArgument\"} 1",
        "d_engine_requests_total{method=\"v3lockpb.Lock/Lock\",code=\"Ok\"} 0",
        "d_engine_requests_total{method=\"v3lockpb.Lock/Lock\",code=\"Internal\"} 0",
        "d_engine_request_duration_seconds_count{method=\"etcdserverpb.KV/Range\"} 2",
    ] {
        assert!(metrics.contains(line), "{line} is not in\n{metrics}");
    }
}

/// Bytes of the files below `directory`, except the log. Hard links count once, and files that vanish not at all.
fn bytes_beside_log(directory: &Path, seen: &mut BTreeSet<u64>) -> usize {
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() && entry.file_name() != "log" {
            bytes += bytes_beside_log(&entry.path(), seen);
        } else if metadata.is_file() && seen.insert(metadata.ino()) {
            bytes += usize::try_from(metadata.len()).unwrap();
        }
    }
    bytes
}

#[tokio::test]
async fn defragmenting_frees_the_space_of_compacted_revisions_at_once() {
    const VALUE_BYTES: usize = 500_000;
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1);
    let Client { mut kv, mut maintenance, .. } = Client::new(node.address);
    let mut revision = 0;
    for _ in 0..40 {
        let put = etcd::PutRequest { key: "k".into(), value: vec![1; VALUE_BYTES].into(), ..Default::default() };
        revision = kv.put(put).await.unwrap().into_inner().header.unwrap().revision;
    }
    let used = || bytes_beside_log(&node.data(), &mut BTreeSet::new());
    // This leaves a snapshot that links all of the history.
    maintenance.defragment(etcd::DefragmentRequest {}).await.unwrap();
    assert!(used() > 40 * VALUE_BYTES);
    kv.compact(etcd::CompactionRequest { revision, physical: false }).await.unwrap();
    maintenance.defragment(etcd::DefragmentRequest {}).await.unwrap();
    assert!(used() < 10 * VALUE_BYTES, "{}", used());
}
