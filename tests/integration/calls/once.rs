//! Scheduled jobs: races, failovers and wrong clocks. The conformance suite covers what a single client sees.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d_engine_client::{ErrorKind, JobRun, KeyRange, MissReason, Once, OnceResult, RunStatus, SkipReason};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::{self, TIMEOUT};
use tokio::task::JoinSet;

const YEAR: Duration = Duration::from_secs(365 * 86_400);

fn hour(number: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(3600 * number)
}

async fn win(once: Once) -> Box<JobRun> {
    match once.ttl(TIMEOUT).claim().await.unwrap() {
        OnceResult::Won(run) => run,
        skipped => panic!("{skipped:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn racing_replicas_win_each_time_exactly_once_across_a_failover() {
    let mut cluster = Cluster::start(3).await;
    let clients: Vec<_> = (0..4).map(|_| cluster.client(TIMEOUT)).collect();
    for number in 1..=10 {
        let leader = cluster.leader(&[]).await;
        let claims: JoinSet<_> =
            clients.iter().map(|client| client.once("job", hour(number)).ttl(TIMEOUT).claim()).collect();
        if number == 5 {
            cluster.node_mut(leader).kill();
        }
        let (mut runs, mut told) = (Vec::new(), Vec::new());
        for claimed in claims.join_all().await {
            match claimed.unwrap() {
                OnceResult::Won(run) => runs.push(run),
                OnceResult::Skipped { reason, record } => told.push((reason, record)),
            }
        }
        assert_eq!(told, vec![(SkipReason::Taken, runs[0].record().clone()); 3], "hour {number}");
        runs[0].finish(Ok(())).await.unwrap();
    }
    assert_eq!(clients[0].range(KeyRange::all()).all().await.unwrap().len(), 2);
    assert_eq!(clients[0].jobs("").await.unwrap()["job"].status, RunStatus::Succeeded);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_and_its_node_that_are_a_year_ahead_do_not_block_the_job() {
    let cluster = Cluster::start_with(Shape { wall_clocks: true, ..Shape::stable() }).await;
    let now = UNIX_EPOCH + UNIX_EPOCH.elapsed().unwrap();
    cluster.wall_clock(1).unwrap().step(YEAR.as_secs().try_into().unwrap());
    // Like the client of an embedded engine, this one reaches only the node that shares its clock.
    let ahead = cluster.endpoints().client_of_one(0, TIMEOUT);
    let error = ahead.once("job", now + YEAR).claim().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "{error}");
    drop(win(cluster.client(TIMEOUT).once("job", now)).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_the_clock_of_the_whole_cluster_has_blocked_names_its_key() {
    let cluster = Cluster::start_with(Shape { nodes: 1, wall_clocks: true, ..Shape::default() }).await;
    let (client, now) = (cluster.client(TIMEOUT), UNIX_EPOCH + UNIX_EPOCH.elapsed().unwrap());
    cluster.wall_clock(1).unwrap().step(YEAR.as_secs().try_into().unwrap());
    win(client.once("job", now + YEAR)).await.finish(Ok(())).await.unwrap();
    cluster.wall_clock(1).unwrap().step(0);
    let (error, key) = (client.once("job", now).claim().await.unwrap_err(), "once/job@last");
    assert!(error.message().contains(key), "{error}");
    client.delete(key).await.unwrap();
    drop(win(client.once("job", now)).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_with_similar_names_are_independent_and_foreign_keys_are_kept() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT).namespace("shop/");
    let mut runs = Vec::new();
    for name in ["a@run/b", "a@last", "a/b", "a"] {
        win(client.once(name, hour(1))).await.finish(Err("one\nscheduled_ms=9".to_owned())).await.unwrap();
        assert_eq!(client.jobs(name).await.unwrap()[name].error, "one\\nscheduled_ms=9");
        runs.push(win(client.once(name, hour(2))).await);
    }
    client.put("once/b@last", "not a record").await.unwrap();
    assert_eq!(client.once("b", hour(1)).claim().await.unwrap_err().kind(), ErrorKind::FailedPrecondition);
    let listed = client.jobs("").await.unwrap();
    assert!(listed.values().eq(runs.iter().rev().map(|run| run.record())), "{listed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_win_whose_lease_ends_before_the_response_is_claimed_again() {
    let mut cluster = Cluster::start_with(Shape { nodes: 1, faulty: true, ..Shape::default() }).await;
    cluster.node_mut(1).faults().arm("after-commit/Txn", 1, "delay 12000").await;
    let operator = cluster.client(TIMEOUT);
    let mut holders = operator.watch_range(KeyRange::prefix("once/job@run/")).await.unwrap();
    let claim = tokio::spawn(cluster.client(TIMEOUT).once("job", hour(1)).ttl(Duration::from_secs(6)).claim());
    holders.next().await.unwrap().unwrap();
    let first = operator.range(KeyRange::prefix("once/job@run/")).all().await.unwrap().remove(0);
    operator.revoke_lease(first.lease.unwrap()).await.unwrap();
    let OnceResult::Won(run) = claim.await.unwrap().unwrap() else { panic!("the time was used up") };
    assert!(run.token().revision > first.create_revision);
    assert_eq!(run.record().attempt, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recorded_result_counts_even_if_the_release_fails() {
    let mut cluster = Cluster::start_with(Shape { nodes: 1, faulty: true, ..Shape::default() }).await;
    let client = cluster.client(TIMEOUT);
    let run = win(client.once("job", hour(1))).await;
    // Unless the claim was brief, a release first reads the holder's key.
    wait::pass(Duration::from_millis(200)).await;
    cluster.node_mut(1).faults().arm("received/Get", 100_000, "refuse Unavailable NotApplied").await;
    run.finish_within(Ok(()), Duration::from_secs(10)).await.unwrap();
    assert_eq!(client.range(KeyRange::key(run.key())).all().await.unwrap().len(), 1);
    drop(win(client.once("job", hour(2))).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_kind_of_missed_time_is_reported_and_listed() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let once = |number| client.once("job", hour(number)).next_time(hour(number + 1)).ttl(TIMEOUT);
    let (slow, killed) = (win(once(1)).await, win(once(2).overlap(true)).await);
    assert_eq!(once(2).claim().await.unwrap().warning(), None);
    for number in [1, 3, 4] {
        assert!(once(number).claim().await.unwrap().warning().is_some());
    }
    win(once(4).overlap(true)).await.finish(Err(String::new())).await.unwrap();
    assert_eq!(client.jobs("").await.unwrap()["job"].last_success, None);
    slow.finish(Ok(())).await.unwrap();
    client.revoke_lease(killed.lease()).await.unwrap();

    let hung = once(6).claim().await.unwrap();
    let warning = hung.warning().unwrap();
    assert!(warning.contains("14400 s earlier was abandoned") && warning.contains("3600 s earlier never"), "{warning}");
    let job = &client.jobs("").await.unwrap()["job"];
    let missed = [(hour(2), MissReason::Abandoned), (hour(3), MissReason::Blocked), (hour(5), MissReason::Unclaimed)];
    assert_eq!(job.missed, missed.into());
    assert!(job.last_success.is_some());

    for number in 7..17 {
        drop(once(number).claim().await.unwrap());
    }
    assert!(client.jobs("").await.unwrap()["job"].missed.keys().copied().eq((7..17).map(hour)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manual_run_waits_for_its_turn() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(TIMEOUT);
    let (running, manual) = (win(client.once("job", hour(2))).await, client.once("job", hour(1)).manual(true));
    let waiting = tokio::spawn(win(manual.clone()));
    let error = manual.timeout(Duration::from_millis(300)).claim().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::DeadlineExceeded);
    running.finish(Ok(())).await.unwrap();
    assert_eq!(waiting.await.unwrap().record().scheduled, hour(2) + Duration::from_millis(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_that_retries_wins_although_its_requests_time_out() {
    let mut cluster = Cluster::start_with(Shape { nodes: 1, faulty: true, ..Shape::default() }).await;
    let client = cluster.client(Duration::from_secs(2));
    cluster.node_mut(1).faults().arm("after-commit/Txn", 100_000, "refuse Unavailable Unknown").await;
    let mut holders = cluster.client(TIMEOUT).watch_range(KeyRange::prefix("once/")).deletes_only().await.unwrap();
    let claims = [client.once("a", hour(1)).takeover(true), client.once("b", hour(1)).retry_for(TIMEOUT)];
    let claims: JoinSet<_> = claims.into_iter().map(win).collect();
    // Each claim gives up the lease of a win that it did not learn of.
    for _ in 0..2 {
        holders.next().await.unwrap().unwrap();
    }
    cluster.node_mut(1).faults().disarm("after-commit/Txn").await;
    for run in claims.join_all().await {
        assert_eq!((run.record().attempt, run.record().missed.len()), (1, 0));
    }
}
