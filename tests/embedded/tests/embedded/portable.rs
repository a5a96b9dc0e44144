//! One application, written against `Client`, runs unchanged on an embedded follower and against servers, while the
//! leader is killed.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst};

use d_engine::client::Consistency;
use d_engine::{Client, Connect, EmbeddedEngine};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, TIMEOUT};
use futures_util::future::join_all;

const WORKERS: usize = 4;
const PERMITS: u32 = 2;
/// Rounds that must end before the leader is killed, and again afterwards.
const ROUNDS: u64 = 8;

/// What the workers know without asking the store.
#[derive(Default)]
struct Observed {
    /// Rounds that have ended.
    rounds: AtomicU64,
    lock_holders: AtomicU32,
    permit_holders: AtomicU32,
    is_done: AtomicBool,
}

/// Runs workers before, during and after `fault`, and checks that each of their writes was applied exactly once.
async fn application(client: &Client, fault: impl Future<Output = ()>) {
    let observed = Observed::default();
    let work = async || {
        while !observed.is_done.load(SeqCst) {
            round(client, &observed).await;
            observed.rounds.fetch_add(1, SeqCst);
        }
    };
    let more_rounds = async || {
        let goal = observed.rounds.load(SeqCst) + ROUNDS;
        wait::until_count("more rounds", goal, || observed.rounds.load(SeqCst)).await;
    };
    tokio::join!(join_all((0..WORKERS).map(|_| work())), async {
        more_rounds().await;
        fault.await;
        more_rounds().await;
        observed.is_done.store(true, SeqCst);
    });

    let rounds = observed.rounds.load(SeqCst);
    assert_eq!(number_and_version(client, "locked").await, (rounds, rounds));
    assert_eq!(number_and_version(client, "counter").await, (rounds, rounds));
}

/// One round of one worker: a step for each primitive.
async fn round(client: &Client, observed: &Observed) {
    add_under_lock(client, observed).await;
    count_with_permit(client, observed).await;
}

/// An increment by one of at most [`PERMITS`] workers.
async fn count_with_permit(client: &Client, observed: &Observed) {
    let permit = client.semaphore("semaphore", PERMITS).ttl(2 * TIMEOUT).acquire().await.unwrap();
    assert!(observed.permit_holders.fetch_add(1, SeqCst) < PERMITS, "other workers hold all permits");
    client.increment("counter", 1).await.unwrap();
    observed.permit_holders.fetch_sub(1, SeqCst);
    permit.release().await.unwrap();
}

/// A read and a write that lose an update unless the lock excludes other workers.
async fn add_under_lock(client: &Client, observed: &Observed) {
    let guard = client.lock("lock").ttl(2 * TIMEOUT).acquire().await.unwrap();
    assert_eq!(observed.lock_holders.fetch_add(1, SeqCst), 0, "another worker holds the lock");
    let (number, _) = number_and_version(client, "locked").await;
    client.put("locked", (number + 1).to_string()).await.unwrap();
    observed.lock_holders.fetch_sub(1, SeqCst);
    guard.release().await.unwrap();
}

/// The number in a key, and how often the key was written.
async fn number_and_version(client: &Client, key: &str) -> (u64, u64) {
    let found = client.get(key).consistency(Consistency::Linearizable).await.unwrap().kv;
    found.map_or((0, 0), |kv| (std::str::from_utf8(&kv.value).unwrap().parse().unwrap(), kv.version))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_survives_a_killed_leader_against_servers() {
    let mut cluster = Cluster::start_stable(3).await;
    let client = cluster.client(TIMEOUT);
    application(&client, async {
        let leader = cluster.leader(&[]).await;
        cluster.node_mut(leader).kill();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_survives_a_killed_leader_on_an_embedded_follower() {
    let mut cluster = Cluster::prepare(Shape::stable()).await;
    cluster.node_mut(1).start();
    cluster.node_mut(2).start();
    let engine = EmbeddedEngine::start_with(cluster.node(3).config()).await.unwrap();
    let client = engine.connect_with(Client::builder().call_timeout(TIMEOUT)).await.unwrap();
    cluster.node_mut(1).ready().await;
    cluster.node_mut(2).ready().await;
    leading_server(&cluster, &engine, &client).await;
    application(&client, async {
        let leader = leading_server(&cluster, &engine, &client).await;
        cluster.node_mut(leader).kill();
    })
    .await;
    engine.stop().await.unwrap();
}

/// The server that leads, once the embedded engine does not.
async fn leading_server(cluster: &Cluster, engine: &EmbeddedEngine, client: &Client) -> u32 {
    wait::until("a server to lead", TIMEOUT, || async {
        if engine.is_leader() {
            // After a failure, the next check tries again.
            let _ = client.transfer_leadership().await;
        }
        cluster.leader_now(&[]).await
    })
    .await
}
