//! Locks and elections: what a lock guards is written by one holder at a time, even if a former holder still believes
//! that it has the lock.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

use d_engine_client::{ErrorKind, Lock, OnceResult, Outcome};
use d_engine_tests::checkers::resource::{self, Fenced, Resource, Tenure};
use d_engine_tests::cluster::process::{Process, d_engine};
use d_engine_tests::cluster::puppet::Puppet;
use d_engine_tests::cluster::{Cluster, Shape, http};
use d_engine_tests::wait;

const TTL: Duration = Duration::from_secs(5);
/// No renewal is due during a test.
const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_who_believe_to_hold_a_lock_the_resource_obeys_the_later() {
    let cluster = Cluster::start_stable(3).await;
    let mut puppet = Puppet::start(Path::new(env!("CARGO_BIN_EXE_d-engine-puppet")), &cluster.addresses());
    let mut resource = Resource::default();
    for round in 0..3 {
        puppet.order(&format!("lock disk {}", TTL.as_millis()));
        let (first, _) = puppet.says("locked").await;
        puppet.order("write before");
        let (token, what) = puppet.says("write").await;
        assert_eq!((token, resource.write(token, what)), (first, Ok(())));

        puppet.pause();
        // Only the puppet's lease has to expire.
        let lock = cluster.client(wait::TIMEOUT).lock("disk").ttl(wait::TIMEOUT);
        let guard = lock.timeout(wait::TIMEOUT).acquire().await.unwrap();
        assert!(guard.is_held() && guard.token() > first, "round {round}: {} after {first}", guard.token());
        resource.write(guard.token(), "mine").unwrap();

        // Once resumed, the puppet first checks whether it holds the lock, then writes regardless of the answer.
        puppet.order("held");
        puppet.order("write after");
        puppet.resume();
        assert_eq!(puppet.says("held").await, (first, "false".to_owned()), "round {round}");
        let (token, what) = puppet.says("write").await;
        assert_eq!((token, resource.write(token, what)), (first, Err(Fenced { by: guard.token() })));
        resource.write(guard.token(), "mine again").unwrap();
        guard.release().await.unwrap();
        puppet.order("release");
        puppet.line().await;
    }
    assert_eq!(resource.refused(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_election_has_one_leader_at_a_time_and_every_observer_sees_it() {
    const CANDIDATES: usize = 4;
    const WINS: usize = 3;
    let mut cluster = Cluster::start_stable(3).await;
    let start = Instant::now();
    let (ended, _) = tokio::sync::watch::channel(0);
    let candidates: Vec<_> = (0..CANDIDATES)
        .map(|number| {
            let (client, ended) = (cluster.client(wait::TIMEOUT), ended.clone());
            tokio::spawn(async move {
                let mut tenures = Vec::new();
                while tenures.len() < WINS {
                    // Only a server dies here, so no claim has to expire.
                    let election = client.election("e").ttl(HOUR);
                    let leadership = election.campaign(format!("candidate {number}")).await.unwrap();
                    let (token, acquired) = (leadership.token(), start.elapsed());
                    let holder = format!("candidate {number}");
                    let mut tenure = Tenure { holder, token, acquired, held: acquired };
                    // A candidate that still leads by its own account must be the leader that the cluster names.
                    let shown = election.leader().await;
                    let now = start.elapsed();
                    if leadership.is_leader() {
                        tenure.held = now;
                        if let Ok(shown) = shown {
                            let shown = shown.expect("somebody leads");
                            assert_eq!((shown.token, &shown.value[..]), (token, tenure.holder.as_bytes()));
                        }
                    }
                    let _ = leadership.proclaim(format!("candidate {number} says goodbye")).await;
                    let _ = leadership.resign().await;
                    tenures.push(tenure);
                    ended.send_modify(|ended| *ended += 1);
                }
                tenures
            })
        })
        .collect();
    let observers: Vec<_> = (0..3)
        .map(|_| {
            let client = cluster.client(wait::TIMEOUT);
            tokio::spawn(async move {
                let mut observer = client.election("e").observe().await.unwrap();
                let mut seen = Vec::new();
                loop {
                    let leader = observer.next().await.expect("an endless stream").unwrap();
                    let last = leader.as_ref().is_some_and(|leader| leader.value == "the last");
                    seen.extend(leader);
                    if last {
                        return seen;
                    }
                }
            })
        })
        .collect();
    // Halfway through, the leader of the cluster is killed.
    wait::until_count("the first leaders", CANDIDATES, || *ended.borrow()).await;
    let leader = cluster.leader(&[]).await;
    cluster.node_mut(leader).kill();
    wait::until_count("the other leaders", CANDIDATES * WINS, || *ended.borrow()).await;
    let mut tenures = Vec::new();
    for candidate in candidates {
        tenures.extend(candidate.await.unwrap());
    }
    cluster.start_all().await;
    resource::check(&tenures).unwrap();

    let client = cluster.client(wait::TIMEOUT);
    let last = client.election("e").ttl(HOUR).timeout(wait::TIMEOUT).campaign("the last").await.unwrap();
    for observer in observers {
        let seen = tokio::time::timeout(wait::TIMEOUT, observer).await.expect("the last leader is seen").unwrap();
        assert_eq!(seen.last().unwrap().token, last.token());
        assert!(seen.is_sorted_by_key(|leader| leader.token), "{seen:?}");
        for leader in &seen[..seen.len() - 1] {
            let tenure = tenures.iter().find(|tenure| tenure.token == leader.token);
            let tenure = tenure.unwrap_or_else(|| panic!("nobody led with {leader:?}"));
            assert!(leader.value.starts_with(tenure.holder.as_bytes()), "{leader:?}");
        }
    }
    last.resign().await.unwrap();
}

#[tokio::test]
async fn a_wait_with_a_timeout_outlasts_an_outage_that_began_first() {
    const CALL_TIMEOUT: Duration = Duration::from_secs(2);
    let mut cluster = Cluster::start(1).await;
    cluster.kill_all();
    let (client, long) = (cluster.client(CALL_TIMEOUT), 2 * wait::TIMEOUT);
    let lock = tokio::spawn(client.lock("lock").timeout(long).acquire());
    let permit = tokio::spawn(client.semaphore("semaphore", 2).timeout(long).acquire());
    let election = client.election("election").timeout(long);
    let leadership = tokio::spawn(async move { election.campaign("me").await });
    let run = tokio::spawn(client.once("job", UNIX_EPOCH + long).timeout(long).claim());
    let commands = [&["lock", "a"][..], &["elect", "b", "me"]].map(|claim| {
        let mut command = Command::new(d_engine());
        command.args(claim).args(["--endpoints", &cluster.addresses()[0], "--timeout", "2s", "--wait", "2m"]);
        command.args(["--", "true"]);
        Process::start(command, &cluster.directory().join(claim[0]))
    });

    let late = client.lock("late").timeout(3 * CALL_TIMEOUT).acquire().await.unwrap_err();
    assert_eq!((late.kind(), late.outcome()), (ErrorKind::DeadlineExceeded, Outcome::NotApplied), "{late}");
    assert!(late.message().contains("while retrying"), "{late}");
    cluster.start_all().await;
    let _held = (lock.await.unwrap().unwrap(), permit.await.unwrap().unwrap(), leadership.await.unwrap().unwrap());
    match run.await.unwrap() {
        Ok(result) => assert!(matches!(result, OnceResult::Won(_)), "{result:?}"),
        // A busy server took too long for the winning transaction.
        Err(error) => assert_eq!(error.outcome(), Outcome::Unknown, "{error}"),
    }
    for mut command in commands {
        assert!(command.exit(long).await.success(), "{}", command.output());
    }
}

#[tokio::test]
async fn a_free_lock_takes_two_requests_and_a_refused_attempt_writes_nothing() {
    let cluster = Cluster::start_stable(1).await;
    let client = cluster.client(wait::TIMEOUT);
    let lock = client.lock("l").ttl(Duration::from_secs(3600));
    let held = lock.clone().acquire().await.unwrap();
    assert_eq!(client.stats().calls, 2);
    assert_eq!(lock.clone().acquire_now().await.unwrap_err().kind(), ErrorKind::Locked);
    assert_eq!(lock.clone().acquire_now().await.unwrap_err().kind(), ErrorKind::Locked);
    assert_eq!(lock.timeout(Duration::ZERO).acquire().await.unwrap_err().kind(), ErrorKind::DeadlineExceeded);
    let leases = client.leases().await.unwrap();
    assert_eq!((leases.leases.len(), leases.header.revision), (1, held.token().revision));
}

/// Repeats `cycle` until it takes two log entries. On a slow machine, many also have one that advances the store's time.
async fn until_two_entries(cluster: &Cluster, what: &str, cycle: impl AsyncFn()) {
    let index = async || cluster.node(1).metric("d_engine_raft_committed_index").await.unwrap();
    wait::until(&format!("{what} in two commits"), wait::TIMEOUT, || async {
        let before = index().await;
        cycle().await;
        (index().await - before < 3.0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn taking_and_releasing_a_free_name_takes_two_commits() {
    let cluster = Cluster::start_stable(1).await;
    let client = cluster.client(wait::TIMEOUT);
    client.put("opens a session", "").await.unwrap();
    let lock = async || client.lock("l").ttl(HOUR).acquire().await.unwrap().release().await.unwrap();
    let permit = async || client.semaphore("s", 3).ttl(HOUR).acquire().await.unwrap().release().await.unwrap();
    let lead = async || client.election("e").ttl(HOUR).campaign("me").await.unwrap().resign().await.unwrap();
    let register = async || client.register("r", "up").ttl(HOUR).await.unwrap().close().await.unwrap();
    until_two_entries(&cluster, "a lock", lock).await;
    until_two_entries(&cluster, "a permit", permit).await;
    until_two_entries(&cluster, "a leadership", lead).await;
    until_two_entries(&cluster, "a registration", register).await;
    assert_eq!(client.leases().await.unwrap().leases, []);
}

/// The requests for keys and leases that a node has served, by method. Watches share a stream, and are not among them.
async fn requests(cluster: &Cluster) -> BTreeMap<String, u64> {
    let (_, text) = http::get(cluster.node(1).http_address, "/metrics").await.unwrap();
    let mut requests = BTreeMap::new();
    for line in text.lines().filter_map(|line| line.strip_prefix("d_engine_requests_total{method=\"")) {
        let (method, count) = (line.split('"').next().unwrap(), line.rsplit(' ').next().unwrap());
        if method.starts_with("Kv/") || method.starts_with("Lease/") {
            *requests.entry(method.to_owned()).or_default() += count.parse::<u64>().unwrap();
        }
    }
    requests
}

/// Asks for the lease and the key in between, as the clients in other languages do.
async fn acquire_and_release(lock: Lock) {
    let guard = lock.acquire().await.unwrap();
    assert!(guard.key().ends_with(format!("{:x}", guard.lease().get()).as_bytes()));
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_handover_takes_five_requests_and_wakes_one_waiter() {
    const WAITERS: u32 = 8;
    let cluster = Cluster::start_stable(1).await;
    let (client, node) = (cluster.client(wait::TIMEOUT), cluster.node(1));
    let events = async || node.metric("d_engine_watch_events_total").await.unwrap_or_default();
    let round = async || {
        node.until_metric("d_engine_watches", |watches| watches < 1.0).await;
        client.put("l/0000000000000000", "the first holder").await.unwrap();
        let (before, events_before, mut waiters) = (requests(&cluster).await, events().await, Vec::new());
        for count in 1..=WAITERS {
            let lock = client.lock("l").ttl(HOUR);
            waiters.push(tokio::spawn(acquire_and_release(lock)));
            node.until_metric("d_engine_watches", |watches| watches >= f64::from(count)).await;
        }
        client.delete("l/0000000000000000").await.unwrap();
        futures_util::future::try_join_all(waiters).await.unwrap();
        let mut sent = requests(&cluster).await;
        sent.iter_mut().for_each(|(method, count)| *count -= before.get(method).unwrap_or(&0));
        sent.retain(|method, count| *count > 0 && method != "Kv/Delete");
        (sent, events().await - events_before)
    };
    // A round takes more if the lease IDs wrap around, or the process is paused while it holds the lock.
    let mut rounds = Vec::new();
    while rounds.len() < 5 {
        let (sent, events) = round().await;
        // The fifth request is the watch, which ends with its first event.
        if sent.values().sum::<u64>() <= u64::from(4 * WAITERS) && events <= f64::from(WAITERS) {
            return;
        }
        rounds.push((sent, events));
    }
    panic!("requests and events for {WAITERS} waiters: {rounds:?}");
}

#[tokio::test]
async fn waiters_in_a_long_queue_take_few_requests_each() {
    const WAITERS: u32 = 250;
    let cluster = Cluster::start_stable(1).await;
    let client = cluster.client(wait::TIMEOUT);
    let (node, lock) = (cluster.node(1), client.lock("l").ttl(HOUR));
    // The lease IDs may wrap around in one of the rounds, which then takes more.
    let mut rounds = Vec::new();
    while rounds.len() < 2 {
        let before: u64 = requests(&cluster).await.values().sum();
        let held = lock.clone().acquire().await.unwrap();
        let waiters: Vec<_> = (0..WAITERS).map(|_| tokio::spawn(acquire_and_release(lock.clone()))).collect();
        // Each step has a deadline of its own.
        for count in (0..=WAITERS).step_by(50) {
            node.until_metric("d_engine_watches", |watches| watches > f64::from(count)).await;
        }
        held.release().await.unwrap();
        futures_util::future::try_join_all(waiters).await.unwrap();
        let sent = requests(&cluster).await.values().sum::<u64>() - before;
        if sent < u64::from(6 * WAITERS) {
            return;
        }
        rounds.push(sent);
    }
    panic!("requests for {WAITERS} waiters: {rounds:?}");
}

#[tokio::test]
async fn an_attempt_succeeds_right_after_its_client_has_dropped_the_lock() {
    let cluster = Cluster::start_stable(1).await;
    let lock = cluster.client(wait::TIMEOUT).lock("l").ttl(wait::TIMEOUT);
    for _ in 0..20 {
        drop(lock.clone().acquire_now().await.unwrap());
    }
}

#[tokio::test]
async fn a_lock_with_a_long_name_or_a_large_value_is_acquired() {
    let cluster = Cluster::start_stable(1).await;
    let client = cluster.client(wait::TIMEOUT);
    for (name, value) in [(4000, 0), (65_000, 0), (1, 1_500_000)] {
        let lock = client.lock("n".repeat(name)).value("v".repeat(value)).ttl(wait::TIMEOUT);
        let held = lock.clone().acquire_now().await.unwrap();
        assert_eq!(lock.acquire_now().await.unwrap_err().kind(), ErrorKind::Locked);
        held.release().await.unwrap();
    }
}

#[tokio::test]
async fn lock_command_waits_while_its_node_is_behind() {
    let mut cluster = Cluster::start_with(Shape { nodes: 1, faulty: true, ..Shape::default() }).await;
    cluster.node_mut(1).faults().arm("before-propose/Txn", u32::MAX, "refuse Behind NotApplied").await;
    let mut command = Command::new(d_engine());
    command.args([
        "lock",
        "a",
        "--endpoints",
        &cluster.addresses()[0],
        "--timeout",
        "1s",
        "--wait",
        "2m",
        "--",
        "true",
    ]);
    let mut command = Process::start(command, &cluster.directory().join("lock"));
    // This request begins later than the command's first attempt, and has a longer timeout.
    let refused = cluster.client(Duration::from_secs(3)).lock("b").acquire_now().await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Behind, "{refused}");
    cluster.node_mut(1).faults().disarm("before-propose/Txn").await;
    assert!(command.exit(wait::TIMEOUT).await.success(), "{}", command.output());
}
