//! The data directory of `d-engine etcd`, between the releases and this version.

use std::net::Ipv4Addr;

use d_engine_client::Client;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, d_engine};
use d_engine_tests::cluster::{Cluster, Node, Shape, free_loopback, network};
use d_engine_tests::wait::TIMEOUT;

use super::binary::released;
use super::contents::{add_users, client, describe, fill};
use super::folder::{Release, same_text};
use super::stored::write_as_etcd;

const DIRECTORY: &str = "store/etcd-mode.tar.gz";
const CONTENTS: &str = "store/etcd-mode.txt";

/// One member at the recorded address, which needs a network of its own.
async fn prepared() -> Cluster {
    let mut cluster = Cluster::prepare(Shape { nodes: 1, ..Shape::default() }).await;
    cluster.node_mut(1).address = (Ipv4Addr::LOCALHOST, 2379).into();
    cluster
}

/// Runs `d-engine etcd` with the addresses and the data directory of `node`, and waits until it serves.
async fn start_as_etcd(node: &Node) -> Process {
    let (address, metrics, peer) = (node.address, node.http_address, "http://127.0.0.1:2380");
    let line = format!(
        "etcd --name recorded --listen-client-urls http://{address} --advertise-client-urls http://{address} \
         --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --listen-metrics-urls http://{metrics} \
         --snapshot-count 40 --snapshot-catchup-entries 0"
    );
    let mut command = bound_to_this_thread(&d_engine());
    command.args(line.split(' ')).arg("--data-dir").arg(node.data());
    let process = Process::start(command, &node.log());
    client(node).get("any").await.unwrap_or_else(|error| panic!("{error}\n{}", process.output()));
    process
}

pub(crate) async fn record(release: &Release) {
    let cluster = prepared().await;
    let node = cluster.node(1);
    let mut process = start_as_etcd(node).await;
    fill(node).await;
    write_as_etcd(&cluster).await;
    add_users(node).await;
    release.write(CONTENTS, describe(node).await);
    process.kill();
    release.pack(&node.data(), DIRECTORY);
}

/// The directory of 0.5.0 has its data beside `member`, and the first start moves it.
#[test]
fn a_released_member_directory_opens_whole() {
    network::inside(async || {
        let releases: Vec<_> = Release::all().into_iter().filter(|release| release.path(DIRECTORY).exists()).collect();
        assert!(!releases.is_empty());
        for release in releases {
            let cluster = prepared().await;
            let node = cluster.node(1);
            release.unpack(DIRECTORY, &node.data());
            let mut process = start_as_etcd(node).await;
            same_text(&release.text(CONTENTS), &describe(node).await, DIRECTORY);
            client(node).put("new", "beside the old").await.unwrap();
            let written = describe(node).await;
            process.kill();

            let _restarted = start_as_etcd(node).await;
            same_text(&written, &describe(node).await, "the restarted store");
            let entries: Vec<_> = node.data().read_dir().unwrap().map(|entry| entry.unwrap().file_name()).collect();
            assert_eq!(entries, ["member"], "a copy of `member` is a backup");
        }
    });
}

#[tokio::test]
#[ignore = "needs the server of a release: make upgrade"]
async fn data_survives_an_upgrade_and_a_rollback() {
    let released = released();
    let (directory, host) = (tempfile::tempdir().unwrap(), free_loopback(0));
    let data = directory.path().join("data");
    let etcd = format!(
        "etcd --listen-client-urls http://{host}:2379 --advertise-client-urls http://{host}:2379 \
         --listen-peer-urls http://{host}:2380 --initial-advertise-peer-urls http://{host}:2380"
    );
    for (starts, binary) in (1..).zip([&released, &d_engine(), &released, &d_engine()]) {
        let mut command = bound_to_this_thread(binary);
        command.args(etcd.split(' ')).arg("--data-dir").arg(&data);
        let _running = Process::start(command, &directory.path().join("output"));
        let client = Client::builder().endpoints([format!("{host}:2379")]).call_timeout(TIMEOUT).build().unwrap();
        client.put("starts", "").await.unwrap();
        assert_eq!(client.get("starts").await.unwrap().kv.unwrap().version, starts);
    }
}
