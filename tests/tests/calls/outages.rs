//! Commands that run under `d-engine once` and `d-engine lock` while the cluster is down.

use std::process::{Child, Command};
use std::time::Duration;

use d_engine_client::RunStatus;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::cluster::process::d_engine;
use d_engine_tests::wait::{self, PATIENCE};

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
    wait::until(file, PATIENCE, || async { cluster.directory().join(file).exists().then_some(()) }).await;
}

#[tokio::test]
async fn jobs_outlast_an_outage_and_a_lost_lock_is_released_after_it() {
    let mut cluster = Cluster::start(1).await;
    let job = ["--at=2020-01-01T00:00:00Z", "--retry-for=5m"];
    let long = start(&cluster, "once", "long", &job).await;
    let short = start(&cluster, "once", "short", &job).await;
    let frequent = start(&cluster, "once", "frequent", &["--every=1s", "--timeout=60s"]).await;
    let lock = start(&cluster, "lock", "lock", &["--timeout=60s"]).await;

    cluster.kill_all();
    std::fs::write(cluster.directory().join("short.end"), "").unwrap();
    wait::pass(Duration::from_secs(11)).await;
    tokio::join!(exists(&cluster, "lock.killed"), exists(&cluster, "frequent.killed"));
    cluster.start_all().await;
    std::fs::write(cluster.directory().join("long.end"), "").unwrap();

    assert_eq!([long, short, frequent, lock].map(|mut child| child.wait().unwrap().code().unwrap()), [0, 0, 7, 7]);
    let client = cluster.client(PATIENCE);
    let jobs = client.jobs("").await.unwrap();
    let statuses = ["long", "short", "frequent"].map(|name| jobs[name].status);
    assert_eq!(statuses, [RunStatus::Succeeded, RunStatus::Succeeded, RunStatus::Abandoned]);
    assert_eq!(client.lock("lock").status().await.unwrap().holders, []);
}
