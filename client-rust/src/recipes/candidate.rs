//! Leader-only work in a loop: campaign, work, resign. The [`Candidate`] decides for every language which errors are
//! retried, and when.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_common::clock::Moment;
use d_engine_proto::limits;

use super::claimant::printable;
use super::election::{Election, Leadership};
use super::waits::{is_recoverable, pause};
use crate::connection::FAILED_PERIOD;
use crate::types::{Error, ErrorKind, HoldState, IntoBytes};

/// The pause after the first failure of the work. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Work that has run for this long was healthy, so its failure counts as the first.
const HEALTHY_AFTER: Duration = Duration::from_secs(60);

/// A candidate that campaigns again and again. Intended for language bindings: see [`Election::lead`].
#[derive(Debug)]
pub struct Candidate {
    election: Election,
    value: Bytes,
    elected: Moment,
    backoff: Duration,
    next_campaign: Moment,
}

impl Candidate {
    /// Records that the work has failed, which delays the next campaign. It logs `error`, unless that is empty.
    pub fn note_failure(&mut self, error: &str) {
        let (shared, now) = (self.election.client.shared(), Moment::now());
        let earlier = if now.since(self.elected) < HEALTHY_AFTER { self.backoff } else { Duration::ZERO };
        self.backoff = (2 * earlier).clamp(PAUSE_MIN, PAUSE_MAX);
        // Random, so that replicas whose work fails for one reason do not return in step.
        let pause = self.backoff.mul_f64(0.5 + shared.state.lock().rng.f64() / 2.0).max(PAUSE_MIN);
        self.next_campaign = now + pause;
        if !error.is_empty() {
            let subject = format!(
                "the leader's work in {} has failed: {}",
                self.name(),
                printable(error.trim_end_matches('.').as_bytes())
            );
            shared.warn(&subject, &format!("it resigns, and campaigns again in {:.1} s", pause.as_secs_f64()));
        }
    }

    /// Ends a term whose work has ended with `result`, and resigns. Returns true if the work is finished: it has
    /// succeeded, and neither a loss nor a closing client had told it to stop. A failure is [noted](Self::note_failure),
    /// unless such a stop has probably caused it.
    pub async fn end_term(&mut self, term: &Leadership, result: Result<(), &str>) -> bool {
        let state = term.hold_state();
        if let (Err(error), None) = (result, state.loss()) {
            self.note_failure(error);
        }
        // A leadership that cannot be released expires, so only a loss matters.
        let resigned = term.claim.release("leadership", None).await;
        let was_lost = resigned.is_err_and(|error| error.kind() == ErrorKind::LeaseNotFound);
        result.is_ok() && state == HoldState::Held && !was_lost
    }

    /// Campaigns until it is elected. Dropping the future withdraws the candidate.
    ///
    /// # Errors
    /// `Closed`, `Cancelled`, or a permanent error: see [`Election::lead`].
    pub async fn next_term(&mut self) -> Result<Leadership, Error> {
        let (client, mut retries) = (&self.election.client, 0);
        loop {
            let delay = self.next_campaign.since(Moment::now());
            if !delay.is_zero() {
                let deadline = client.deadline(delay);
                let paused = Box::pin(deadline.wait(std::future::pending::<()>()));
                let _ = client.shared().network.tasks.with_runtime(paused).await;
            }
            if client.shared().claims.closing().is_cancelled() {
                return Err(client.shared().explain(Error::closed("campaign")));
            }
            let generation = client.shared().generation();
            let error = match self.election.campaign(&self.value).await {
                Ok(leadership) => {
                    self.elected = Moment::now();
                    return Ok(leadership);
                }
                Err(error) => error,
            };
            if client.scope().budget(Duration::MAX).is_zero() {
                return Err(error);
            } else if is_recoverable(&error) || client.shared().is_followed_restore(&error, generation) {
                pause(client, &mut retries).await;
            } else if self.needs_operator(&error) {
                client.shared().warn(
                    &format!("cannot campaign in {}, and keeps trying", self.name()),
                    &error.message_with_endpoint(),
                );
                self.next_campaign = Moment::now() + FAILED_PERIOD;
            } else {
                return Err(error);
            }
        }
    }

    /// Whether the error ends once an operator grants a permission, corrects a password file or frees space.
    fn needs_operator(&self, error: &Error) -> bool {
        // An exceeded quota has the same kind as a request that is too large.
        let may_be_too_large =
            (self.election.queue.name().len() + self.value.len()) as u64 > limits::REQUEST_BYTES_MAX / 2;
        match error.kind() {
            ErrorKind::ResourceExhausted => !may_be_too_large,
            kind => kind == ErrorKind::Unauthenticated || error.is_permission_denied(),
        }
    }

    fn name(&self) -> String {
        format!("the election \"{}\"", printable(self.election.queue.name()))
    }
}

/// Resigns when it is dropped, even if the work has passed its leadership on.
struct ResignOnDrop(Arc<Leadership>);

impl Drop for ResignOnDrop {
    fn drop(&mut self) {
        self.0.claim.leave_in_background();
    }
}

impl Election {
    /// Runs `work` whenever this process is the leader, until the work is done. Observers receive `value` meanwhile.
    ///
    /// | When | It |
    /// | --- | --- |
    /// | The cluster is unavailable, also at the start | Waits |
    /// | The leadership is lost | Drops the work, as [`Leadership::while_leader`] does, and campaigns again |
    /// | The work fails | Logs a warning, resigns, and campaigns again after a pause that grows from 1 to 30 seconds |
    /// | The work succeeds | Resigns, and returns its result |
    /// | The client is closed or [cancelled](crate::Client::cancelled_by) | Drops the work, resigns, and returns `None` |
    ///
    /// Dropping the future resigns in the background.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::{Op, Txn};
    ///
    /// let election = client.election("elections/migration");
    /// let migration = election.lead("10.0.0.1", async |leadership| {
    ///     client.txn(Txn::new().when(leadership.still_leads()).then(Op::put("schema", "2"))).await
    /// });
    /// assert!(migration.await?.is_some());
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// Only permanent errors, such as `InvalidArgument` for a name that is too long or an election with a
    /// [`timeout`](Self::timeout), or `WrongCluster`. A denied permission, a wrong password and an exceeded quota are
    /// logged and retried.
    pub async fn lead<T, E: Display, F: Future<Output = Result<T, E>>>(
        &self,
        value: impl IntoBytes,
        mut work: impl FnMut(Arc<Leadership>) -> F,
    ) -> Result<Option<T>, Error> {
        if self.timeout.is_some() {
            return Err(Error::invalid("lead", "it campaigns without a timeout: remove the timeout of the election"));
        }
        let mut candidate = self.candidate(value);
        let cancel = self.client.scope().cancel.clone().unwrap_or_default();
        let mut stopped = pin!(cancel.run_until_cancelled(self.client.shared().claims.closing().cancelled()));
        loop {
            let term = tokio::select! {
                biased;
                _ = &mut stopped => return Ok(None),
                elected = candidate.next_term() => match elected {
                    Err(error) if matches!(error.kind(), ErrorKind::Closed | ErrorKind::Cancelled) => return Ok(None),
                    elected => ResignOnDrop(Arc::new(elected?)),
                },
            };
            let working = cancel.run_until_cancelled(term.0.while_leader(async { work(Arc::clone(&term.0)).await }));
            let result = working.await.flatten().map(|result| result.map_err(|error| error.to_string()));
            match result {
                Some(Ok(result)) => {
                    if candidate.end_term(&term.0, Ok(())).await {
                        return Ok(Some(result));
                    }
                }
                // After a cancellation, the work has probably failed only because its requests were cancelled too.
                Some(Err(error)) if !cancel.is_cancelled() => _ = candidate.end_term(&term.0, Err(&error)).await,
                _ => drop(term.0.claim.release("leadership", None).await),
            }
        }
    }

    /// Returns a candidate of this election, which sends no request yet. Intended for language bindings.
    #[doc(hidden)]
    pub fn candidate(&self, value: impl IntoBytes) -> Candidate {
        let (mut election, now) = (self.clone(), Moment::now());
        election.timeout = None;
        Candidate { election, value: value.into_bytes(), elected: now, backoff: Duration::ZERO, next_campaign: now }
    }
}
