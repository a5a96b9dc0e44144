//! Jobs, locks and registrations while the cluster is down. The simulation has more such scenarios.

use std::process::{Child, Command};
use std::time::{Duration, UNIX_EPOCH};

use d_engine_client::{KeyRange, OnceResult, RegistrationState, RunStatus};
use d_engine_tests::cluster::Cluster;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::wait::{self, TIMEOUT};
use tokio::runtime;

/// Starts a command that runs until the file `NAME.end` exists, and writes `NAME.killed` on SIGTERM.
async fn start(cluster: &Cluster, subcommand: &str, name: &str, options: &[&str]) -> Child {
    let script =
        "trap 'touch $0.killed; exit 0' TERM; touch $0; while [ -e $0 ] && [ ! -e $0.end ]; do sleep 0.1; done";
    let mut command = Command::new(d_engine());
    command.args(["--endpoints", &cluster.node(1).address.to_string(), subcommand, name]).args(options);
    let child = command.args(["--", "sh", "-c", script, name]).current_dir(cluster.directory()).spawn().unwrap();
    exists(cluster, name).await;
    child
}

async fn exists(cluster: &Cluster, file: &str) {
    wait::until(file, TIMEOUT, || async { cluster.directory().join(file).exists().then_some(()) }).await;
}

#[tokio::test]
async fn jobs_outlast_an_outage_and_a_lost_lock_is_released_after_it() {
    let mut cluster = Cluster::start(1).await;
    let job = ["--at=2020-01-01T00:00:00Z", "--retry-for=5m", "--overlap"];
    let long = start(&cluster, "once", "long", &job).await;
    let short = start(&cluster, "once", "short", &job).await;
    let frequent = start(&cluster, "once", "frequent", &["--every=1s", "--timeout=60s"]).await;
    let exclusive = start(&cluster, "once", "exclusive", &["--at=2020-01-01T00:00:00Z", "--timeout=60s"]).await;
    let lock = start(&cluster, "lock", "lock", &["--timeout=60s"]).await;

    cluster.kill_all();
    std::fs::write(cluster.directory().join("short.end"), "").unwrap();
    wait::pass(Duration::from_secs(11)).await;
    tokio::join!(
        exists(&cluster, "lock.killed"),
        exists(&cluster, "frequent.killed"),
        exists(&cluster, "exclusive.killed")
    );
    cluster.start_all().await;
    std::fs::write(cluster.directory().join("long.end"), "").unwrap();

    assert_eq!(
        [long, short, frequent, exclusive, lock].map(|mut child| child.wait().unwrap().code().unwrap()),
        [0, 0, 7, 7, 7]
    );
    let client = cluster.client(TIMEOUT);
    let jobs = client.jobs("").await.unwrap();
    let statuses = ["long", "short", "frequent"].map(|name| jobs[name].status);
    assert_eq!(statuses, [RunStatus::Succeeded, RunStatus::Succeeded, RunStatus::Abandoned]);
    assert_eq!(client.lock("lock").status().await.unwrap().holders, []);
}

/// The old client has a runtime of its own, which is paused while a new client gets the same lease IDs.
#[test]
fn retries_leave_the_leases_of_a_rolled_back_cluster_alone() {
    const TTL: Duration = Duration::from_secs(4);
    let (main, old) =
        (runtime::Runtime::new().unwrap(), runtime::Builder::new_current_thread().enable_all().build().unwrap());
    let mut cluster = main.block_on(Cluster::start_stable(1));
    let (data, copy) = (cluster.node(1).data(), cluster.directory().join("copy"));
    cluster.kill_all();
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    main.block_on(cluster.start_all());
    let hour = |number: u64| UNIX_EPOCH + Duration::from_secs(3600 * number);

    let (client, registration, leases) = old.block_on(async {
        let client = d_engine_client::Client::builder().endpoints(cluster.addresses()).sessions(false).build().unwrap();
        let claim = client.once("job", hour(1)).label("old").ttl(TTL).timeout(TIMEOUT).claim();
        let OnceResult::Won(run) = claim.await.unwrap() else { panic!("skipped") };
        let registration = client.register("service", "old").ttl(TTL).await.unwrap();
        let _holder = client.lock("old").ttl(TIMEOUT).acquire().await.unwrap();
        let waiter = tokio::spawn(client.lock("old").ttl(TTL).acquire());
        wait::until("the waiter", TIMEOUT, || async { client.lock("old").status().await.ok()?.waiters.pop() }).await;
        let (locks, service) = (client.range(KeyRange::prefix("old/")), client.range(KeyRange::key("service")));
        let keys = [locks.await.unwrap().kvs, service.await.unwrap().kvs].concat();
        let leases: Vec<_> = keys.iter().filter_map(|kv| kv.lease).collect();
        cluster.kill_all();
        waiter.abort();
        run.finish_within(Ok(()), 3 * TTL).await.unwrap_err();
        (client, registration, leases)
    });

    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(copy, data).unwrap();
    let run = main.block_on(async {
        cluster.start_all().await;
        let client = cluster.client(TIMEOUT);
        let run = client.once("job", hour(2)).ttl(TIMEOUT).claim().await.unwrap();
        for lease in &leases {
            client.grant_lease(10 * TIMEOUT).id(*lease).await.unwrap();
        }
        // The registration yields only to a revision above its own, and a slow machine makes it write more than once.
        for _ in 0..20 {
            client.put("service", "new").await.unwrap();
        }
        run
    });

    old.block_on(async {
        let is_superseded = || async { (registration.state() == RegistrationState::Superseded).then_some(()) };
        wait::until("the registration's next read", TIMEOUT, is_superseded).await;
        wait::pass(TTL).await;
        client.close_within(TIMEOUT).await;
    });
    main.block_on(async {
        let (client, OnceResult::Won(run)) = (cluster.client(TIMEOUT), run) else { panic!("skipped") };
        assert_eq!(&client.jobs("job").await.unwrap()["job"], run.record());
        for lease in leases {
            client.renew_lease(lease).await.unwrap();
        }
    });
}
