//! Applications that use the client's recipes. Each is a process of its own, which may be paused at any moment, and is
//! killed at the end of the round.

use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d_engine_client::{
    Consistency, ElectionLeader, ElectionObserver, Error, FencingToken, Leadership, LockGuard, OnceResult, Op,
    RegistrationState, Revision, Txn,
};
use d_engine_tests::judge::schedule::{self, Skip, Win};
use d_engine_tests::wait;
use tokio::time::timeout;

use super::leases::TTL_MAX_MS;
use super::{Turn, unique};
use crate::cluster::Cluster;
use crate::ledger::Job;
use crate::process::Process;
use crate::settings::{one_in, time_between};
use crate::{clock, host, trace};

const APPLICATIONS_MAX: usize = 4;
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);
const ELECTION: &str = "election";

pub(super) async fn lock(Turn { cluster, .. }: Turn) {
    start_application(cluster, hold(cluster, 1));
}

pub(super) async fn semaphore(Turn { cluster, .. }: Turn) {
    start_application(cluster, hold(cluster, 2));
}

pub(super) async fn election(Turn { cluster, .. }: Turn) {
    start_application(cluster, lead(cluster));
}

/// Two replicas race for one scheduled time. Other turns may have claimed the same time, or a later one.
pub(super) async fn once(Turn { cluster, .. }: Turn) {
    let scheduled = UNIX_EPOCH + Duration::from_secs(clock::elapsed().as_secs() + fastrand::u64(1..=3));
    let allows_takeover = fastrand::bool();
    for _ in 0..2 {
        start_application(cluster, run_job(cluster, scheduled, allows_takeover));
    }
}

pub(super) async fn register(Turn { cluster, .. }: Turn) {
    start_application(cluster, stay_registered(cluster));
}

pub(super) async fn pause_client(turn: Turn) {
    if let Some(application) = fastrand::choice(turn.cluster.applications.borrow().iter()) {
        application.pause.extend(turn.end);
    }
}

/// Any request may fail during faults, so an error only ends the application.
fn start_application(cluster: &Cluster, main: impl Future<Output = Result<(), Error>> + 'static) {
    let mut applications = cluster.applications.borrow_mut();
    if applications.len() < APPLICATIONS_MAX {
        applications.push(Process::start(host::current(), async { drop(main.await) }));
    }
}

/// Takes a permit, works for a while, and releases it or crashes.
async fn hold(cluster: &Cluster, permits: u32) -> Result<(), Error> {
    let (client, name) = (cluster.client(), format!("permits-{permits}"));
    let lock = client.semaphore(&name, permits).ttl(ttl());
    let guard = Rc::new(lock.timeout(CLAIM_TIMEOUT).acquire().await?);
    trace::count("lock or permit held");
    check_holder(cluster, &name, permits, guard.token(), &guard, LockGuard::is_held);
    wait::pass(working_time()).await;
    if let Some(guard) = Rc::into_inner(guard).filter(|_| !one_in(4)) {
        guard.release().await?;
    }
    Ok(())
}

/// Campaigns, publishes a value, works for a while, and resigns or crashes.
async fn lead(cluster: &Cluster) -> Result<(), Error> {
    let (client, value) = (cluster.client(), unique("proclaimed"));
    let election = client.election(ELECTION).ttl(ttl()).timeout(CLAIM_TIMEOUT);
    let observer = election.observe().await?;
    let leadership = Rc::new(election.campaign("").await?);
    let token = leadership.token();
    trace::count("election won");
    check_holder(cluster, ELECTION, 1, token, &leadership, Leadership::is_leader);
    if leadership.proclaim(&value).await.is_ok()
        && let Ok(shown) = election.leader().await
        && leadership.is_leader()
        && shown != Some(ElectionLeader { value: value.clone().into(), token })
    {
        cluster.report(format!("the leader with token {token} has published {value}, and a read returned {shown:?}"));
    }
    let _ = timeout(working_time(), check_observer(cluster, observer, &leadership)).await;

    let has_successor = cluster.ledger.borrow().holders.get(ELECTION).is_some_and(|it| it.token > Some(token));
    let fenced = Txn::new().when(leadership.still_leads()).then(Op::put("fenced", ""));
    if client.txn(fenced).await?.succeeded && has_successor {
        cluster.report(format!("the leader with token {token} has made a fenced write after its successor had won"));
    }
    if one_in(4) { Ok(()) } else { leadership.resign_within(CLAIM_TIMEOUT).await }
}

/// An observer may lag, but it never goes back, and shows no successor while the `leadership` lasts.
async fn check_observer(cluster: &Cluster, mut observer: ElectionObserver, leadership: &Leadership) {
    let (own, mut last) = (leadership.token().revision, Revision(0));
    while let Some(Ok(leader)) = observer.next().await {
        let Some(shown) = leader.map(|leader| leader.token.revision) else { continue };
        if shown < last {
            cluster.report(format!("an observer went from the leader of revision {last} back to that of {shown}"));
        }
        if shown > own && leadership.is_leader() {
            cluster.report(format!("an observer shows the leader of revision {shown}, while that of {own} leads"));
        }
        last = shown;
    }
}

/// Claims a scheduled time. The winner works for a while, and finishes the run or crashes.
async fn run_job(cluster: &Cluster, scheduled: SystemTime, allows_takeover: bool) -> Result<(), Error> {
    // A restore may lose the record of a run, so each epoch has its own jobs.
    let name = format!("job-{}-{allows_takeover}", cluster.ledger.borrow().epoch);
    let record = |change: &dyn Fn(&mut Job)| {
        let mut ledger = cluster.ledger.borrow_mut();
        let job = ledger.jobs.entry(name.clone()).or_default();
        change(job);
        if let Err(violation) = schedule::judge(job.wins.values().copied().collect(), &job.skips, allows_takeover) {
            cluster.report(format!("{name}: {violation}"));
        }
    };
    let client = cluster.client();
    let claim = client.once(&name, scheduled).ttl(ttl()).takeover(allows_takeover).timeout(CLAIM_TIMEOUT);
    // A later time is due at any moment, so each run must expire by its own clock.
    let run = match claim.next_time(scheduled + Duration::from_secs(1)).claim().await? {
        OnceResult::Won(run) => Rc::new(*run),
        OnceResult::Skipped { reason, record: last } => {
            trace::count("job skipped");
            record(&|job| job.skips.push(Skip { scheduled, reason, last: (last.scheduled, last.token) }));
            return Ok(());
        }
    };
    let token = run.token();
    trace::count(if run.record().attempt == 1 { "job won" } else { "job taken over" });
    check_holder(cluster, &name, 1, token, &run, |run| run.is_held());
    record(&|job| job.wins.extend([(token, Win { scheduled, token, is_finished: false })]));
    wait::pass(working_time()).await;
    if !one_in(4) {
        run.finish(if one_in(4) { Err("failed".to_owned()) } else { Ok(()) }).await?;
        record(&|job| job.wins.extend([(token, Win { scheduled, token, is_finished: true })]));
    }
    Ok(())
}

/// The key of a registration has the latest value while the state is `Registered`, and is gone once it is closed.
async fn stay_registered(cluster: &Cluster) -> Result<(), Error> {
    let (client, key) = (cluster.client(), unique("registered"));
    let read = || client.get(&key).consistency(Consistency::Linearizable);
    let registration = client.register(&key, "first").ttl(ttl()).timeout(CLAIM_TIMEOUT).await?;
    registration.update("second")?;
    wait::pass(working_time()).await;
    registration.wait_registered().await?;
    let found = tokio::select! {
        biased;
        _ = registration.next_state(RegistrationState::Registered) => return Ok(()),
        found = read() => found?.into_value(),
    };
    if registration.state() != RegistrationState::Registered {
        return Ok(());
    }
    trace::count("registration checked");
    if found != Some("second".into()) {
        cluster.report(format!("{key} is registered with its second value, and a read returned {found:?}"));
    }
    registration.close().await?;
    if read().await?.kv.is_some() {
        cluster.report(format!("{key} exists after its registration was closed"));
    }
    Ok(())
}

/// Checks a new holder of `name`. Also asks the holders that are paused, because they could resume now.
fn check_holder<T: 'static>(
    cluster: &Cluster,
    name: &str,
    permits: u32,
    token: FencingToken,
    holder: &Rc<T>,
    is_held: fn(&T) -> bool,
) {
    if !is_held(holder) {
        return;
    }
    let (mut ledger, holder) = (cluster.ledger.borrow_mut(), Rc::downgrade(holder));
    let holders = ledger.holders.entry(name.to_owned()).or_default();
    holders.beliefs.push(Box::new(move || holder.upgrade().is_some_and(|holder| is_held(&holder))));
    let holding = holders.beliefs.iter().filter(|holds| holds()).count();
    if holding > permits as usize {
        cluster.report(format!("{holding} clients believe that they hold {name}, and the limit is {permits}"));
    }
    if permits == 1 && holders.token.replace(token) >= Some(token) {
        cluster.report(format!("the fencing token {token} of {name} is not greater than that of the last holder"));
    }
}

fn ttl() -> Duration {
    time_between(700, TTL_MAX_MS)
}

fn working_time() -> Duration {
    time_between(100, 5000)
}
