//! Scheduled jobs. [`Holder`] checks that their runs exclude each other, and [`schedule`] checks who wins.

use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d_engine_client::{Client, Error, FencingToken, HoldState, JobRun, LossReason, Once, OnceResult, RunStatus};
use d_engine_tests::checkers::schedule::{self, Skip, Win};

use super::holders::{Holder, QueueEntry};
use super::{pass_or_race, random, working_time};
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::ledger::Job;
use crate::oracle::expect;
use crate::settings::one_in;
use crate::{clock, trace};

/// The options on which all claims of a job agree.
#[derive(Clone, Copy, Debug)]
struct Kind {
    takeover: bool,
    overlap: bool,
    /// Its keys expire, and it begins anew.
    expires: bool,
}

/// A job, as the ledger knows it.
struct Records {
    cluster: &'static Cluster,
    name: String,
    kind: Kind,
}

/// Claims a scheduled time, which other tasks may have claimed too. The winner works, and finishes or abandons the run.
pub(crate) async fn once(turn: Turn, client: Client) -> Result<(), Error> {
    let (cluster, id) = (turn.cluster, turn.victim.id);
    let kind = Kind { takeover: id.is_multiple_of(2), overlap: one_in(4), expires: one_in(6) };
    // A restore may lose the record of a run, so each epoch has its own jobs.
    let name = format!("job-{}-{}-{}-{}", cluster.ledger.borrow().epoch, kind.takeover, kind.overlap, kind.expires);
    let (job, is_manual) = (Records { cluster, name, kind }, one_in(6));
    let scheduled = UNIX_EPOCH + Duration::from_secs(clock::elapsed().as_secs() / 2 + fastrand::u64(1..=2));
    match job.draw_claim(&client, scheduled).manual(is_manual).claim().await? {
        OnceResult::Won(run) => {
            let won = run.record().scheduled;
            if won < scheduled || won > scheduled && !is_manual {
                cluster.report(format!("a claim of {scheduled:?} has won {won:?}"));
            }
            job.work(&turn, Rc::new(*run)).await;
        }
        OnceResult::Skipped { reason, record } => {
            trace::count("job skipped");
            // A manual claim that does not wait is blocked at the time that it has chosen.
            let scheduled = if is_manual { scheduled.max(record.scheduled) } else { scheduled };
            let skip = Skip { scheduled, reason, last: (record.scheduled, record.token) };
            job.change(record.token, |job| job.skips.push(skip));
        }
    }
    if one_in(3) && !kind.expires { job.check_listing(&client).await } else { Ok(()) }
}

impl Records {
    fn draw_claim(&self, client: &Client, scheduled: SystemTime) -> Once {
        let Kind { takeover, overlap, expires } = self.kind;
        let mut claim = client.once(&self.name, scheduled).ttl(random::ttl()).takeover(takeover).overlap(overlap);
        // A later time is due at any moment, so each run that may not overlap must expire by its own clock.
        let gap = Duration::from_secs(1);
        claim = if one_in(4) { claim.period(gap) } else { claim.next_time(scheduled + gap) };
        claim = if expires { claim.retention(random::ttl()) } else { claim };
        match fastrand::u8(..6) {
            0 => claim.timeout(Duration::ZERO),
            1 => claim.retry_for(working_time()).label("retrying"),
            _ => claim.timeout(working_time()),
        }
    }

    /// Changes the ledger's entry for the run with this token, and checks it. If the job's record expires, each of its
    /// lives has an entry.
    fn change(&self, token: FencingToken, change: impl FnOnce(&mut Job)) {
        let Self { cluster, name, kind } = self;
        cluster.check(|oracle| {
            let keys = oracle.at(token.revision.get())?.unwrap_or_default();
            let record = keys.get(format!("once/{name}@last").as_bytes()).ok_or(format!("{name} has no record"))?;
            expect(format_args!("whether the record of {name} expires"), &(record.lease != 0), &kind.expires)?;
            let life = if kind.expires { format!("{name}-{}", record.create_revision) } else { name.clone() };
            let mut ledger = cluster.ledger.borrow_mut();
            let job = ledger.jobs.entry(life).or_default();
            change(job);
            let checked = schedule::check(job.wins.values().copied().collect(), &job.skips, kind.takeover);
            checked.map(drop).map_err(|violation| format!("{name}: {violation}"))
        });
    }

    async fn work(&self, turn: &Turn, run: Rc<JobRun>) {
        let (cluster, scheduled, token) = (self.cluster, run.record().scheduled, run.token());
        trace::count(if run.record().attempt == 1 { "job won" } else { "job taken over" });
        let permits = (self.kind.overlap || self.kind.expires).then_some(u32::MAX);
        let place = Some(QueueEntry { key: run.key(), token, permits });
        if self.kind.overlap && !self.kind.takeover {
            // It has no rival, so it stays held through an outage, without relying on its lease.
            Holder::add(cluster, run.lease(), place, &run, |it| match (it.hold_state(), it.remaining()) {
                (HoldState::Held, Duration::ZERO) => (HoldState::Lost(LossReason::Expired), Duration::ZERO),
                belief => belief,
            });
        } else {
            Holder::add(cluster, run.lease(), place, &run, |it| (it.hold_state(), it.remaining()));
        }
        let note =
            |is_finished| self.change(token, |job| job.wins.extend([(token, Win { scheduled, token, is_finished })]));
        note(false);
        let succeeds = !one_in(4);
        let work = async {
            pass_or_race(cluster, working_time().min(turn.remaining()), &run.key()).await;
            self.change(token, |job| job.results.extend([(token, succeeds)]));
            if succeeds { Ok(()) } else { Err(Box::<dyn std::error::Error>::from("failed")) }
        };
        match fastrand::u8(..4) {
            0 => drop(work.await),
            1 => note(run.execute(work).await.is_ok()),
            _ => note(run.finish(work.await.map_err(|error| error.to_string())).await.is_ok()),
        }
    }

    /// The list shows the last run with its true result, and no finished run as missed.
    async fn check_listing(&self, client: &Client) -> Result<(), Error> {
        let Self { cluster, name, .. } = self;
        let wins = cluster.ledger.borrow().jobs.get(name).map(|job| job.wins.clone()).unwrap_or_default();
        let shown = client.jobs(name).await?.remove(name);
        cluster.check(|_| {
            let ledger = cluster.ledger.borrow();
            let Some(last) = shown else { return expect(format_args!("the runs of {name}"), &0, &wins.len()) };
            let result = ledger.jobs.get(name).and_then(|job| job.results.get(&last.token).copied());
            let is_true = match last.status {
                RunStatus::Succeeded => result == Some(true) && last.last_success >= last.ended,
                RunStatus::Failed => result == Some(false),
                RunStatus::Running | RunStatus::Abandoned => wins.get(&last.token).is_none_or(|win| !win.is_finished),
            };
            let contradicts =
                |win: &Win| win.token > last.token || win.is_finished && last.missed.contains_key(&win.scheduled);
            if is_true && !wins.values().any(contradicts) {
                Ok(())
            } else {
                Err(format!("{name} shows {last:?} after {wins:?}"))
            }
        });
        Ok(())
    }
}
