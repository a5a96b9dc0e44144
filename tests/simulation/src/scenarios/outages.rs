//! Clients that outlast trouble.

use std::time::{Duration, UNIX_EPOCH};

use d_engine_client::{Client, JobRun, KeyRange, Once, OnceResult, RegistrationState, RunStatus};
use d_engine_tests::wait;
use futures_util::future::try_join_all;
use tokio::time::timeout;

use super::steps::{SECOND, elect, members};
use crate::actions::access;
use crate::clock::{self, NEVER};
use crate::cluster::Cluster;
use crate::machine::Machine;
use crate::network::proxy::Proxy;

const TTL: Duration = Duration::from_secs(10);
const OUTAGE: Duration = Duration::from_secs(40);
const HEALTHY: &str = "a healthy cluster serves";

fn begin_outage(cluster: &Cluster) {
    cluster.machines().iter().for_each(|machine| machine.kill(clock::elapsed() + OUTAGE));
}

async fn win(once: Once) -> Result<Box<JobRun>, String> {
    match once.claim().await {
        Ok(OnceResult::Won(run)) => Ok(run),
        other => Err(format!("the job was not won: {other:?}")),
    }
}

pub(super) async fn only_the_cluster_ends_a_lease(cluster: &'static Cluster) -> Result<(), String> {
    let client = cluster.client().namespace("kept/");
    let registration = client.register("service", "").await.expect(HEALTHY);
    let holder = client.lock("lock").ttl(10 * OUTAGE).acquire().await.expect(HEALTHY);
    let waiter = tokio::spawn(client.lock("lock").acquire());
    wait::pass(SECOND).await;
    let keys = async || client.range(KeyRange::all()).all().await.expect(HEALTHY);
    let before = keys().await;

    begin_outage(cluster);
    wait::pass(TTL).await;
    assert_eq!(registration.state(), RegistrationState::Pending);
    wait::pass(OUTAGE + 2 * TTL).await;
    assert_eq!((registration.state(), keys().await), (RegistrationState::Registered, before));

    holder.release().await.expect(HEALTHY);
    let guard = timeout(TTL, waiter).await.expect(HEALTHY).expect("no panic").expect(HEALTHY);
    begin_outage(cluster);
    timeout(TTL + SECOND, guard.lost()).await.map_err(|_| "a former waiter holds its lock beyond the TTL".to_owned())
}

pub(super) async fn runs_expire_only_where_a_rival_may_start(cluster: &'static Cluster) -> Result<(), String> {
    let client = cluster.client();
    let once = |name| client.once(name, UNIX_EPOCH + SECOND);
    let plain = win(once("plain")).await?;
    let next = plain.record().started + OUTAGE / 2;
    let overlapping = win(once("overlapping").next_time(next).overlap(true)).await?;
    let (due, taken) = (win(once("due").next_time(next)).await?, win(once("taken").takeover(true)).await?);
    let held = || [&plain, &overlapping, &due, &taken].map(|run| run.is_held());

    begin_outage(cluster);
    wait::pass(TTL + SECOND).await;
    assert_eq!(held(), [true, true, true, false]);
    wait::pass(OUTAGE + 2 * TTL).await;
    assert_eq!(held(), [true, true, false, false]);
    assert!(taken.finish(Ok(())).await.is_err(), "a lost run has no result");
    plain.finish(Ok(())).await.map_err(|error| error.to_string())
}

pub(super) async fn results_and_releases_outlast_an_outage(cluster: &'static Cluster) -> Result<(), String> {
    let client = cluster.client_with_timeout(2 * SECOND);
    let run = win(client.once("job", UNIX_EPOCH + SECOND)).await?;
    let guard = client.lock("lock").ttl(2 * TTL).acquire().await.expect(HEALTHY);

    begin_outage(cluster);
    assert!(run.finish(Ok(())).await.is_err() && !run.is_held());
    drop(run);
    guard.lost().await;
    assert!(guard.release_within(SECOND).await.is_err());
    elect(&cluster.machines(), OUTAGE).await;
    wait::pass(TTL / 2).await;
    assert_eq!(client.jobs("job").await.expect(HEALTHY)["job"].status, RunStatus::Succeeded);
    client.lock("lock").acquire_now().await.map(drop).map_err(|error| error.to_string())
}

pub(super) async fn expired_work_gets_no_successor(cluster: &'static Cluster) -> Result<(), String> {
    let (client, rival) = (cluster.client(), cluster.client());
    let run = win(client.once("job", UNIX_EPOCH + SECOND).next_time(UNIX_EPOCH + 2 * SECOND)).await?;
    let guard = client.lock("lock").acquire().await.expect(HEALTHY);
    let work = guard.begin_work().expect(HEALTHY);
    let next_run = || win(rival.once("job", UNIX_EPOCH + 2 * SECOND));

    begin_outage(cluster);
    wait::pass(OUTAGE + 6 * TTL).await;
    assert!(!run.is_held() && !guard.is_held(), "a loss is final");
    if next_run().await.is_ok() || rival.lock("lock").acquire_now().await.is_ok() {
        return Err("a successor has started beside running work".to_owned());
    }
    assert!(run.finish(Ok(())).await.is_err() && guard.release().await.is_err());
    drop(work);
    wait::pass(SECOND).await;
    drop(next_run().await?);
    rival.lock("lock").acquire_now().await.map(drop).map_err(|error| error.to_string())
}

pub(super) async fn exit_waits_for_the_cluster_once(cluster: &'static Cluster) -> Result<(), String> {
    for fail in [Machine::kill, Machine::pause] {
        let client = cluster.client_with_timeout(5 * SECOND);
        let registration = client.register("service", "").ttl(OUTAGE).await.expect(HEALTHY);
        let keeper = client.keep_lease(OUTAGE).await.expect(HEALTHY);
        let guard = client.lock(format!("lock-{}", keeper.id())).ttl(OUTAGE).acquire().await.expect(HEALTHY);

        let begun = clock::elapsed();
        cluster.machines().iter().for_each(|machine| fail(machine, begun + OUTAGE));
        assert!(
            guard.release().await.is_err() && registration.close().await.is_err() && keeper.revoke().await.is_err()
        );
        client.close_within(OUTAGE).await;
        let took = clock::elapsed().saturating_sub(begun);
        if took > 7 * SECOND {
            return Err(format!("the exit took {took:?}"));
        }
        wait::pass(OUTAGE + TTL).await;
    }
    Ok(())
}

/// As in a signal handler: the close ends the work, and then gives up on the release that the work waits for.
pub(super) async fn close_beside_a_release_waits_once(cluster: &'static Cluster) -> Result<(), String> {
    let client = cluster.client_with_timeout(5 * SECOND);
    let guard = client.lock("lock").ttl(OUTAGE).acquire().await.expect(HEALTHY);
    let _work = guard.begin_work().expect(HEALTHY);
    let begun = clock::elapsed();
    cluster.machines().iter().for_each(|machine| machine.kill(NEVER));
    let release = async {
        wait::pass(SECOND / 10).await;
        guard.release().await
    };
    let (_, released) = tokio::join!(client.close_within(4 * SECOND), release);
    let took = clock::elapsed().saturating_sub(begun);
    if released.is_ok() || took > 7 * SECOND { Err(format!("{released:?} after {took:?}")) } else { Ok(()) }
}

pub(super) async fn expiring_tokens_end_nothing(cluster: &'static Cluster) -> Result<(), String> {
    access::enable(cluster).await.expect(HEALTHY);
    let watches = (0..8).map(|_| cluster.client().watch("key").into_future());
    let watches = try_join_all(watches).await.expect(HEALTHY).into_iter();
    let readers: Vec<_> = watches.map(|mut watch| tokio::spawn(async move { watch.next().await })).collect();
    for id in cluster.ids().chain(cluster.ids()) {
        wait::pass(7 * SECOND).await;
        cluster.machine(id).kill(clock::elapsed() + SECOND);
    }
    wait::pass(TTL).await;
    cluster.client().put("key", "").await.expect(HEALTHY);
    for update in timeout(TTL, try_join_all(readers)).await.expect(HEALTHY).expect("no panic") {
        update.transpose().map_err(|error| format!("a watch has ended: {error}"))?;
    }
    Ok(())
}

/// The proxy has no health check, and passes every other stream to the hung member.
pub(super) async fn proxy_and_hung_follower_cost_no_lease(cluster: &'static Cluster) -> Result<(), String> {
    let (proxy, [leader, follower, _]) = (Proxy::http2(), members(cluster));
    proxy.set_healthy(vec![follower.id]);
    let client = || Client::builder().endpoints([&proxy.address]).only_endpoints(true).build().expect("valid options");
    let keepers = try_join_all((0..30).map(|_| client().keep_lease(TTL).into_future())).await.expect(HEALTHY);
    wait::pass(SECOND).await;
    proxy.set_healthy(vec![leader.id, follower.id]);
    follower.pause(NEVER);
    wait::pass(2 * TTL).await;
    keepers.iter().try_for_each(|keeper| keeper.check().map_err(|error| error.to_string()))
}
