//! The leader's background tasks for an application's state machine (a [`Machine`]). They raise the [agreed
//! version](super::version) once all members support a higher one, and propose each timer's command when the timer is
//! due.
//!
//! A new leader continues the store time from the last log entry. So while a timer is set, an idle leader records the
//! time in the log, or each change of leader would postpone the timer by the whole idle time.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::submitter::{Submission, Submitter};
use super::version::raise_agreed_version;
use super::{ANY_TERM, propose_locally};
use crate::consensus::{Consensus, TermTime};
use crate::engine::Deadline;
use crate::state_machine::typed::MachineAdapter;
use crate::state_machine::typed::format::Request;
use crate::state_machine::{Machine, StoreTime};

/// How often the leader asks for the members' versions during an upgrade, and records the time while a timer is set.
const PERIOD: Duration = Duration::from_secs(1);
/// The shortest time between two checks of the next timer, unless a timer has just fired.
const TIMER_RESOLUTION: Duration = Duration::from_millis(10);

pub(crate) struct LeaderTasks<M> {
    pub(crate) consensus: Consensus,
    pub(crate) adapter: Arc<MachineAdapter<M>>,
    pub(crate) submitter: Arc<Submitter>,
    pub(crate) timeout: Duration,
}

impl<M: Machine> LeaderTasks<M> {
    pub(crate) async fn run(self) {
        tokio::select! {
            biased;
            () = self.submitter.until_node_stops() => {}
            _ = async { tokio::join!(self.raise_version(), self.record_time(), self.fire_timers()) } => {}
        }
    }

    async fn raise_version(&self) {
        loop {
            self.until_leading().await;
            let agreed = self.consensus.machine_versions().agreed;
            if agreed >= M::VERSION {
                return;
            }
            // `agreed + 1` is only the minimum: this commits the highest version that all members support.
            if let Err(error) = raise_agreed_version(&self.consensus, agreed + 1, self.deadline()).await {
                tracing::debug!(%error, "the machine keeps its version");
            }
            sleep(PERIOD).await;
        }
    }

    /// While a timer is set, proposes a no-op every `PERIOD`, whose entry records the store time.
    async fn record_time(&self) {
        loop {
            self.until_leading().await;
            sleep(PERIOD).await;
            let timer = self.adapter.read(|machine| Submission::of::<M>(&machine.next_timer()?.1).ok()).await;
            // The log format has no real no-op, so `no_op` puts a command into a session that does not exist: every
            // member decodes the command, and then rejects it. The timer's own command is used for that, unless it
            // needs a version that is not agreed yet, which some member might be unable to decode.
            let supported_timer = timer.filter(|timer| timer.version <= self.consensus.machine_versions().agreed);
            if let Some(request) = supported_timer.map(|timer| Request::no_op(timer.command).to_bytes())
                && let Err(error) = propose_locally(&self.consensus, request, ANY_TERM, self.deadline()).await
            {
                tracing::debug!(%error, "cannot record the store time");
            }
        }
    }

    async fn fire_timers(&self) {
        let (mut applied, mut last_fired_due) = (self.adapter.subscribe(), None);
        loop {
            let TermTime { store_time: now, term } = self.until_leading().await;
            applied.mark_unchanged();
            // The command may be appended only in this term. Within one term, a later entry never has an earlier store
            // time, so the command is never applied before it is due.
            let in_term =
                |command| Submission::of::<M>(&command).map(|any_term| Submission { term: Some(term), ..any_term });
            // Reads the next timer: its due time and, only if it is due now, the submission of its command.
            let next =
                |machine: &M| machine.next_timer().map(|(due, command)| (due, (due <= now).then(|| in_term(command))));
            match self.adapter.read(next).await {
                Some((due, Some(submission))) => {
                    // The timer that fired last is still set: avoid a busy loop.
                    if last_fired_due.replace(due) == Some(due) {
                        sleep(TIMER_RESOLUTION).await;
                    }
                    let submit = async { self.submitter.submit(submission?, self.deadline()).await };
                    if let Err(error) = submit.await
                        && self.consensus.term_time().is_some_and(|term_time| term_time.term == term)
                    {
                        tracing::warn!(%error, "the command of a timer has failed, and will be tried again");
                        sleep(PERIOD).await;
                    }
                }
                timer => {
                    // Sleep until the timer is due or an entry is applied. A new leader's store time may differ, but
                    // its first entry ends this sleep too.
                    let until_due = timer.map_or(Duration::MAX, |(StoreTime(due), _)| due.saturating_sub(now.0));
                    let _ = tokio::join!(tokio::time::timeout(until_due, applied.changed()), sleep(TIMER_RESOLUTION));
                }
            }
        }
    }

    /// Waits until this node leads, and returns its term and the current store time.
    async fn until_leading(&self) -> TermTime {
        loop {
            if let Some(term_time) = self.consensus.term_time() {
                return term_time;
            }
            sleep(TIMER_RESOLUTION).await;
            let _ = self.consensus.leading_changes().wait_for(|leads| *leads).await;
        }
    }

    fn deadline(&self) -> Deadline {
        Instant::now() + self.timeout
    }
}
