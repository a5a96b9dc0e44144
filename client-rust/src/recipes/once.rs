//! Runs a scheduled job once, although several replicas start it.
//!
//! A caller reads the keys of the `job`, and decides. To win, it replaces the record and creates its holder's key in one
//! transaction, on the condition that the record has not changed. No holder's key is created in any other way, so that
//! condition also shows that no run has started since the read.
//!
//! The scheduled time in the record never decreases. A time that is far ahead would therefore block the job, and is
//! rejected. Clocks decide nothing else: a wrong clock can prevent a run, but never cause a second run.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use d_engine_common::clock::Moment;
use d_engine_proto::{Epoch, LeaseId, Revision};

use super::claim::{Claim, ClaimRequest, wait_for_deletion};
use super::claimant::{printable, this_process};
use super::cluster_clock::ClusterClock;
use super::fencing::FencingToken;
use super::job::{JobKeys, RunRecord, RunStatus, UNIX_MS_MAX, from_unix_ms, store, unix_ms};
use super::job_history::{History, MissReason};
use super::job_run::JobRun;
use super::lock::{CLAIM_TTL, LockGuard, check_label};
use super::waits::{acquire_slot, is_recoverable, is_zero, pause, with_outage, within};
use crate::calls::CLEANUP_TIMEOUT;
use crate::client::Client;
use crate::requests::{Compare, Op, Relation, Txn, is_consistency_rejected};
use crate::types::{Consistency, Error, ErrorKind, KeyValue, Outcome};

const OPERATION: &str = "once";
/// How often a claim may outlast its own lease before the caller gets an error.
const EXPIRIES_MAX: u32 = 3;
/// How long a claim that may wait queues behind the other claims of its client.
const LIMITER_TIMEOUT: Duration = Duration::from_secs(60);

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
    manual: bool,
    next_time: Option<SystemTime>,
    period: Option<Duration>,
    retention: Option<Duration>,
    retry_for: Option<Duration>,
}

/// The result of a claim.
#[derive(Debug)]
#[must_use = "only the winner may run the job"]
pub enum OnceResult {
    /// The caller has won: it runs the job with [`JobRun::execute`].
    Won(Box<JobRun>),
    /// The caller must not run the job.
    Skipped {
        /// Why it has not won.
        reason: SkipReason,
        /// The job's last run, which names the winner.
        record: RunRecord,
    },
}

impl OnceResult {
    /// The warning that the client has logged, after the name of the job and the scheduled time. A skip has no warning
    /// only if its time is running or has succeeded elsewhere. A winner is warned of the missed times that it has
    /// found.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let (reason, RunRecord { status, holder, error, .. }) = match self {
            Self::Won(run) => return run.warning.clone(),
            Self::Skipped { reason, record } => (reason, record),
        };
        let why = match (reason, status) {
            (SkipReason::Taken, RunStatus::Running | RunStatus::Succeeded) => return None,
            (SkipReason::Taken, RunStatus::Failed) => format!("this time has already failed ({error})"),
            (SkipReason::Taken, RunStatus::Abandoned) => "this time was won and then abandoned".to_owned(),
            (SkipReason::Superseded, _) => "a later time was already won, so this one may not have run".to_owned(),
            (SkipReason::Running, _) => "an earlier run is in progress".to_owned(),
        };
        Some(format!("skipped, because {why}. The last winner is {holder}"))
    }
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

enum Step {
    Skip(SkipReason, RunRecord),
    /// Record with this transaction that an earlier run blocks the time, and skip it.
    Blocked(Txn, RunRecord),
    Wait(Bytes),
    Start(Start),
}

struct Start {
    /// Has the conditions that the job's keys are unchanged, and writes the history.
    txn: Txn,
    epoch: Epoch,
    scheduled: SystemTime,
    attempt: u32,
    history: History,
    warning: Option<String>,
}

#[derive(Default)]
struct Progress {
    seen: Revision,
    /// The leases of this claim's transactions that may have won although their responses were lost. Their work never
    /// started.
    unused_leases: Vec<LeaseId>,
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
    /// the claim is retried during an outage.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Sets for how long the claim is retried during an outage. Default: without limit if the claim has a
    /// [timeout](Self::timeout), is a [takeover](Self::takeover) or is [manual](Self::manual), and otherwise not at all.
    /// It does not end a request, or a wait for another run. [`JobRun::finish`] waits for as long.
    pub fn retry_for(mut self, duration: Duration) -> Self {
        self.retry_for = Some(duration);
        self
    }

    /// Announces the job's next scheduled time. If no caller claims that time, the following winner records it as
    /// [missed](RunRecord::missed). Unless runs may [overlap](Self::overlap), the run can [expire](JobRun) from then on.
    pub fn next_time(mut self, time: SystemTime) -> Self {
        self.next_time = Some(from_unix_ms(unix_ms(time)));
        self
    }

    /// Sets the shortest gap between scheduled times. Unlike [`next_time`](Self::next_time), it promises no run.
    #[doc(hidden)]
    pub fn period(mut self, period: Duration) -> Self {
        self.period = Some(period);
        self
    }

    /// Lets the job's keys expire this long (100 ms to a year) after they are written, for a job that does not recur.
    /// After that, its time can be won again. Default: the keys stay.
    pub fn retention(mut self, retention: Duration) -> Self {
        self.retention = Some(retention);
        self
    }

    /// Sets whether a user has started this run outside the schedule. Default: false. Such a claim waits through outages
    /// and for the runs that it may not overlap. If a later time was won, it claims the millisecond after that time.
    pub fn manual(mut self, manual: bool) -> Self {
        self.manual = manual;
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

    /// Claims the scheduled time, and logs a [warning](OnceResult::warning) if a run is skipped or was missed.
    ///
    /// If the future is dropped, or an error has an unknown outcome, the time may have been won. That run is abandoned.
    ///
    /// # Errors
    /// `FailedPrecondition` if the time is more than [`AHEAD_MAX`](Self::AHEAD_MAX) ahead of the cluster's clock, or
    /// the job's record is invalid; `InvalidArgument` for an empty name, or a time or an option that is out of range;
    /// `LeaseNotFound` if claims repeatedly take longer than the TTL;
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
        let result = within(&self.client, OPERATION, self.timeout, contest).await.unwrap_or_else(|timed_out| {
            let timed_out =
                timed_out.with_message("timed out: the winner was still running, or the cluster did not respond");
            Err(with_outage(timed_out, progress.outage.take()))
        });
        let result =
            result.map_err(|error| if progress.unused_leases.is_empty() { error } else { error.in_doubt() })?;
        if let Some(warning) = result.warning() {
            let (name, time) = (printable(self.name.as_bytes()), utc(self.scheduled));
            self.client.shared().warn(&format!("job \"{name}\" at {time}"), &warning);
        }
        Ok(result)
    }

    /// Reads the job's keys and tries to win, in a loop. Apart from errors, each further round follows a run that
    /// another caller has started or ended.
    async fn contend(&self, progress: &mut Progress) -> Result<OnceResult, Error> {
        let (mut has_waited, mut retries, mut expiries) = (false, 0, 0);
        let may_wait = (self.timeout.is_some() || self.takeover || self.manual) && !is_zero(self.timeout);
        let begun = Moment::now();
        loop {
            let timeout = if may_wait { LIMITER_TIMEOUT } else { self.client.call_timeout() };
            let limiter = Arc::clone(&self.client.shared().claims.job_limiter);
            let mut join_slot = acquire_slot(&self.client, limiter, timeout).await;
            let step = self.next_step(progress).await;
            progress.outage = None;
            let round = match step {
                Ok(Step::Skip(reason, record)) => return self.skip(reason, record).await,
                Ok(Step::Blocked(txn, record)) => match self.client.txn(txn).await {
                    Ok(response) if !response.succeeded => {
                        progress.seen = response.header.revision;
                        Ok(None)
                    }
                    // The skip and its warning stand even if they cannot be recorded.
                    _ => return self.skip(SkipReason::Running, record).await,
                },
                Ok(Step::Wait(key)) => {
                    has_waited = true;
                    drop(join_slot.take());
                    let deadline = self.client.deadline(Duration::MAX);
                    let deleted = Box::pin(deadline.wait(wait_for_deletion(&self.client, &key, progress.seen)));
                    let waited = self.client.shared().network.tasks.with_runtime(deleted).await;
                    let timed_out = || Error::deadline_exceeded(OPERATION);
                    waited.map_err(|ended| ended.error(OPERATION, timed_out))?.map(|()| None)
                }
                Ok(Step::Start(start)) => self.start(start, progress).await,
                Err(error) => Err(error),
            };
            drop(join_slot);
            let has_time = self.retry_for.map_or(may_wait, |limit| Moment::now().since(begun) < limit);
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
        let read = match range.clone().consistency(Consistency::Linearizable).await {
            Err(error) if is_consistency_rejected(&error) => range.await,
            read => read,
        };
        let read = read.map_err(|error| {
            error.for_operation(OPERATION, &format!("could not read job \"{}\"", printable(self.name.as_bytes())))
        })?;
        progress.seen = read.header.revision;
        self.decide(&read.kvs, read.header.epoch, &progress.unused_leases)
    }

    fn decide(&self, kvs: &[KeyValue], epoch: Epoch, unused_leases: &[LeaseId]) -> Result<Step, Error> {
        let stored = kvs.first().filter(|kv| kv.key == self.keys.record);
        let (known, history_revision) = self.keys.history_in(kvs);
        let write = |history: &History| {
            let record_revision = stored.map_or(Revision(0), |kv| kv.mod_revision);
            Txn::new()
                .when(Compare::mod_revision(&self.keys.record, Relation::Equal, record_revision))
                .when(Compare::mod_revision(&self.keys.history, Relation::Equal, history_revision))
                .then(store(&self.keys.history, history.encode(), self.retention))
        };
        let start = |mut history: History, last: Option<&RunRecord>, scheduled, attempt| {
            history.start(last, scheduled, self.next_time);
            let warning = history.warning(&known, scheduled);
            Step::Start(Start { txn: write(&history), epoch, scheduled, attempt, history, warning })
        };
        let Some(stored) = stored else { return Ok(start(History::default(), None, self.scheduled, 1)) };

        let is_unused = |lease: Option<LeaseId>| lease.is_some_and(|lease| unused_leases.contains(&lease));
        let mut holders = self.keys.holders_in(kvs);
        holders.retain(|holder| !is_unused(holder.lease));
        let mut last =
            RunRecord::decode(stored, &holders).ok_or_else(|| self.bad_record("is not the record of a run"))?;
        let history = last.complete(known.clone(), &holders);
        let is_winner = |holder: &KeyValue| holder.create_revision == last.token.revision;
        let (scheduled, attempt) = match holders.iter().find(|holder| is_winner(holder)) {
            _ if is_unused(last.lease) => (last.scheduled, last.attempt),
            _ if last.scheduled > self.scheduled && self.manual => (last.scheduled + Duration::from_millis(1), 1),
            _ if last.scheduled > self.scheduled => return Ok(Step::Skip(SkipReason::Superseded, last)),
            _ if last.scheduled < self.scheduled => (self.scheduled, 1),
            None if self.takeover && last.status == RunStatus::Abandoned => {
                (self.scheduled, last.attempt.saturating_add(1))
            }
            Some(winner) if self.takeover && !is_zero(self.timeout) => return Ok(Step::Wait(winner.key.clone())),
            _ => return Ok(Step::Skip(SkipReason::Taken, last)),
        };
        // The key of a run outlasts its result, until its lease is revoked.
        let running = holders.iter().find(|holder| !(is_winner(holder) && last.ended.is_some()));
        Ok(match running.filter(|_| !self.overlap) {
            None => start(history, Some(&last), scheduled, attempt),
            Some(run) if self.manual && !is_zero(self.timeout) => Step::Wait(run.key.clone()),
            Some(_) => {
                // Any other missed time is left for the next winner, which warns of it.
                let mut history = known.clone();
                history.miss(scheduled, MissReason::Blocked);
                if history == known {
                    Step::Skip(SkipReason::Running, last)
                } else {
                    Step::Blocked(write(&history), last)
                }
            }
        })
    }

    /// Tries to win the run. Returns `None` if the job's keys have changed.
    async fn start(&self, start: Start, progress: &mut Progress) -> Result<Option<JobRun>, Error> {
        let Start { txn, epoch, scheduled, attempt, history, warning } = start;
        let (clock, ahead) = self.compare_with_clock(scheduled).await?;
        if ahead > Self::AHEAD_MAX {
            return Err(rejected(format!(
                "the scheduled time of job \"{}\" is {} seconds ahead of the cluster's clock, and the limit is {}: \
                 check the clocks of this machine and of the members",
                printable(self.name.as_bytes()),
                ahead.as_secs(),
                Self::AHEAD_MAX.as_secs(),
            )));
        }
        let holder = printable(this_process(&self.label).as_bytes());
        let (queue, value) = (self.keys.holders.clone(), Bytes::from(holder.clone()));
        let request = ClaimRequest { operation: OPERATION, noun: "run", queue, permits: 1, value, ttl: self.ttl };
        let claim = Claim::begin(&self.client, &request).await?;
        let mut record = RunRecord {
            scheduled,
            holder,
            token: FencingToken { epoch, revision: Revision(0) },
            attempt,
            started: clock.now(),
            ended: None,
            status: RunStatus::Running,
            error: String::new(),
            last_success: history.last_success,
            missed: history.missed,
            lease: Some(claim.lease()),
        };
        let txn = txn.then(Op::put(claim.key(), &request.value).lease(claim.lease()));
        let txn = txn.then(store(&self.keys.record, record.encode(), self.retention));
        progress.unused_leases.push(claim.lease());
        let response = self.client.txn(txn).await;
        if response.as_ref().map_or_else(|error| error.outcome() == Outcome::NotApplied, |txn| !txn.succeeded) {
            progress.unused_leases.pop();
        }
        let response = response?;
        progress.seen = response.header.revision;
        if !response.succeeded {
            return Ok(None);
        }
        record.token.revision = response.header.revision;
        claim.hold().state().check(OPERATION, "run")?;
        let (claim, token) = claim.won(&request, record.token);
        let (keys, retention) = (self.keys.clone(), self.retention);
        claim.hold().defer_expiry(self.until_conflicting_run(clock.now()));
        let retry_for = self.retry_for.unwrap_or(if self.takeover { CLEANUP_TIMEOUT } else { Duration::ZERO });
        let (_use, guard) = (claim.hold().begin_use(), LockGuard { claim, token });
        Ok(Some(JobRun { guard, keys, retention, retry_for, record, clock, warning, _use }))
    }

    /// The time until another replica could start a run that this one must not overlap, if the lease had expired.
    fn until_conflicting_run(&self, now: SystemTime) -> Duration {
        match self.next_time.or_else(|| self.scheduled.checked_add(self.period?)) {
            _ if self.takeover => Duration::ZERO,
            Some(next) if !self.overlap => next.duration_since(now).unwrap_or_default(),
            _ => Duration::MAX,
        }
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

    async fn compare_with_clock(&self, time: SystemTime) -> Result<(ClusterClock, Duration), Error> {
        let clock = ClusterClock::read(&self.client, OPERATION).await?;
        Ok((clock, time.duration_since(clock.now()).unwrap_or_default()))
    }

    fn bad_record(&self, problem: &str) -> Error {
        rejected(format!("the key \"{}\" {problem}: delete it to reset the job", printable(&self.keys.record)))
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
    /// # async fn send_report(_: d_engine_client::FencingToken) -> Result<(), d_engine_client::Error> { Ok(()) }
    /// # let midnight = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_767_225_600);
    /// use d_engine_client::OnceResult;
    ///
    /// match client.once("report", midnight).claim().await? {
    ///     OnceResult::Won(run) => run.execute(send_report(run.token())).await?,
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
            manual: false,
            next_time: None,
            period: None,
            retention: None,
            retry_for: None,
        }
    }
}

/// Whether a caller that may wait retries after this error. Expired leases have a retry limit of their own.
fn is_outage(error: &Error) -> bool {
    error.kind() != ErrorKind::LeaseNotFound && is_recoverable(error)
}

/// The time in the format of RFC 3339, with milliseconds only if it has some.
fn utc(time: SystemTime) -> String {
    let (ms, is_leap) =
        (unix_ms(time), |year: u64| year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400)));
    let (mut year, mut month, mut day) = (1970, 0, ms / 86_400_000);
    loop {
        let days = [31, 28 + u64::from(is_leap(year)), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31][month];
        let Some(later) = day.checked_sub(days) else { break };
        (year, month, day) = (year + u64::from(month == 11), (month + 1) % 12, later);
    }
    let (hour, minute, second) = (ms / 3_600_000 % 24, ms / 60_000 % 60, ms / 1000 % 60);
    let fraction = if ms.is_multiple_of(1000) { String::new() } else { format!(".{:03}", ms % 1000) };
    format!("{year}-{:02}-{:02}T{hour:02}:{minute:02}:{second:02}{fraction}Z", month + 1, day + 1)
}

fn rejected(message: String) -> Error {
    Error::new(OPERATION, ErrorKind::FailedPrecondition, Outcome::NotApplied, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scheduled_time_is_logged_in_utc() {
        assert_eq!(utc(from_unix_ms(1_767_225_600_000)), "2026-01-01T00:00:00Z");
        assert_eq!(utc(from_unix_ms(1_709_251_199_007)), "2024-02-29T23:59:59.007Z");
    }
}
