//! Elections. [`Holder`] checks that their leaders exclude each other.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use d_engine_client::{CancellationToken, Client, ElectionLeader, ElectionObserver, Error, FencingToken, Leadership};
use d_engine_tests::wait;
use tokio::time::timeout;

use super::holders::{Holder, QueueEntry};
use super::locks::{check_released, write_fenced};
use super::{pass_or_race, random, working_time};
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::oracle::Oracle;
use crate::settings::one_in;
use crate::{clock, trace};

const ELECTION: &str = "shared/election";
/// After its work has failed, a candidate pauses for at least this long.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// Further failures would pause a candidate for longer than a round may take to end.
const FAILURES_MAX: u32 = 3;

/// Campaigns, publishes a value, works for a while, and resigns or drops the leadership.
pub(crate) async fn campaign(turn: Turn, client: Client) -> Result<(), Error> {
    let (cluster, election) = (turn.cluster, client.election(ELECTION).ttl(random::ttl()));
    let lead = async {
        let leadership = Rc::new(election.campaign(random::value(cluster)).await?);
        trace::count("election won");
        let place = || QueueEntry { key: leadership.key(), token: leadership.token(), permits: Some(1) };
        Holder::add(cluster, leadership.lease(), Some(place()), &leadership, |it| (it.hold_state(), it.remaining()));
        pass_or_race(cluster, working_time().min(turn.remaining()), &leadership.key()).await;
        let (value, token) = (random::value(cluster), leadership.token());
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

/// What the work of a candidate has done so far.
#[derive(Default)]
struct Terms {
    last_token: Cell<Option<FencingToken>>,
    failures: Cell<u32>,
    failed_at: Cell<Option<Duration>>,
}

/// Leads until the work succeeds, or is cancelled or dropped. Nothing else may end that, except a closing client.
pub(crate) async fn lead(turn: Turn, client: Client) -> Result<(), Error> {
    let (cluster, cancel, terms) = (turn.cluster, CancellationToken::new(), Terms::default());
    let election = client.cancelled_by(cancel.clone()).election(ELECTION).ttl(random::ttl());
    let leading = election.lead(random::value(cluster), |leadership| terms.work(&turn, leadership));
    let stop = async {
        wait::pass(turn.remaining()).await;
        match fastrand::u8(..3) {
            0 => return,
            1 => cancel.cancel(),
            _ => {}
        }
        std::future::pending::<()>().await;
    };
    let result = tokio::select! {
        biased;
        result = leading => result,
        () = stop => return Ok(()),
    };
    let is_right = match &result {
        Ok(Some(token)) => terms.last_token.get() == Some(*token),
        Ok(None) => cancel.is_cancelled() || cluster.workload.is_closing(),
        Err(_) => false,
    };
    if !is_right {
        cluster.report(format!("a candidate whose last token is {:?} has ended with {result:?}", terms.last_token));
    }
    Ok(())
}

impl Terms {
    /// Returns its token if it succeeds.
    async fn work(&self, turn: &Turn, leadership: Arc<Leadership>) -> Result<FencingToken, &'static str> {
        let (cluster, token, leadership) = (turn.cluster, leadership.token(), Rc::new(leadership));
        trace::count("term of a candidate");
        if self.last_token.replace(Some(token)) >= Some(token) {
            cluster.report(format!("a candidate has begun its work with the outdated token {token}"));
        }
        if self.failed_at.take().is_some_and(|time| clock::elapsed() < time + FAILURE_PAUSE) {
            cluster.report("a candidate has not paused after its work had failed".to_owned());
        }
        let place = QueueEntry { key: leadership.key(), token, permits: Some(1) };
        Holder::add(cluster, leadership.lease(), Some(place), &leadership, |it| (it.hold_state(), it.remaining()));
        for _ in 0..fastrand::u8(..3) {
            pass_or_race(cluster, working_time().min(turn.remaining()), &leadership.key()).await;
            if !leadership.is_leader() {
                cluster.report(format!("the work of token {token} goes on, and is {:?}", leadership.hold_state()));
            }
        }
        if self.failures.get() == FAILURES_MAX || fastrand::bool() {
            return Ok(token);
        }
        self.failures.update(|failures| failures + 1);
        self.failed_at.set(Some(clock::elapsed()));
        Err("it has failed")
    }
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
