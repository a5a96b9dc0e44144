//! A cluster of the last release's own servers is upgraded node by node, rolled back and upgraded again, while clients
//! write, watch and hold a lock: none of them notices, and nothing is lost. `make upgrade` builds the release.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_client::{
    Client, ClientBuilder, Consistency, Error, KeyRange, KeyValue, LeaseId, NodeId, Revision, WatchEvent, WatchStream,
};
use d_engine_proto::etcd::kv_client::KvClient;
use d_engine_proto::v1::{self, AccessMode, access_change::Change};
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait;
use tonic::transport::{Channel, Endpoint};

use super::binary::{released, released_cluster, restart_with};
use super::contents::{HISTORY_FOR_EVER, SNAPSHOTS_SOON, fill};
use super::folder::run;
use super::passwords::user;

const WRITTEN: &str = "app/written";
/// Writes that show that the cluster goes on as before.
const GOING_ON: u64 = 50;
const PASSWORD: &str = "of every user";
/// [`fill`] has attached keys outside `app/` to it.
const FOREIGN_LEASE: LeaseId = LeaseId(7001);
const TTL: Duration = Duration::from_secs(30);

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
async fn follow(mut watch: WatchStream) -> u64 {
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

async fn written(client: &Client) -> u64 {
    let found = client.get(WRITTEN).await.unwrap().kv;
    found.map_or(0, |kv| std::str::from_utf8(&kv.value).unwrap().parse().unwrap())
}

pub(crate) fn etcd_client(cluster: &Cluster, id: u32) -> KvClient<Channel> {
    let address = cluster.node(id).address;
    KvClient::new(Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy())
}

fn as_user(name: &str) -> ClientBuilder {
    Client::builder().user(name).password(PASSWORD)
}

/// A client that talks only to this member, which forwards to the leader.
fn through(builder: ClientBuilder, cluster: &Cluster, id: u32) -> Client {
    let builder = builder.endpoints([cluster.node(id).address.to_string()]).only_endpoints(true);
    builder.call_timeout(wait::TIMEOUT).build().unwrap()
}

/// Adds `root`, and `app`, which may use the prefix `app/`.
async fn add_users(root: &Client, mode: AccessMode) {
    let role = |name: &str| Change::GiveRole(v1::UserRole { user: name.to_owned(), role: name.to_owned() });
    let range = Some(v1::KeyRange { start: "app/".into(), end: "app0".into() });
    let grant = Some(v1::Grant { range, read: true, write: true });
    for change in [
        Change::AddUser(user("root", PASSWORD)),
        role("root"),
        Change::AddUser(user("app", PASSWORD)),
        Change::AddRole("app".to_owned()),
        Change::Grant(v1::RoleGrant { role: "app".to_owned(), grant }),
        role("app"),
        Change::SetMode(mode.into()),
    ] {
        root.change_access(change).await.unwrap();
    }
}

/// What one member has stored as of a revision.
async fn stored(cluster: &Cluster, id: u32, revision: Revision) -> Vec<KeyValue> {
    let root = through(as_user("root"), cluster, id);
    let range = root.range(KeyRange::all()).consistency(Consistency::Eventual).min_revision(revision);
    range.revision(revision).all().await.unwrap()
}

/// A member forwards a user's requests with that user's permissions, whichever versions the member and the leader have.
async fn assert_forwards(cluster: &Cluster, id: u32, mode: AccessMode) {
    let app = through(as_user("app"), cluster, id);
    let lease = app.grant_lease(TTL).await.unwrap().lease;
    app.put("app/forwarded", "").lease(lease).await.unwrap();
    app.renew_lease(lease).await.unwrap();
    assert_eq!(app.lease_time_to_live(lease).keys().await.unwrap().keys.len(), 1);
    assert_eq!(app.revoke_lease(lease).await.unwrap().deleted, 1);
    if mode != AccessMode::On {
        return;
    }
    let denied = |result: Result<(), Error>| assert!(result.unwrap_err().is_permission_denied(), "node {id}");
    denied(app.put("foreign", "").await.map(drop));
    denied(app.renew_lease(FOREIGN_LEASE).await.map(drop));
    denied(app.lease_time_to_live(FOREIGN_LEASE).keys().await.map(drop));
    denied(app.revoke_lease(FOREIGN_LEASE).await.map(drop));
    assert!(through(Client::builder(), cluster, id).put("app/anonymous", "").await.is_err(), "node {id}");
}

fn check(cluster: &Cluster) {
    let mut command = Command::new(d_engine());
    command.env("D_ENGINE_USER", "root").env("D_ENGINE_PASSWORD", PASSWORD);
    run(command.args(["--endpoints", &cluster.addresses().join(","), "check"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of a release: make upgrade"]
async fn a_cluster_is_upgraded_and_rolled_back_node_by_node() {
    upgrade_and_roll_back(AccessMode::Off).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of a release: make upgrade"]
async fn a_cluster_with_authentication_is_upgraded_and_rolled_back_node_by_node() {
    upgrade_and_roll_back(AccessMode::On).await;
}

async fn upgrade_and_roll_back(mode: AccessMode) {
    let extra = format!("{HISTORY_FOR_EVER}{SNAPSHOTS_SOON}");
    let mut cluster = released_cluster(Shape { extra, ..Shape::default() }).await;
    let leader = cluster.leader(&[]).await;
    fill(cluster.node(leader)).await;
    let root = as_user("root").endpoints(cluster.addresses()).call_timeout(wait::TIMEOUT).build().unwrap();
    add_users(&root, mode).await;
    let filled = root.get("last").await.unwrap().header.revision;
    let before = stored(&cluster, leader, filled).await;

    let client = as_user("app").endpoints(cluster.addresses()).build().unwrap();
    let keeper = client.keep_lease(TTL).await.unwrap();
    client.put("app/kept", "alive").lease(keeper.id()).await.unwrap();
    let lock = client.lock("app/held").ttl(TTL).acquire().await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let follower = tokio::spawn(follow(client.watch(WRITTEN).await.unwrap()));
    let writer = tokio::spawn(write(client.clone(), Arc::clone(&stop)));

    for binary in [&d_engine(), &released(), &d_engine()] {
        for id in 1..=3 {
            restart_with(&mut cluster, id, binary).await;
            // So each version leads the other.
            root.transfer_leadership().to(NodeId(id)).await.unwrap();
            let reached = written(&client).await + GOING_ON;
            let goes_on = || async { (written(&client).await >= reached).then_some(()) };
            wait::until("writing to go on", wait::TIMEOUT, goes_on).await;
            for member in 1..=3 {
                assert_forwards(&cluster, member, mode).await;
            }
            assert_eq!(stored(&cluster, id, filled).await, before, "node {id}");
            check(&cluster);
        }
    }

    stop.store(true, Ordering::Relaxed);
    let last = writer.await.unwrap();
    assert_eq!(written(&client).await, last);
    client.put(WRITTEN, "last").await.unwrap();
    assert_eq!(follower.await.unwrap(), last);
    check(&cluster);
    assert!(client.get("app/kept").await.unwrap().kv.is_some(), "the lease was kept");
    keeper.revoke().await.expect("the lease was alive throughout");
    lock.release().await.expect("the lock was held throughout");
}
