//! A cluster of a release's own servers is upgraded node by node, rolled back and upgraded again, while clients write,
//! watch and hold a lock: none of them notices, and nothing is lost. `make upgrade` builds the release.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_client::{Client, WatchEvent};
use d_engine_proto::etcd;
use d_engine_proto::etcd::auth_client::AuthClient;
use d_engine_proto::etcd::kv_client::KvClient;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use super::binary::{released, released_cluster, restart_with};
use super::contents::{HISTORY_FOR_EVER, SNAPSHOTS_SOON, fill};
use super::folder::run;

const WRITTEN: &str = "written";
/// Writes that show that the cluster goes on as before.
const GOING_ON: u64 = 50;

/// Writes the numbers from 1 on until it is told to stop, and answers the last one.
async fn write(client: Client, stop: Arc<AtomicBool>) -> u64 {
    let mut last = 0;
    while !stop.load(Ordering::Relaxed) {
        last += 1;
        client.put(WRITTEN, last.to_string()).await.expect("no write fails");
    }
    last
}

/// Follows the numbers up to the one that is written with the word that it is the last.
async fn follow(client: Client) -> u64 {
    let mut watch = client.watch(WRITTEN).await.unwrap();
    let mut seen = 0;
    loop {
        let update = watch.next().await.unwrap().expect("no watch fails");
        for event in update.events.iter() {
            let WatchEvent::Put { kv, .. } = event else { panic!("{event:?}") };
            if &kv.value[..] == b"last" {
                return seen;
            }
            seen += 1;
            assert_eq!(kv.value, seen.to_string(), "a watch sees every write once, and in its order");
        }
    }
}

pub(crate) fn etcd_client(cluster: &Cluster, id: u32) -> KvClient<Channel> {
    let address = cluster.node(id).address;
    KvClient::new(Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy())
}

/// Deletes nothing, as a client of etcd, which only members that serve these can apply.
async fn delete_as_etcd(cluster: &Cluster, id: u32) -> Result<Response<etcd::DeleteRangeResponse>, Status> {
    let delete = etcd::DeleteRangeRequest { key: "gone".into(), ..Default::default() };
    etcd_client(cluster, id).delete_range(delete).await
}

/// Creates a role, which only members that know users can apply.
async fn add_role(cluster: &Cluster, id: u32, name: &str) -> Result<(), Status> {
    let address = cluster.node(id).address;
    let mut client = AuthClient::new(Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy());
    client.role_add(etcd::AuthRoleAddRequest { name: name.to_owned() }).await.map(|_| ())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of a release: make upgrade"]
async fn a_cluster_is_upgraded_and_rolled_back_node_by_node() {
    let extra = format!("{HISTORY_FOR_EVER}{SNAPSHOTS_SOON}");
    let mut cluster = released_cluster(Shape { extra, ..Shape::default() }).await;
    let leader = cluster.leader(&[]).await;
    fill(cluster.node(leader)).await;
    let client = Client::builder().endpoints(cluster.addresses()).build().unwrap();
    let filled = client.get("last").await.unwrap().header.revision.get();
    let before = cluster.node(leader).direct(wait::TIMEOUT).at(filled).await.unwrap();

    let keeper = client.keep_lease(Duration::from_secs(30)).await.unwrap();
    client.put("kept", "alive").lease(keeper.id()).await.unwrap();
    client.lock("held").acquire().await.unwrap().release().await.unwrap();
    let lock = client.lock("held").ttl(Duration::from_secs(30)).acquire().await.unwrap();
    let served_etcd = delete_as_etcd(&cluster, leader).await.is_ok();
    let knew_users = add_role(&cluster, leader, "before").await.is_ok();
    let stop = Arc::new(AtomicBool::new(false));
    let follower = tokio::spawn(follow(client.clone()));
    let writer = tokio::spawn(write(client.clone(), Arc::clone(&stop)));
    let written = async || -> u64 {
        let found = client.get(WRITTEN).await.unwrap().kv;
        found.map_or(0, |kv| std::str::from_utf8(&kv.value).unwrap().parse().unwrap())
    };

    let followers = (1..=3).filter(|id| *id != leader);
    for id in followers.chain([leader]) {
        restart_with(&mut cluster, id, &d_engine()).await;
        if id != leader {
            // Older members follow it as well as it follows them.
            let addresses = cluster.addresses().join(",");
            run(Command::new(d_engine()).args(["--endpoints", &addresses, "member", "transfer", &id.to_string()]));
        }
        let reached = written().await + GOING_ON;
        wait::until("writing to go on", wait::TIMEOUT, || async { (written().await >= reached).then_some(()) }).await;

        // A command that a member of the first release cannot apply is not proposed until the last member is upgraded.
        match delete_as_etcd(&cluster, id).await {
            Ok(_) => assert!(served_etcd || id == leader, "there are older members"),
            Err(refused) => {
                assert!(!served_etcd && id != leader, "{refused:?}");
                assert_eq!(refused.message(), "etcdserver: no leader");
            }
        }
        let added = add_role(&cluster, id, &format!("added-by-{id}")).await;
        assert_eq!(added.is_ok(), knew_users || id == leader, "roles need members that know users: {added:?}");
    }

    // A release without users cannot return, because a role has raised the feature level.
    for binary in [&released(), &d_engine()].into_iter().filter(|_| knew_users) {
        for id in 1..=3 {
            restart_with(&mut cluster, id, binary).await;
            assert_eq!(cluster.node(id).direct(wait::TIMEOUT).at(filled).await.unwrap(), before, "node {id}");
            let reached = written().await + GOING_ON;
            wait::until("writing to go on", wait::TIMEOUT, || async { (written().await >= reached).then_some(()) })
                .await;
            run(Command::new(d_engine()).args(["--endpoints", &cluster.addresses().join(","), "check"]));
        }
    }

    stop.store(true, Ordering::Relaxed);
    let last = writer.await.unwrap();
    assert_eq!(written().await, last);
    client.put(WRITTEN, "last").await.unwrap();
    assert_eq!(follower.await.unwrap(), last);
    for node in cluster.nodes() {
        assert_eq!(node.direct(wait::TIMEOUT).at(filled).await.unwrap(), before, "node {}", node.id);
    }
    run(Command::new(d_engine()).args(["--endpoints", &cluster.addresses().join(","), "check"]));
    assert!(keeper.is_alive() && client.get("kept").await.unwrap().kv.is_some(), "the lease was kept");
    lock.release().await.expect("the lock was held throughout");

    // The role that was added is on every member once the leader has it: from then on, a release without users stops.
    if !knew_users {
        let downgraded = cluster.node_mut(leader);
        downgraded.stop().await;
        downgraded.runs_from_now_on(&released());
        downgraded.start();
        let (succeeded, output) = downgraded.exit().await;
        assert!(!succeeded && output.contains("start the newer version again"), "{output}");
    }
}
