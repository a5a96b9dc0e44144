//! Runs a scheduled job once, although several replicas start it.
//!
//! A caller reads the keys of the `job`, and decides. To win, it replaces the record and creates its holder's key in one
//! transaction, on the condition that the record has not changed. No holder's key is created in any other way, so that
//! condition also shows that no run has started since the read.
//!
//! The scheduled time in the record never decreases. A time that is far ahead would therefore block the job, and is
//! rejected. Clocks decide nothing else: a wrong one can prevent a run, but never cause a second one.

use std::ops::Deref;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use d_engine_common::clock::Moment;
use d_engine_proto::{Epoch, Revision};

use super::claimant::{shown, this_process};
use super::cluster_clock::ClusterClock;
use super::fencing::FencingToken;
use super::job::{JobKeys, RunRecord, RunStatus, UNIX_MS_MAX, from_unix_ms, read_all, unix_ms};
use super::lock::{CLAIM_TTL, LockGuard, check_label};
use super::queue::{Claim, Wish, deletion, is_recoverable, is_zero, pause, with_outage, within};
use crate::client::Client;
use crate::requests::{Compare, Op, Relation, Txn};
use crate::types::{Consistency, Error, ErrorKind, HoldState, LossReason, Outcome};

const OPERATION: &str = "once";
/// How often a claim may outlast its own lease before the caller gets an error.
const EXPIRIES_MAX: u32 = 3;

/// A claim of one scheduled time of a job; see [`Client::once`].
#[derive(Clone, Debug)]
#[must_use = "nothing is claimed until `claim`"]
pub struct Once {
    client: Client,
    name: String,
    keys: JobKeys,
    scheduled: SystemTime,
    ttl: Duration,
    timeout: Option<Duration>,
    label: String,
    overlap: bool,
    takeover: bool,
}

/// The result of a claim.
#[derive(Debug)]
#[must_use = "only the winner may run the job"]
pub enum OnceResult {
    /// The caller has won: it runs the job, and then calls [`JobRun::finish`].
    Won(Box<JobRun>),
    /// The caller must not run the job.
    Skipped {
        /// Why it has not won.
        reason: SkipReason,
        /// The job's last run, which names the winner.
        record: RunRecord,
    },
}

/// Why a caller has not won a scheduled time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SkipReason {
    /// This time was already won.
    Taken,
    /// A later time was already won.
    Superseded,
    /// A run for an earlier time is in progress. This time can still be won after that run has ended.
    Running,
}

impl SkipReason {
    /// The name that the reason has in every language, such as `taken`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Taken => "taken",
            Self::Superseded => "superseded",
            Self::Running => "running",
        }
    }
}

/// What a caller does after it has read the job's keys.
enum Step {
    Skip(SkipReason, RunRecord),
    /// Wait until this key of the winner is deleted.
    Wait(Bytes),
    /// Replace the record, which was written at `replaces`.
    Start {
        replaces: Revision,
        epoch: Epoch,
        attempt: u32,
    },
}

/// What a claim remembers from one read to the next.
#[derive(Default)]
struct Progress {
    seen: Revision,
    /// The revisions of its own wins whose leases expired before the caller was told. Their work never started.
    unused_wins: Vec<Revision>,
    /// Whether a transaction may have won the time.
    may_have_won: bool,
    /// The error that is being retried.
    outage: Option<Error>,
}

impl Once {
    /// How far a scheduled time may be ahead of the cluster's clock.
    pub const AHEAD_MAX: Duration = Duration::from_secs(60);

    /// Sets the TTL of the run's lease, as [`Lock::ttl`](crate::Lock::ttl) does. Default: 10 seconds. A winner that
    /// has died counts as running for this long.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Timeout for the whole claim. Default: unlimited, but each request has its own. With zero (less than a
    /// millisecond), a [takeover](Self::takeover) does not wait for a winner that is running. With a longer timeout,
    /// the claim is retried during an outage, unless it may already have won.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Adds a label to the description of the winner, as [`Lock::label`](crate::Lock::label) does.
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.label = label.into();
        self
    }

    /// Sets whether the run may start while runs for earlier times are in progress. Default: false. Only the result of
    /// the latest run is recorded, and only that run can be taken over.
    pub fn overlap(mut self, overlap: bool) -> Self {
        self.overlap = overlap;
        self
    }

    /// Sets whether to wait while the winner of this time is running, and to take over if the run is
    /// [abandoned](RunStatus::Abandoned). Default: false. The work may then be done more than once. The wait continues
    /// through outages. A run that has failed is not taken over.
    pub fn takeover(mut self, takeover: bool) -> Self {
        self.takeover = takeover;
        self
    }

    /// Claims the scheduled time.
    ///
    /// If the future is dropped, or an error has an unknown outcome, the time may have been won. That run is abandoned.
    ///
    /// # Errors
    /// `FailedPrecondition` if the time is more than [`AHEAD_MAX`](Self::AHEAD_MAX) ahead of the cluster's clock, or
    /// the job's record is invalid; `InvalidArgument` for an empty name, or a time or an option that is out of range;
    /// `Unsupported` with servers up to 0.4.0; `LeaseNotFound` if claims repeatedly take longer than the TTL;
    /// `DeadlineExceeded` if the timeout passed; otherwise as [`Client::put`].
    pub async fn claim(self) -> Result<OnceResult, Error> {
        check_label(OPERATION, &self.label)?;
        if self.name.is_empty() {
            return Err(Error::invalid(OPERATION, "the name of the job is empty"));
        }
        if !(1..UNIX_MS_MAX).contains(&unix_ms(self.scheduled)) {
            return Err(Error::invalid(
                OPERATION,
                "the scheduled time must be after the start of 1970 and before 9999",
            ));
        }
        let mut progress = Progress::default();
        let contest = Box::pin(async { Ok(self.contend(&mut progress).await) });
        let result = within(&self.client, OPERATION, self.timeout, contest).await.unwrap_or_else(|late| {
            let late = late.with_message("timed out: the winner was still running, or the cluster did not respond");
            Err(with_outage(late, progress.outage.take()))
        });
        result.map_err(|error| if progress.may_have_won { error.in_doubt() } else { error })
    }

    /// Apart from errors, each further round follows a run that another caller has started or ended.
    async fn contend(&self, progress: &mut Progress) -> Result<OnceResult, Error> {
        let (mut has_waited, mut retries, mut expiries) = (false, 0, 0);
        loop {
            let step = self.next_step(progress).await;
            progress.outage = None;
            let round = match step {
                Ok(Step::Skip(reason, record)) => return self.skip(reason, record).await,
                Ok(Step::Wait(key)) => {
                    has_waited = true;
                    let deadline = self.client.deadline(Duration::MAX);
                    let deleted = Box::pin(deadline.wait(deletion(&self.client, &key, progress.seen)));
                    let waited = self.client.shared().network.tasks.with_runtime(deleted).await;
                    let late = || Error::deadline_exceeded(OPERATION);
                    waited.map_err(|ended| ended.error(OPERATION, late))?.map(|()| None)
                }
                Ok(Step::Start { replaces, epoch, attempt }) => self.start(replaces, epoch, attempt, progress).await,
                Err(error) => Err(error),
            };
            // A caller that may have won would find its own record, and skip the time without an error.
            let has_time = self.timeout.is_some() && !is_zero(self.timeout) && !progress.may_have_won;
            match round {
                Ok(Some(run)) => return Ok(OnceResult::Won(Box::new(run))),
                Ok(None) => retries = 0,
                Err(error) if error.kind() == ErrorKind::LeaseNotFound && expiries < EXPIRIES_MAX => expiries += 1,
                Err(error) if (has_waited || has_time) && is_outage(&error) => {
                    progress.outage = Some(error);
                    pause(&self.client, &mut retries).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn next_step(&self, progress: &mut Progress) -> Result<Step, Error> {
        let range = self.client.range(self.keys.range()).min_revision(progress.seen);
        // A stale read could show a run that has ended, and this time would be skipped for nothing.
        let read = match read_all(range.clone().consistency(Consistency::Linearizable)).await {
            // The servers may enforce another consistency.
            Err(error) if error.kind() == ErrorKind::FailedPrecondition && !error.is_permission_denied() => {
                read_all(range).await
            }
            read => read,
        };
        let (kvs, epoch, revision) = read.map_err(|error| {
            error.for_operation(OPERATION, &format!("could not read job \"{}\"", shown(self.name.as_bytes())))
        })?;
        progress.seen = revision;
        let Some(stored) = kvs.first().filter(|kv| kv.key == self.keys.record) else {
            return Ok(Step::Start { replaces: Revision(0), epoch, attempt: 1 });
        };
        let mut holders = self.keys.holders_in(&kvs);
        holders.retain(|holder| !progress.unused_wins.contains(&holder.create_revision));
        let last = RunRecord::decode(stored, &holders).ok_or_else(|| self.bad_record("is not the record of a run"))?;
        let winner = holders.iter().find(|holder| holder.create_revision == last.token.revision);
        let attempt = match winner {
            _ if last.scheduled > self.scheduled => return Ok(Step::Skip(SkipReason::Superseded, last)),
            _ if last.scheduled < self.scheduled => 1,
            _ if progress.unused_wins.contains(&last.token.revision) => last.attempt,
            None if self.takeover && last.status == RunStatus::Abandoned => last.attempt.saturating_add(1),
            Some(winner) if self.takeover && !is_zero(self.timeout) => return Ok(Step::Wait(winner.key.clone())),
            _ => return Ok(Step::Skip(SkipReason::Taken, last)),
        };
        // The key of a run outlasts its result, until its lease is revoked.
        let finished = usize::from(winner.is_some() && last.ended.is_some());
        Ok(if self.overlap || holders.len() == finished {
            Step::Start { replaces: stored.mod_revision, epoch, attempt }
        } else {
            Step::Skip(SkipReason::Running, last)
        })
    }

    /// Returns `None` if the record has changed.
    async fn start(
        &self,
        replaces: Revision,
        epoch: Epoch,
        attempt: u32,
        progress: &mut Progress,
    ) -> Result<Option<JobRun>, Error> {
        let (clock, ahead) = self.compare_with_clock(self.scheduled).await?;
        if ahead > Self::AHEAD_MAX {
            return Err(rejected(format!(
                "the scheduled time of job \"{}\" is {} seconds ahead of the cluster's clock, and the limit is {}: \
                 check the clocks of this machine and of the members",
                shown(self.name.as_bytes()),
                ahead.as_secs(),
                Self::AHEAD_MAX.as_secs(),
            )));
        }
        let holder = shown(this_process(&self.label).as_bytes());
        let (queue, value) = (self.keys.holders.clone(), Bytes::from(holder.clone()));
        let wish = Wish { operation: OPERATION, noun: "run", queue, permits: 1, value, ttl: self.ttl };
        let claim = Claim::begin(&self.client, &wish).await?;
        let mut record = RunRecord {
            scheduled: self.scheduled,
            holder,
            token: FencingToken { epoch, revision: Revision(0) },
            attempt,
            started: clock.now(),
            ended: None,
            status: RunStatus::Running,
            error: String::new(),
        };
        let txn = Txn::new()
            .when(Compare::mod_revision(&self.keys.record, Relation::Equal, replaces))
            .then(Op::put(claim.key(), &wish.value).lease(claim.lease()))
            .then(Op::put(&self.keys.record, record.encode()));
        let earlier = std::mem::replace(&mut progress.may_have_won, true);
        let response = self.client.txn(txn).await;
        progress.may_have_won = earlier
            || response.as_ref().map_or_else(|error| error.outcome() != Outcome::NotApplied, |txn| txn.succeeded);
        let response = response?;
        progress.seen = response.header.revision;
        if !response.succeeded {
            return Ok(None);
        }
        record.token.revision = response.header.revision;
        if let Err(lost) = claim.hold().state().check(OPERATION, "run") {
            progress.unused_wins.push(record.token.revision);
            return Err(lost);
        }
        let (claim, token) = claim.won(&wish, record.token);
        Ok(Some(JobRun { guard: LockGuard { claim, token }, key: self.keys.record.clone(), record, clock }))
    }

    async fn skip(&self, reason: SkipReason, record: RunRecord) -> Result<OnceResult, Error> {
        // If the cluster's own clock was wrong, the record blocks the job, which must not go unnoticed. The margin is
        // for clocks that differ a little.
        if reason == SkipReason::Superseded
            && let Ok((_, ahead)) = self.compare_with_clock(record.scheduled).await
            && ahead > 2 * Self::AHEAD_MAX
        {
            let seconds = ahead.as_secs();
            return Err(self.bad_record(&format!("records a run {seconds} seconds ahead of the cluster's clock")));
        }
        Ok(OnceResult::Skipped { reason, record })
    }

    /// Returns the cluster's clock, and how far `time` is ahead of it.
    async fn compare_with_clock(&self, time: SystemTime) -> Result<(ClusterClock, Duration), Error> {
        let clock = ClusterClock::read(&self.client, OPERATION).await?;
        Ok((clock, time.duration_since(clock.now()).unwrap_or_default()))
    }

    fn bad_record(&self, problem: &str) -> Error {
        rejected(format!("the key \"{}\" {problem}: delete it to reset the job", shown(&self.keys.record)))
    }
}

/// A run that the caller has won. It dereferences to the [`LockGuard`] of its lease, which has the fencing token and
/// reports a loss.
///
/// Dropping it without [`finish`](Self::finish) abandons the run.
#[derive(Debug)]
#[must_use = "dropping it abandons the run"]
pub struct JobRun {
    guard: LockGuard,
    /// The key of the record.
    key: Bytes,
    record: RunRecord,
    clock: ClusterClock,
}

impl Deref for JobRun {
    type Target = LockGuard;

    fn deref(&self) -> &LockGuard {
        &self.guard
    }
}

impl JobRun {
    /// The record of this run as it started.
    #[must_use]
    pub fn record(&self) -> &RunRecord {
        &self.record
    }

    /// Records the result, and releases the run's lease. Only the first call records anything. It succeeds once the
    /// result is recorded: a release that fails is retried when the run is dropped.
    ///
    /// After an error, or if the future is dropped, the run is no longer held, and may count as abandoned.
    ///
    /// # Errors
    /// `LeaseNotFound` if the run was lost; otherwise as [`Client::put`].
    pub async fn finish(&self, result: Result<(), String>) -> Result<(), Error> {
        self.finish_within(result, self.guard.claim.client().call_timeout()).await
    }

    /// Like [`finish`](Self::finish), with a timeout of its own.
    ///
    /// # Errors
    /// The same as for [`finish`](Self::finish).
    pub async fn finish_within(&self, result: Result<(), String>, budget: Duration) -> Result<(), Error> {
        let (claim, begun) = (&self.guard.claim, Moment::now());
        let was_held = claim.hold().end(HoldState::Released);
        let recorded = if was_held { Some(self.write_result(result, budget).await) } else { None };
        let released = claim.release("run", Some(budget.saturating_sub(Moment::now().since(begun)))).await;
        match recorded {
            // The release knows the reason of a loss.
            Some(Err(_)) if self.hold_state().loss().is_some() => released,
            Some(recorded) => recorded,
            None => released,
        }
    }

    async fn write_result(&self, result: Result<(), String>, timeout: Duration) -> Result<(), Error> {
        let (status, error) = match result {
            Ok(()) => (RunStatus::Succeeded, String::new()),
            Err(error) => (RunStatus::Failed, shown(error.as_bytes())),
        };
        let record = RunRecord { ended: Some(self.clock.now()), status, error, ..self.record.clone() };
        // An overlapping run may have replaced the record.
        let is_last = Compare::mod_revision(&self.key, Relation::Equal, self.token().revision);
        let write = Txn::new().when(is_last).then(Op::put(&self.key, record.encode()));
        let txn = Txn::new().when(self.still_held()).then(Op::txn(write));
        let response = self.guard.claim.client().txn(txn).timeout(timeout).await?;
        if response.succeeded { Ok(()) } else { Err(LossReason::KeyDeleted.error("finish", "run")) }
    }
}

impl Client {
    /// Returns a claim of the job `name` for the time for which it was `scheduled`. One caller wins that time, and no
    /// caller wins an earlier one afterwards. All replicas must pass the same time, to the millisecond: take it from the
    /// schedule, not from the clock.
    ///
    /// The job is stored as keys that begin with `once/<name>@`.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// # async fn send_report(_: d_engine_client::FencingToken) -> Result<(), String> { Ok(()) }
    /// # let midnight = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_767_225_600);
    /// use d_engine_client::OnceResult;
    ///
    /// match client.once("report", midnight).claim().await? {
    ///     OnceResult::Won(run) => run.finish(send_report(run.token()).await).await?,
    ///     OnceResult::Skipped { reason, record } => println!("{}: {}", reason.name(), record.holder),
    /// }
    /// # Ok(()) }) }
    /// ```
    pub fn once(&self, name: impl Into<String>, scheduled: SystemTime) -> Once {
        let name = name.into();
        Once {
            client: self.clone(),
            keys: JobKeys::of(&name),
            name,
            scheduled: from_unix_ms(unix_ms(scheduled)),
            ttl: CLAIM_TTL,
            timeout: None,
            label: String::new(),
            overlap: false,
            takeover: false,
        }
    }
}

/// Whether a caller that may wait tries again. Expired leases have a limit of their own.
fn is_outage(error: &Error) -> bool {
    error.kind() != ErrorKind::LeaseNotFound && is_recoverable(error)
}

fn rejected(message: String) -> Error {
    Error::new(OPERATION, ErrorKind::FailedPrecondition, Outcome::NotApplied, message)
}
