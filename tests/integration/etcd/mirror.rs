//! The way back to an etcd, as the manual shows it: etcd's own `etcdctl` copies a cluster of ours, and keeps up with
//! it.

use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use d_engine_proto::etcd;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread};
use d_engine_tests::wait;

use super::Client;
use super::reference::Etcd;

const NO_TEXT: &[u8] = b"\0\r\n\xff\\x41";

async fn put(client: &Client, key: &'static [u8], value: &'static [u8], lease: i64) {
    let put = etcd::PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() };
    client.kv.clone().put(put).await.unwrap();
}

/// All keys with their values.
async fn content(client: &Client) -> Vec<(Bytes, Bytes)> {
    let all = etcd::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let found = client.kv.clone().range(all).await.unwrap().into_inner().kvs;
    found.into_iter().map(|kv| (kv.key, kv.value)).collect()
}

/// Waits until `there` has what `here` has, and returns the keys.
async fn copied(mirror: &mut Process, here: &Client, there: &Client) -> Vec<Bytes> {
    let expected = content(here).await;
    wait::until("the copy to be complete", wait::TIMEOUT, || {
        assert!(mirror.ended().is_none(), "etcdctl ended:\n{}", mirror.output());
        let expected = &expected;
        async move { (content(there).await == *expected).then_some(()) }
    })
    .await;
    expected.into_iter().map(|(key, _)| key).collect()
}

#[tokio::test]
async fn etcdctl_takes_everything_back_to_an_etcd_while_it_is_written_to() {
    let (cluster, etcd) = tokio::join!(Cluster::start(1), Etcd::start());
    let address = cluster.nodes()[0].address;
    let client = Client::new(address);
    let lease = client.lease.clone().lease_grant(etcd::LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap();
    let lease = lease.into_inner().id;
    put(&client, b"key with spaces", b"1", 0).await;
    put(&client, NO_TEXT, NO_TEXT, 0).await;
    put(&client, b"old/1", b"", 0).await;
    put(&client, b"old/2", b"", 0).await;
    put(&client, b"session", b"", lease).await;

    let mut command = bound_to_this_thread(Path::new("etcdctl"));
    command.args(["--endpoints", &address.to_string(), "make-mirror", &etcd.address.to_string()]);
    let mut mirror = Process::start(command, &cluster.directory().join("mirror.log"));
    assert_eq!(copied(&mut mirror, &client, &etcd.client).await.len(), 5);

    put(&client, b"key with spaces", b"2", 0).await;
    put(&client, b"\xfe", NO_TEXT, 0).await;
    // Two keys in one revision.
    let old = etcd::DeleteRangeRequest { key: "old/".into(), range_end: "old0".into(), ..Default::default() };
    client.kv.clone().delete_range(old).await.unwrap();
    client.lease.clone().lease_revoke(etcd::LeaseRevokeRequest { id: lease }).await.unwrap();
    let keys = copied(&mut mirror, &client, &etcd.client).await;
    assert_eq!(keys, [NO_TEXT, b"key with spaces", b"\xfe"]);

    // The manual compares both stores with this command.
    let [here, there] = [address, etcd.address].map(|address| {
        let mut get = Command::new("etcdctl");
        get.args(["--endpoints", &address.to_string(), "--command-timeout", "1m", "get", "--prefix", ""]);
        let got = get.output().unwrap();
        assert!(got.status.success(), "{got:?}");
        got.stdout
    });
    assert!(here == there && here.starts_with(NO_TEXT), "{here:?}\n{there:?}");
}
