//! The client's log. Each record is formatted and rate-limited here, and goes to `tracing` and to the observers,
//! through which it reaches the loggers of the other languages.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::hold::Hold;
use super::shared::Shared;
use crate::observe::{LogRecord, Notice};
use crate::types::LossReason;

/// A warning about one subject is not repeated within this time.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
/// The most warnings within that time. One outage may cost a client thousands of leases.
const WARNINGS_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct RecentWarnings(BTreeMap<String, Instant>);

impl RecentWarnings {
    /// Returns the suffix to append to a warning, or `None` if the warning is suppressed.
    fn admit(&mut self, subject: &str, now: Instant) -> Option<&'static str> {
        self.0.retain(|_, logged| now < *logged + REPEAT_AFTER);
        if self.0.len() == WARNINGS_MAX || self.0.contains_key(subject) {
            return None;
        }
        self.0.insert(subject.to_owned(), now);
        Some(if self.0.len() == WARNINGS_MAX { " (further warnings are suppressed for up to a minute)" } else { "" })
    }
}

/// Observers are called here, so the caller must hold no lock.
impl Shared {
    pub(crate) fn notice(&self, notice: &Notice) {
        let info = |text: &str| self.log(&LogRecord { is_warning: false, text, notice: Some(notice) });
        match notice {
            Notice::Leader(leader) => {
                let (id, address, term) = (leader.id, &leader.client_address, leader.term);
                info(&format!("new leader: the leader is node {id} at {address}, in term {term}"));
            }
            Notice::Session(session) => tracing::debug!(%session, "registered a new session for writes"),
            Notice::WatchResumed => info("a watch resumed after an interruption; no event was lost"),
            Notice::Registration(error) => {
                self.log_warning(error.message(), &error.message_with_endpoint(), Some(notice));
            }
            // `notice_loss` has logged it, with the key and the reason.
            Notice::LeaseLost(_) => {}
        }
        self.settings.observers.notice(notice);
    }

    pub(crate) fn notice_leader(&self) {
        let leader = self.state.lock().topology.leader().cloned();
        if let Some(leader) = leader {
            self.notice(&Notice::Leader(leader));
        }
    }

    /// Reports a loss once, unless closing the client caused it. The holder calls this too, because it may end the
    /// renewal task, or the process, before that task has seen the loss.
    pub(crate) fn notice_loss(&self, hold: &Hold) {
        let Some(reason) = hold.unreported_loss().filter(|reason| *reason != LossReason::ClientClosed) else { return };
        let (notice, text) = (Notice::LeaseLost(hold.lease), format!("{} was lost: {reason}", hold.describe()));
        self.log_warning(&text, &text, Some(&notice));
        self.notice(&notice);
    }

    /// Logs "subject: cause", unless a recent warning had the same subject.
    pub(crate) fn warn(&self, subject: &str, cause: &str) {
        self.log_warning(subject, &format!("{subject}: {cause}"), None);
    }

    fn log_warning(&self, subject: &str, text: &str, notice: Option<&Notice>) {
        let Some(suffix) = self.warnings.lock().admit(subject, Instant::now()) else { return };
        self.log(&LogRecord { is_warning: true, text: &format!("{text}{suffix}"), notice });
    }

    fn log(&self, record: &LogRecord<'_>) {
        if record.is_warning {
            tracing::warn!("{}", record.text);
        } else {
            tracing::info!("{}", record.text);
        }
        self.settings.observers.log(record);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_rate_limited_by_subject_and_in_total() {
        let (mut recent, now) = (RecentWarnings::default(), Instant::now());
        assert_eq!([recent.admit("a", now), recent.admit("a", now + REPEAT_AFTER / 2)], [Some(""), None]);
        let admitted: Vec<_> = (0..1000).filter_map(|lease| recent.admit(&lease.to_string(), now)).collect();
        assert_eq!(admitted.len(), WARNINGS_MAX - 1);
        assert!(admitted.last().unwrap().contains("suppressed"));
        assert_eq!(recent.admit("a", now + REPEAT_AFTER), Some(""));
    }
}
