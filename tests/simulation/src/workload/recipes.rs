//! Locks, semaphores, elections and scheduled jobs. [`Holder`] checks that they exclude each other.

use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use d_engine_client::{Client, Compare, ElectionLeader, ElectionObserver, Error, OnceResult, Op, Txn};
use d_engine_tests::checkers::schedule::{self, Skip, Win};
use tokio::time::timeout;

use super::holders::{Holder, QueueEntry};
use super::{pass_or_race, random};
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::ledger::Job;
use crate::oracle::{Cause, Oracle, expect};
use crate::settings::{one_in, time_between};
use crate::{clock, trace};

const ELECTION: &str = "shared/election";

pub(crate) async fn lock(turn: Turn, client: Client) -> Result<(), Error> {
    // A client that takes a lock in quick succession grants leases in advance.
    let (times, time_max) = if one_in(12) { (12, Duration::ZERO) } else { (1, working_time()) };
    let ttl = random::ttl();
    for _ in 0..times {
        hold(&turn, &client, 1, ttl, time_max).await?;
    }
    Ok(())
}

pub(crate) async fn semaphore(turn: Turn, client: Client) -> Result<(), Error> {
    hold(&turn, &client, 2, random::ttl(), working_time()).await
}

/// Takes a permit, works for a while, and releases or drops it.
async fn hold(turn: &Turn, client: &Client, permits: u32, ttl: Duration, time_max: Duration) -> Result<(), Error> {
    let lock = client.semaphore(format!("shared/permits-{permits}"), permits).ttl(ttl);
    let guard = Rc::new(match fastrand::u8(..4) {
        0 => lock.acquire_now().await?,
        1 => lock.timeout(working_time()).acquire().await?,
        _ => lock.acquire().await?,
    });
    trace::count("lock or permit held");
    let place = || QueueEntry { key: guard.key(), token: guard.token(), permits: Some(permits) };
    Holder::add(turn.cluster, guard.lease(), Some(place()), &guard, |it| (it.hold_state(), it.remaining()));
    let key = guard.key();
    let work = pass_or_race(turn.cluster, time_max.min(turn.remaining()), &key);
    if one_in(2) {
        let _ = guard.while_held(work).await;
    } else {
        // Like a thread, this work ignores a loss, and may outlive its client.
        let _running = guard.begin_work()?;
        work.await;
        check_not_released(turn.cluster, &place());
    }
    if !time_max.is_zero() && one_in(3) {
        return write_fenced(turn.cluster, client, guard.still_held(), place()).await;
    }
    guard.release_within(working_time()).await?;
    check_released(turn.cluster, &place());
    Ok(())
}

/// Campaigns, publishes a value, works for a while, and resigns or drops the leadership.
pub(crate) async fn election(turn: Turn, client: Client) -> Result<(), Error> {
    let (cluster, election) = (turn.cluster, client.election(ELECTION).ttl(random::ttl()));
    let lead = async {
        let leadership = Rc::new(election.campaign(random::value()).await?);
        trace::count("election won");
        let place = || QueueEntry { key: leadership.key(), token: leadership.token(), permits: Some(1) };
        Holder::add(cluster, leadership.lease(), Some(place()), &leadership, |it| (it.hold_state(), it.remaining()));
        pass_or_race(cluster, working_time().min(turn.remaining()), &leadership.key()).await;
        let (value, token) = (random::value(), leadership.token());
        leadership.proclaim(&value).await?;
        cluster.check(|oracle| find_leader(oracle, 0, &ElectionLeader { value, token }).map(drop));
        let before = cluster.oracle.borrow().state().revision;
        if let Some(shown) = election.leader().await? {
            cluster.check(|oracle| find_leader(oracle, before, &shown).map(drop));
        }
        if one_in(3) {
            return write_fenced(cluster, &client, leadership.still_leads(), place()).await;
        }
        leadership.resign_within(working_time()).await?;
        check_released(cluster, &place());
        Ok(())
    };
    let observer = election.observe().await?;
    tokio::join!(lead, timeout(working_time(), check_observer(cluster, observer))).0
}

/// An observer may lag and skip leaders, but it shows only real ones, and never goes back.
async fn check_observer(cluster: &Cluster, mut observer: ElectionObserver) {
    let mut revision = 0;
    while let Some(Ok(leader)) = observer.next().await {
        let Some(leader) = leader.filter(|it| it.token.revision.get() > cluster.oracle.borrow().first_revision) else {
            continue;
        };
        cluster.check(|oracle| find_leader(oracle, revision, &leader).map(|found| revision = found));
    }
}

/// The first revision, from this one on, at which the `leader` was the first candidate and had its value.
fn find_leader(oracle: &Oracle, from: u64, leader: &ElectionLeader) -> Result<u64, String> {
    let (created, is_candidate) = (leader.token.revision.get(), |key: &[u8]| key.starts_with(ELECTION.as_bytes()));
    let changes = oracle.events_after(from.max(created)).iter().filter(|event| is_candidate(&event.key));
    for revision in std::iter::once(from.max(created)).chain(changes.map(|event| event.revision)) {
        let candidates = oracle.at(revision)?.unwrap_or_default().into_values().filter(|kv| is_candidate(&kv.key));
        let first = candidates.min_by_key(|kv| kv.create_revision);
        if first.is_some_and(|kv| kv.create_revision == created && kv.value == leader.value) {
            return Ok(revision);
        }
    }
    Err(format!("a client was told of {leader:?}, which has not led since revision {from}"))
}

/// Claims a scheduled time, which other tasks may have claimed too. The winner works, and finishes or abandons the run.
pub(crate) async fn once(turn: Turn, client: Client) -> Result<(), Error> {
    let (cluster, allows_takeover) = (turn.cluster, turn.victim.id.is_multiple_of(2));
    let scheduled = UNIX_EPOCH + Duration::from_secs(clock::elapsed().as_secs() / 2 + fastrand::u64(1..=2));
    // A restore may lose the record of a run, so each epoch has its own jobs.
    let name = format!("job-{}-{allows_takeover}", cluster.ledger.borrow().epoch);
    let record = |change: &dyn Fn(&mut Job)| {
        let mut ledger = cluster.ledger.borrow_mut();
        let job = ledger.jobs.entry(name.clone()).or_default();
        change(job);
        if let Err(violation) = schedule::check(job.wins.values().copied().collect(), &job.skips, allows_takeover) {
            cluster.report(format!("{name}: {violation}"));
        }
    };
    let claim = client.once(&name, scheduled).ttl(random::ttl()).takeover(allows_takeover).timeout(working_time());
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
    let place = QueueEntry { key: run.key(), token, permits: None };
    Holder::add(cluster, run.lease(), Some(place), &run, |it| (it.hold_state(), it.remaining()));
    record(&|job| job.wins.extend([(token, Win { scheduled, token, is_finished: false })]));
    pass_or_race(cluster, working_time().min(turn.remaining()), &run.key()).await;
    if !one_in(4) {
        run.finish(if one_in(4) { Err("failed".to_owned()) } else { Ok(()) }).await?;
        record(&|job| job.wins.extend([(token, Win { scheduled, token, is_finished: true })]));
    }
    Ok(())
}

/// The write succeeds exactly while the holder's key exists.
async fn write_fenced(cluster: &Cluster, client: &Client, fence: Compare, place: QueueEntry) -> Result<(), Error> {
    let response = client.txn(Txn::new().when(fence).then(Op::put(random::key(), random::value()))).await?;
    cluster.check(|oracle| {
        let is_held = oracle.at(response.header.revision.get())?.is_some_and(|keys| keys.contains_key(&place.key));
        expect(format_args!("the success of a write that {:?} fences", place.key), &response.succeeded, &is_held)
    });
    Ok(())
}

fn check_released(cluster: &Cluster, QueueEntry { key, token, .. }: &QueueEntry) {
    cluster.check(|oracle| {
        oracle.deletion(key, token.revision.get()).map(drop).ok_or(format!("{key:?} exists after its release"))
    });
}

fn check_not_released(cluster: &Cluster, QueueEntry { key, token, .. }: &QueueEntry) {
    cluster.check(|oracle| match oracle.deletion(key, token.revision.get()) {
        Some(deletion) if deletion.cause == Cause::Recipe => Err(format!("{key:?} was released under running work")),
        _ => Ok(()),
    });
}

fn working_time() -> Duration {
    time_between(100, 5000)
}
