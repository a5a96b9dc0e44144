//! Closes a client, for every language: deletes registrations, tells running work to stop, waits for that work and for
//! requests, and releases locks.
//!
//! A lock whose work is still running is no longer renewed, and is released when that work ends. It is left to expire
//! if an interrupted write may still be applied. Several callers may close one client at the same time. The caller with
//! the earliest deadline ends the waits of the others.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join;
use tokio::time::{Instant, timeout, timeout_at};

use super::hold::Hold;
use super::settings::Settings;
use super::shared::{CloseOnDrop, Shared};
use crate::observe::Observers;
use crate::types::HoldState;

/// The timeout for releases in the background, and for closing the session.
pub(super) const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum timeout for releases, even if the deadline has passed.
const RELEASE_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// How long a deregistration may delay telling work to stop. In an outage, it would use up the time of the work.
const DEREGISTRATION_LEAD_MAX: Duration = Duration::from_secs(1);
/// How long work has to end after the client was closed without a timeout.
const WORK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(crate) struct CloseDeadlines {
    pub(crate) work: Instant,
    /// The deadline for deregistrations and releases, if it is later than `work`.
    pub(crate) releases: Instant,
}

impl CloseDeadlines {
    /// The deadline for work, extended into the time for releases. Work under a lock that is cancelled by a close
    /// without a timeout needs a moment to end, and its successor would otherwise wait for the TTL.
    fn work_with_grace(self, now: Instant) -> Instant {
        self.work.max(self.releases.min(now + WORK_TIMEOUT))
    }
}

impl Shared {
    /// Returns true if all work and all requests have finished.
    pub(crate) async fn close_gracefully(self: &Arc<Self>, by: CloseDeadlines) -> bool {
        let left = |until: Instant| until.saturating_duration_since(Instant::now());
        if self.closed().is_cancelled() {
            self.close();
            return self.in_flight.drain(left(by.work)).await;
        }
        let release_by = || by.work.max(by.releases).max(Instant::now() + RELEASE_TIMEOUT_MIN);
        let work_by = if self.claims.closing().is_cancelled() { by.work } else { by.work_with_grace(Instant::now()) };
        self.claims.closing().cancel();
        let deregistered = self.deregister(release_by()).boxed().shared();
        let drained = async {
            let working = self.work.holds();
            // Requests are accepted meanwhile: work may need them to wind down, and a job to record its result.
            if !working.is_empty() {
                let _ = timeout(DEREGISTRATION_LEAD_MAX.min(left(work_by) / 2), deregistered.clone()).await;
                working.iter().for_each(|hold| hold.stop_work());
                // A signal handler that was installed under a lock counts as part of that work, so the work is marked
                // as not awaited, although it is free to end.
                let all_ended = self.closed().run_until_cancelled(self.work.all_ended());
                let _ = timeout(WORK_TIMEOUT.min(left(work_by)), all_ended).await;
                self.wait_for_work(work_by).await;
            }
            self.in_flight.wait_for_releases(left(by.releases)).await;
            self.in_flight.drain(left(by.work)).await
        };
        let (is_drained, ()) = join(drained, deregistered.clone()).await;
        if !is_drained || !self.work.holds().is_empty() {
            self.has_interrupted.store(true, Ordering::SeqCst);
        }
        if (is_drained || !self.in_flight.has_writes()) && !self.closed().is_cancelled() {
            self.end_claims(release_by()).await;
            if !self.is_unreachable() {
                self.close_session(by.work.min(Instant::now() + RELEASE_TIMEOUT)).await;
            }
        }
        self.warn_of_running_work();
        self.close();
        !self.has_interrupted.load(Ordering::SeqCst)
    }

    /// Closes the client without waiting. `client` keeps it open for the releases in the background.
    pub(crate) fn close_in_background(self: &Arc<Self>, client: impl Send + 'static) {
        self.work.holds().iter().for_each(|hold| hold.stop_work());
        let has_writes = self.in_flight.has_writes();
        let has_releases = if has_writes { self.claims.has_registrations() } else { !self.claims.is_empty() };
        // If the claims have ended, this interrupts a graceful close that is releasing them.
        if !has_releases || self.claims.ended().is_cancelled() {
            return self.close();
        }
        self.claims.ended().cancel();
        let shared = Arc::clone(self);
        self.network.tasks.spawn(async move {
            let (_keeps_open, begun) = (client, Instant::now());
            shared.deregister(begun + RELEASE_TIMEOUT).await;
            if !has_writes {
                shared.wait_for_work(begun + WORK_TIMEOUT).await;
                shared.end_claims(begun + RELEASE_TIMEOUT).await;
                shared.warn_of_running_work();
            }
            shared.close();
        });
    }

    /// Opens a new client of the same cluster, through which work that has outlived this client releases its `hold`.
    /// Returns `None` if that is not safe: after the TTL, the lease ID may belong to another client.
    pub(super) fn reopen_for(&self, hold: &Hold) -> Option<CloseOnDrop> {
        let is_due = hold.is_stopped() && hold.actual_state() == HoldState::Released && !hold.has_lapsed();
        if !is_due || self.has_interrupted_write.load(Ordering::SeqCst) {
            return None;
        }
        let (seeds, login) = (self.state.lock().topology.addresses(), self.settings.credentials.login().ok()?);
        let settings = Settings { observers: Observers::default(), sessions: false, ..self.settings.clone() };
        let client = Self::start(seeds, settings, login, &self.network.tasks.runtime);
        client.state.lock().is_unreachable = self.is_unreachable();
        Some(CloseOnDrop(client))
    }

    async fn wait_for_work(&self, deadline: Instant) {
        let _ = timeout_at(deadline, self.closed().run_until_cancelled(self.work.ended())).await;
    }

    /// Logs a single warning for all running work, because a language binding may read no further record from a closed
    /// client.
    fn warn_of_running_work(&self) {
        // Work counts as running until its release returns.
        let mut holds = self.work.awaited_holds();
        holds.retain(|hold| !self.claims.is_releasing(hold));
        let Some((first, others)) = holds.split_first() else { return };
        let others = if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
        let subject = format!("the client was closed while work was running under {}{others}", first.describe());
        self.warn(&subject, "it expires after its TTL, unless the work ends and releases it first");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_gets_a_second_of_the_time_for_releases() {
        let now = Instant::now();
        let after = |seconds: u64| now + Duration::from_secs(seconds);
        for (work, releases, expected) in [(0, 5, 1), (0, 0, 0), (30, 5, 30)] {
            let by = CloseDeadlines { work: after(work), releases: after(releases) };
            assert_eq!(by.work_with_grace(now), after(expected));
        }
    }
}
