//! After very many operations, half of them cancelled at random moments, nothing has leaked: no task of the client, no
//! descriptor of either side, no memory of either side beyond what the first operations took.
//!
//! `OPERATIONS` says how many.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use d_engine_client::{Client, Consistency, ErrorKind, KeyRange};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::cluster::processes::resident_bytes;
use d_engine_tests::cluster::transports::Transport;
use d_engine_tests::seed::{sample, seed, size};
use d_engine_tests::wait;
use fastrand::Rng;
use tokio::runtime::Handle;

/// Long enough for a lease to be revoked before it expires, unless the operation is cancelled.
const LEASE: Duration = Duration::from_secs(4);
/// Callers at a time.
const CALLERS: usize = 64;
/// One operation in this many belongs to the warm-up, which fills caches, pools and windows.
const WARM_UP: u64 = 5;
/// How much the client may grow after that, whatever the number of operations: allocators keep some memory.
const CLIENT_GROWTH_MAX: u64 = 16 << 20;
/// How much the server may grow: the changes and the deliveries that it keeps in memory fill up, 32 MiB each, and so do
/// the buffers of its databases.
const SERVER_GROWTH_MAX: u64 = 96 << 20;

/// The resources of one process.
#[derive(Clone, Copy, Debug)]
struct Holding {
    resident_bytes: u64,
    /// Sockets and the like; the files of a database come and go.
    descriptors: usize,
}

impl Holding {
    fn of(process: u32) -> Self {
        let open = std::fs::read_dir(format!("/proc/{process}/fd")).unwrap().filter_map(Result::ok);
        let links = open.filter_map(|entry| std::fs::read_link(entry.path()).ok());
        let descriptors = links.filter(|link| !link.starts_with("/")).count();
        Self { resident_bytes: resident_bytes(process), descriptors }
    }
}

/// How operations ended.
#[derive(Default)]
struct Ends {
    done: AtomicU64,
    given_up: AtomicU64,
}

/// Runs a mix of all operations, some of which are cancelled.
async fn work(client: &Client, operations: u64, seed: u64, ends: &Arc<Ends>) {
    let mut rng = Rng::with_seed(seed);
    let mut callers = Vec::new();
    for _ in 0..CALLERS {
        let (client, mut rng, ends) = (client.clone(), rng.fork(), Arc::clone(ends));
        callers.push(tokio::spawn(async move {
            for _ in 0..operations / CALLERS as u64 {
                // Cancelled before it is sent, under way, or at its answer. Counted in turns of the scheduler, as
                // timers are too coarse.
                let turns = if rng.bool() { rng.u32(0..40) } else { u32::MAX };
                let operation = one(&client, &mut rng);
                let ended = tokio::select! {
                    biased;
                    result = operation => Some(result),
                    () = pass(turns) => None,
                };
                match ended {
                    Some(Err(error)) if error.kind() == ErrorKind::LeaseNotFound => {}
                    Some(result) => {
                        result.unwrap();
                        ends.done.fetch_add(1, Ordering::Relaxed);
                    }
                    None => drop(ends.given_up.fetch_add(1, Ordering::Relaxed)),
                }
            }
        }));
    }
    for caller in callers {
        caller.await.unwrap();
    }
}

/// Lets other tasks run for this many turns; for ever with `u32::MAX`.
async fn pass(turns: u32) {
    if turns == u32::MAX {
        std::future::pending::<()>().await;
    }
    for _ in 0..turns {
        tokio::task::yield_now().await;
    }
}

async fn one(client: &Client, rng: &mut Rng) -> Result<(), d_engine_client::Error> {
    let key = format!("key {}", rng.u32(..1000));
    match rng.u32(..1000) {
        0..500 => client.put(&key, "value").await.map(drop),
        500..700 => client.get(&key).consistency(Consistency::Linearizable).await.map(drop),
        700..900 => client.get(&key).consistency(Consistency::Eventual).await.map(drop),
        900..970 => client.delete(&key).await.map(drop),
        970..990 => {
            let mut watch = client.watch_range(KeyRange::prefix(&key)).await?;
            client.put(&key, "seen").await?;
            if let Some(update) = watch.next().await {
                update?;
            }
            Ok(())
        }
        _ => {
            let lease = client.grant_lease(LEASE).await?.lease;
            client.put(&key, "leased").lease(lease).await?;
            client.revoke_lease(lease).await.map(drop)
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_left_of_very_many_operations() {
    let seed = seed();
    let operations = std::env::var("OPERATIONS").map_or(size(10_000, 20_000), |text| text.parse().expect("a number"));
    for transport in sample(seed, 1, Transport::ALL) {
        let mut cluster = Cluster::start(1).await;
        let server = cluster.node_mut(1).process().id();
        let (own, tasks) = (std::process::id(), || Handle::current().metrics().num_alive_tasks());
        let tasks_before = tasks();
        let descriptors_before = Holding::of(own).descriptors;
        let client =
            transport.client().endpoints(cluster.addresses()).call_timeout(wait::TIMEOUT).connect().await.unwrap();
        let ends = Arc::new(Ends::default());
        work(&client, operations / WARM_UP, seed, &ends).await;
        settled(&client).await;
        let (warm_tasks, warm) = (tasks(), [Holding::of(own), Holding::of(server)]);
        work(&client, operations - operations / WARM_UP, seed + 1, &ends).await;
        settled(&client).await;
        let (done, given_up) = (ends.done.load(Ordering::Relaxed), ends.given_up.load(Ordering::Relaxed));
        println!("{transport:?}: {done} operations ended, {given_up} were given up, {warm_tasks} tasks when warm");
        assert!(given_up > operations / 10 && done > operations / 10, "one kind is missing");

        wait::until("the tasks of what was given up to end", wait::TIMEOUT, || async {
            (tasks() <= warm_tasks).then_some(())
        })
        .await;
        let bounds = [("client", own, CLIENT_GROWTH_MAX), ("server", server, SERVER_GROWTH_MAX)];
        for ((name, process, growth_max), warm) in bounds.into_iter().zip(warm) {
            wait::until("descriptors to be closed", wait::TIMEOUT, || async {
                (Holding::of(process).descriptors <= warm.descriptors + 8).then_some(())
            })
            .await;
            let now = Holding::of(process);
            println!("  {name}: {warm:?} when warm, {now:?} at the end");
            let growth = now.resident_bytes.saturating_sub(warm.resident_bytes);
            assert!(growth <= growth_max, "the {name} grew by {growth} bytes, seed {seed}");
        }

        // The client's other resources go with it.
        drop(client);
        wait::until("the client's tasks to end", wait::TIMEOUT, || async { (tasks() <= tasks_before).then_some(()) })
            .await;
        wait::until("the client's connections to close", wait::TIMEOUT, || async {
            (Holding::of(own).descriptors <= descriptors_before).then_some(())
        })
        .await;
    }
}

/// Waits until cancelled operations have ended at the server, too: leases expire, watches are cancelled.
async fn settled(client: &Client) {
    wait::until("leases to run out", wait::TIMEOUT, || async {
        client.leases().all().await.ok()?.is_empty().then_some(())
    })
    .await;
}
