//! Counters of one client.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counters of a client's activity since it was built.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Requests started.
    pub calls: u64,
    /// Requests that have not ended yet, including those that the client makes for its session.
    pub in_flight: u64,
    /// Requests whose future was dropped, including those for the session.
    pub abandoned: u64,
    /// Attempts of all requests, including those for the session.
    pub attempts: u64,
    /// Requests that ended with an error.
    pub failures: u64,
    /// Failed requests whose outcome is unknown.
    pub unknown_outcomes: u64,
    /// Attempts beyond the first of their request.
    pub retries: u64,
    /// Retries of writes that may already have been applied. These writes are deduplicated by the session or are
    /// idempotent.
    pub repeats: u64,
    /// Sessions registered.
    pub sessions: u64,
    /// `NotLeader` responses that redirected a request to another node.
    pub redirects: u64,
    /// Retries that were delayed because the retry budget was used up.
    pub budget_exhausted: u64,
    /// How often a leader of a newer term replaced one known before.
    pub leader_changes: u64,
    /// How often the member list was refreshed.
    pub refreshes: u64,
    /// How often a watch resumed on a new stream: the old stream broke, its node rejected it, or its reader was slow.
    pub watch_resumes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// All calls that have begun, the client's own included.
    pub(crate) observed: Counter,
    pub(crate) internal: Counter,
    /// The calls in `observed` that have ended.
    pub(crate) observed_ended: Counter,
    pub(crate) abandoned: Counter,
    pub(crate) attempts: Counter,
    pub(crate) failures: Counter,
    pub(crate) unknown_outcomes: Counter,
    pub(crate) retries: Counter,
    pub(crate) repeats: Counter,
    pub(crate) sessions: Counter,
    pub(crate) redirects: Counter,
    pub(crate) budget_exhausted: Counter,
    pub(crate) refreshes: Counter,
    pub(crate) watch_resumes: Counter,
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn subtract(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Counters {
    pub(crate) fn calls(&self) -> u64 {
        // `internal` is read first, so that it never exceeds `observed`.
        let internal = self.internal.get();
        self.observed.get().saturating_sub(internal)
    }

    pub(crate) fn read(&self, leader_changes: u64) -> Stats {
        Stats {
            calls: self.calls(),
            // `observed_ended` is read first, so that it never exceeds `observed`.
            in_flight: {
                let ended = self.observed_ended.get();
                self.observed.get().saturating_sub(ended)
            },
            abandoned: self.abandoned.get(),
            attempts: self.attempts.get(),
            failures: self.failures.get(),
            unknown_outcomes: self.unknown_outcomes.get(),
            retries: self.retries.get(),
            repeats: self.repeats.get(),
            sessions: self.sessions.get(),
            redirects: self.redirects.get(),
            budget_exhausted: self.budget_exhausted.get(),
            leader_changes,
            refreshes: self.refreshes.get(),
            watch_resumes: self.watch_resumes.get(),
        }
    }
}
