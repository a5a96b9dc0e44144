//! Semaphores: at most N holders, served in order, and how holders of locks and semaphores identify themselves.

use std::time::{Duration, Instant};

use d_engine_client::{Client, Error, ErrorKind, KeyRange, LeaseId, Lock, LockGuard, Op, Outcome, Txn};
use d_engine_tests::checkers::resource::{Tenure, check_semaphore};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait::{self, TIMEOUT};
use tokio::task::JoinHandle;

const TTL: Duration = Duration::from_secs(3600);

type Waiter = JoinHandle<Result<LockGuard, Error>>;

fn pool(client: &Client, permits: u32) -> Lock {
    client.semaphore("pool", permits).ttl(TTL)
}

/// Waits until the name has this many holders and waiters.
async fn claimants(client: &Client, expected: usize) {
    wait::until("the claimants in the queue", TIMEOUT, || async {
        let found = client.range(KeyRange::prefix("pool/")).count_only().await.unwrap().count;
        (found == Some(expected as u64)).then_some(())
    })
    .await;
}

/// Starts to acquire, and returns once that claimant is in the queue.
async fn join(client: &Client, lock: Lock) -> Waiter {
    let before = lock.status().await.unwrap();
    let waiter = tokio::spawn(lock.acquire());
    claimants(client, before.holders.len() + before.waiters.len() + 1).await;
    waiter
}

async fn served(waiter: Waiter) -> LockGuard {
    tokio::time::timeout(TIMEOUT, waiter).await.expect("its turn").unwrap().unwrap()
}

/// Joins the queue with a key and nothing else, like a client that crashes right afterwards.
async fn plant(client: &Client, lease: u64, value: impl Into<Vec<u8>>) -> LeaseId {
    let lease = client.grant_lease(TTL).id(LeaseId(lease)).await.unwrap().lease;
    client.put(format!("pool/{:016x}", lease.get()), value.into()).lease(lease).await.unwrap();
    lease
}

#[tokio::test]
async fn waiters_are_served_in_order_whichever_holder_releases() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT).namespace("team/");
    let mut holders = Vec::new();
    for _ in 0..3 {
        holders.push(pool(&client, 3).acquire_now().await.unwrap());
    }
    assert_eq!(pool(&client, 3).acquire_now().await.unwrap_err().kind(), ErrorKind::Locked);
    let mut waiters = Vec::new();
    for _ in 0..12 {
        waiters.push(join(&client, pool(&client, 3)).await);
    }
    // A waiter that gives up frees no permit.
    waiters.remove(1).abort();
    claimants(&client, 14).await;
    while !waiters.is_empty() {
        assert!(waiters.iter().all(|waiter| !waiter.is_finished()), "more than three hold it");
        // The first holder stays to the end.
        let leaving = holders.remove(1 + waiters.len() % 2);
        let (token, condition) = (leaving.token(), leaving.still_held());
        let write = Txn::new().when(condition).then(Op::put("guarded", "x"));
        assert!(client.txn(write.clone()).await.unwrap().succeeded);
        leaving.release().await.unwrap();
        assert!(!client.txn(write).await.unwrap().succeeded);

        holders.push(served(waiters.remove(0)).await);
        assert!(holders[2].token() > token.max(holders[1].token()));
        let status = client.lock("pool").status().await.unwrap();
        assert!(status.holders.iter().map(|holder| holder.token).eq(holders.iter().map(LockGuard::token)));
        assert_eq!(status.waiters.len(), waiters.len());
    }
}

#[tokio::test]
async fn a_crashed_waiter_takes_one_permit_until_its_lease_ends() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let held = [pool(&client, 2).acquire().await.unwrap(), pool(&client, 2).acquire().await.unwrap()];
    let crashed = plant(&client, 500, "d-engine semaphore, 2 permits: crashed").await;
    let (next, last) = (join(&client, pool(&client, 2)).await, join(&client, pool(&client, 2)).await);
    for guard in held {
        guard.release().await.unwrap();
    }
    let _next = served(next).await;
    assert!(pool(&client, 2).acquire_now().await.unwrap_err().kind() == ErrorKind::Locked && !last.is_finished());
    client.revoke_lease(crashed).await.unwrap();
    assert!(served(last).await.is_held());
}

/// Keys are found by their order, which is usually that of the queue but need not be.
#[tokio::test]
async fn earlier_claimants_count_wherever_their_keys_sort() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    for (permits, marker, others) in [
        (1, "", 0),
        (1, "", 150),
        (2, "d-engine semaphore, 2 permits: ", 0),
        (2, "d-engine semaphore, 2 permits: ", 150),
    ] {
        // Keys that are no claimants, below and above those that are.
        let other = |number: usize| client.put(format!("pool/{}/{number}", ["0", "z"][number % 2]), "").into_future();
        futures_util::future::try_join_all((0..2 * others).map(other)).await.unwrap();
        let mut earlier = vec!["pool/ffffffffffffffff", "pool/0000000000000000"];
        earlier.truncate(permits as usize);
        for key in &earlier {
            client.put(*key, marker).await.unwrap();
        }
        assert_eq!(
            pool(&client, permits).acquire_now().await.unwrap_err().kind(),
            ErrorKind::Locked,
            "{permits} permits, {others} others"
        );
        let waiter = tokio::spawn(pool(&client, permits).acquire());
        claimants(&client, 2 * others + earlier.len() + 1).await;
        client.delete(earlier[0]).await.unwrap();
        served(waiter).await.release().await.unwrap();
        client.delete_range(KeyRange::prefix("pool/")).await.unwrap();
    }
}

#[tokio::test]
async fn a_lock_is_acquired_after_claimants_whose_values_do_not_fit_into_one_response() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    for number in 0..4 {
        client.put(format!("pool/fffffffffffffff{number}"), vec![b'v'; 1_200_000]).await.unwrap();
    }
    let error = pool(&client, 1).acquire_now().await.unwrap_err();
    assert!(error.kind() == ErrorKind::Locked && error.message().len() < 500, "{error}");
    let waiter = tokio::spawn(pool(&client, 1).acquire());
    claimants(&client, 5).await;
    client.delete_range(KeyRange::prefix("pool/f")).await.unwrap();
    assert!(served(waiter).await.is_held());
}

#[tokio::test]
async fn a_client_that_disagrees_about_the_permits_gets_an_error_and_leaves() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    for (theirs, ours) in [(3, 5), (3, 2), (3, 1), (1, 3)] {
        let held = pool(&client, theirs).value("first").acquire().await.unwrap();
        let lock = pool(&client, ours).timeout(TIMEOUT);
        let errors = [
            lock.clone().acquire().await.unwrap_err(),
            lock.clone().acquire_now().await.unwrap_err(),
            lock.clone().acquire_now().await.unwrap_err(),
        ];
        for error in errors {
            assert_eq!(
                (error.kind(), error.outcome()),
                (ErrorKind::FailedPrecondition, Outcome::NotApplied),
                "{error}"
            );
            let names_all = ["\"pool\"", "by first", "3 permits"].iter().all(|part| error.message().contains(part));
            assert!(names_all, "{error}");
        }
        assert_eq!(lock.status().await.unwrap().waiters, []);
        held.release().await.unwrap();
        lock.acquire_now().await.expect("a free name takes any number").release().await.unwrap();
    }
    let _held = pool(&client, 2).acquire().await.unwrap();
    let error = client.election("pool").timeout(TIMEOUT).campaign("me").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "{error}");
}

/// A plain lock waits for all earlier claimants, and then believes that it holds the name alone.
#[tokio::test]
async fn no_claimant_overtakes_a_lock_that_knows_nothing_of_semaphores() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let _held = pool(&client, 5).acquire().await.unwrap();
    let old = plant(&client, 500, "").await;
    let error = pool(&client, 5).acquire_now().await.unwrap_err();
    assert!(error.kind() == ErrorKind::Locked && error.message().contains("waits for it as a lock"), "{error}");
    let waiter = join(&client, pool(&client, 5)).await;
    assert_eq!(client.lock("pool").status().await.unwrap().waiters.len(), 2);
    client.revoke_lease(old).await.unwrap();
    assert!(served(waiter).await.is_held());
}

#[tokio::test]
async fn holders_identify_themselves_and_locked_names_them() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let value = async |guard: &LockGuard| client.get(guard.key()).await.unwrap().into_value().unwrap();
    let refusal = async |permits| pool(&client, permits).acquire_now().await.unwrap_err().message().to_owned();

    let held = pool(&client, 1).label("backup\x1b[2J\n").acquire().await.unwrap();
    let described = String::from_utf8(value(&held).await.into()).unwrap();
    let (host, rest) = described.split_once(", process ").unwrap();
    assert!(!host.is_empty() && rest == format!("{} (backup\x1b[2J\n)", std::process::id()), "{described:?}");
    // The holder is named however many wait.
    let mut waiters = Vec::new();
    for _ in 0..12 {
        waiters.push(join(&client, pool(&client, 1).value("a waiter")).await);
    }
    let holder = format!("{host}, process {} (backup\\u{{1b}}[2J\\n)", std::process::id());
    assert_eq!(refusal(1).await, format!("lock \"pool\" is already held by {holder}"));
    waiters.iter().for_each(JoinHandle::abort);
    claimants(&client, 1).await;
    held.release().await.unwrap();

    for set in ["", "mine"] {
        let held = pool(&client, 1).value(set).acquire().await.unwrap();
        assert_eq!(value(&held).await, set);
        held.release().await.unwrap();
    }
    let mut held = Vec::new();
    for name in ["a", "b", "c", "d"] {
        held.push(pool(&client, 4).value(name).acquire().await.unwrap());
    }
    assert_eq!(
        refusal(4).await,
        "semaphore \"pool\" has no free permit (4 permits): it is held by a; b; c; and others"
    );
}

#[tokio::test]
async fn options_beyond_their_limits_are_rejected() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    for (lock, cause) in [
        (pool(&client, 0), "from 1 to 1000"),
        (pool(&client, Lock::PERMITS_MAX + 1), "from 1 to 1000"),
        (pool(&client, 1).label("l".repeat(Lock::LABEL_BYTES_MAX + 1)), "the limit is 256"),
        (pool(&client, 2).value("v".repeat(1025)), "the limit is 1024"),
        (pool(&client, 1).value("d-engine semaphore, 2 permits: "), "reserved for semaphores"),
    ] {
        let error = lock.acquire().await.unwrap_err();
        assert!(error.kind() == ErrorKind::InvalidArgument && error.message().contains(cause), "{error}");
    }
}

#[tokio::test]
async fn a_release_does_not_wake_the_whole_queue() {
    const PERMITS: u32 = 3;
    const WAITERS: usize = 200;
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let mut held = Vec::new();
    for _ in 0..PERMITS {
        held.push(pool(&client, PERMITS).acquire().await.unwrap());
    }
    let start = Instant::now();
    let work = |lock: Lock| async move {
        let guard = lock.acquire().await.unwrap();
        let acquired = start.elapsed();
        tokio::task::yield_now().await;
        let tenure = Tenure { holder: "waiter".to_owned(), token: guard.token(), acquired, held: start.elapsed() };
        guard.release().await.unwrap();
        tenure
    };
    let waiters: Vec<_> = (0..WAITERS).map(|_| tokio::spawn(work(pool(&client, PERMITS)))).collect();
    let node = cluster.node(1);
    node.until_metric("d_engine_watches", |watches| watches >= WAITERS as f64 + f64::from(PERMITS)).await;
    let calls = client.stats().calls;
    drop(held);
    let tenures = tokio::time::timeout(TIMEOUT, futures_util::future::try_join_all(waiters)).await.unwrap().unwrap();
    check_semaphore(&tenures, PERMITS as usize).unwrap();

    // If every release woke every waiter, there would be 100 of each for each waiter.
    let calls = (client.stats().calls - calls) as f64 / WAITERS as f64;
    let events = node.metric("d_engine_watch_events_total").await.unwrap() / WAITERS as f64;
    assert!(calls < 15.0 && events < 25.0, "{calls} requests and {events} events for each waiter");
}
