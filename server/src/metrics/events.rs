//! Records events in the metrics as they happen.

use std::time::Duration;

use d_engine_proto::ErrorCode;

use super::{AlarmLabels, ChangeLabels, FilesLabels, MethodLabels, Metrics, OutcomeLabels, RequestLabels, saturating};
use crate::clock::Moment;

/// The changes that [`Metrics::membership_change`] counts. `move` gives a member a new address, and `finish` completes
/// a change that an earlier leader began.
pub(super) const MEMBERSHIP_CHANGES: [&str; 6] = ["add", "promote", "demote", "remove", "move", "finish"];

/// The result of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeOutcome {
    Done,
    /// Nothing was changed.
    Refused,
    /// The change may still take effect.
    Interrupted,
}

impl ChangeOutcome {
    pub(super) const ALL: [Self; 3] = [Self::Done, Self::Refused, Self::Interrupted];

    const fn label(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Refused => "refused",
            Self::Interrupted => "interrupted",
        }
    }
}

/// The result of a consistency check of the members' states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckOutcome {
    /// All members have the same state.
    Same,
    /// The members that responded in time have the same state.
    Incomplete,
    /// At least one member has a different state.
    Different,
}

impl CheckOutcome {
    pub(super) const ALL: [Self; 3] = [Self::Same, Self::Incomplete, Self::Different];

    const fn label(self) -> &'static str {
        match self {
            Self::Same => "same",
            Self::Incomplete => "incomplete",
            Self::Different => "different",
        }
    }
}

const fn transfer_label(succeeded: bool) -> &'static str {
    if succeeded { "done" } else { "failed" }
}

impl Metrics {
    pub(super) fn create_membership_series(&self) {
        // `get_or_create` creates each series at zero. It returns a lock guard, which is dropped at once.
        for change in MEMBERSHIP_CHANGES {
            for outcome in ChangeOutcome::ALL {
                drop(self.membership_changes.get_or_create(&ChangeLabels { change, outcome: outcome.label() }));
            }
        }
        for outcome in [true, false].map(transfer_label) {
            drop(self.leadership_transfers.get_or_create(&OutcomeLabels { outcome }));
            drop(self.priority_transfers.get_or_create(&OutcomeLabels { outcome }));
        }
    }

    /// Creates the request counters, at zero, for these methods of d-engine's own API, with each of its result codes.
    /// The label value `unknown` stands for any method or code that is not recognized.
    pub(crate) fn create_request_series(&self, methods: &[&'static str]) {
        let codes: Vec<_> = ErrorCode::ALL.iter().map(|code| code.name()).chain(["Ok", "unknown"]).collect();
        self.create_request_series_with_codes(methods, &codes);
        self.create_request_series_with_codes(&["unknown"], &codes);
    }

    /// Creates the request counters for these methods and result codes.
    pub(crate) fn create_request_series_with_codes(&self, methods: &[&'static str], codes: &[&'static str]) {
        for method in methods.iter().copied() {
            drop(self.request_duration.get_or_create(&MethodLabels { method }));
            for code in codes.iter().copied() {
                drop(self.requests.get_or_create(&RequestLabels { method, code }));
            }
        }
    }

    pub(crate) fn create_check_series(&self) {
        for outcome in CheckOutcome::ALL {
            drop(self.state_checks.get_or_create(&OutcomeLabels { outcome: outcome.label() }));
        }
    }

    /// Records a completed gRPC request. Both labels come from fixed sets, so that no client can create time series.
    pub(crate) fn request(&self, method: &'static str, code: &'static str, elapsed: Duration) {
        self.requests.get_or_create(&RequestLabels { method, code }).inc();
        self.request_duration.get_or_create(&MethodLabels { method }).observe(elapsed.as_secs_f64());
    }

    /// As [`request`](Self::request), for many requests with the same result.
    pub(crate) fn requests(&self, method: &'static str, code: &'static str, elapsed: Duration, count: u64) {
        self.requests.get_or_create(&RequestLabels { method, code }).inc_by(count);
        let durations = self.request_duration.get_or_create(&MethodLabels { method });
        (0..count).for_each(|_| durations.observe(elapsed.as_secs_f64()));
    }

    pub(crate) fn connection_opened(&self) {
        self.connections.inc();
    }

    pub(crate) fn connection_closed(&self) {
        self.connections.dec();
    }

    /// A gRPC connection was rejected because of the connection limit.
    pub(crate) fn connection_refused(&self) {
        self.connections_refused.inc();
        *self.connection_refused_at.lock() = Some(Moment::now());
    }

    pub(crate) fn plain_connection_opened(&self) {
        self.tls_plain_connections.inc();
    }

    pub(crate) fn plain_connection_closed(&self) {
        self.tls_plain_connections.dec();
    }

    /// A TLS handshake failed, or a peer request came from a caller that is not a member.
    pub(crate) fn tls_refused(&self) {
        self.tls_refused.inc();
    }

    pub(crate) fn tls_reloaded(&self) {
        self.tls_reloads.inc();
    }

    pub(crate) fn tls_reload_failed(&self) {
        self.tls_reload_failures.inc();
    }

    /// Records whether the current `files` (a label value) cannot be loaded, so that older ones stay in use.
    pub(crate) fn tls_reload_failing(&self, files: &'static str, is_failing: bool) {
        self.tls_reload_failing.get_or_create(&FilesLabels { files }).set(i64::from(is_failing));
    }

    /// Records the expiry of the certificate in use, as Unix time.
    pub(crate) fn tls_certificate(&self, expiry_seconds: u64) {
        self.tls_certificate_expiry.set(saturating(expiry_seconds));
    }

    /// Records the Raft term, and whether this node is its leader and holds a valid leader lease.
    pub(crate) fn raft_role(&self, term: u64, is_leader: bool) {
        self.term.set(saturating(term));
        self.is_leader.set(i64::from(is_leader));
    }

    /// This node has learned of a new leader, or has lost its leader.
    pub(crate) fn leader_changed(&self) {
        self.leader_changes.inc();
    }

    /// As the leader, this node has finished a membership change; `change` is its label value.
    pub(crate) fn membership_change(&self, change: &'static str, outcome: ChangeOutcome) {
        self.membership_changes.get_or_create(&ChangeLabels { change, outcome: outcome.label() }).inc();
    }

    pub(crate) fn leadership_transfer(&self, succeeded: bool) {
        self.leadership_transfers.get_or_create(&OutcomeLabels { outcome: transfer_label(succeeded) }).inc();
    }

    pub(crate) fn set_leader_priority(&self, priority: u32) {
        self.leader_priority.set(priority.into());
    }

    /// This node tried to transfer leadership to a voter of higher priority.
    pub(crate) fn count_priority_transfer(&self, succeeded: bool) {
        self.priority_transfers.get_or_create(&OutcomeLabels { outcome: transfer_label(succeeded) }).inc();
    }

    #[expect(clippy::cast_precision_loss, reason = "a batch has thousands of commands at most")]
    pub(crate) fn batch(&self, commands: usize) {
        self.batch_commands.observe(commands as f64);
    }

    pub(crate) fn log_write(&self, elapsed: Duration) {
        self.log_write_duration.observe(elapsed.as_secs_f64());
    }

    pub(crate) fn snapshot_built(&self, elapsed: Duration) {
        self.snapshots_built.inc();
        self.snapshot_build_duration.observe(elapsed.as_secs_f64());
    }

    pub(crate) fn snapshot_failed(&self) {
        self.snapshot_failures.inc();
    }

    pub(crate) fn snapshot_installed(&self, elapsed: Duration) {
        self.snapshots_installed.inc();
        self.snapshot_install_duration.observe(elapsed.as_secs_f64());
    }

    pub(crate) fn snapshot_sent(&self, bytes: usize) {
        self.snapshot_sent_bytes.inc_by(bytes as u64);
    }

    pub(crate) fn snapshot_received(&self, bytes: usize) {
        self.snapshot_received_bytes.inc_by(bytes as u64);
    }

    pub(crate) fn watch_opened(&self) {
        self.watches.inc();
    }

    pub(crate) fn watch_closed(&self) {
        self.watches.dec();
    }

    pub(crate) fn watch_events(&self, events: usize) {
        self.watch_events.inc_by(events as u64);
    }

    pub(crate) fn watch_bookmark(&self) {
        self.watch_bookmarks.inc();
    }

    /// A slow watch fell behind the buffered events, and has to catch up.
    pub(crate) fn watch_overrun(&self) {
        self.watch_overruns.inc();
    }

    pub(crate) fn watch_history_read(&self) {
        self.watch_history_reads.inc();
    }

    pub(crate) fn leases_renewed(&self, renewals: usize) {
        self.lease_renewals.inc_by(renewals as u64);
    }

    /// The disk was too slow for the audit log.
    pub(crate) fn count_lost_audit_line(&self) {
        self.lost_audit_lines.inc();
    }

    /// The authentication dry run would have denied a request.
    pub(crate) fn count_dry_run_denial(&self) {
        self.dry_run_denials.inc();
    }

    /// As the leader, this node has completed a consistency check, in which `diverged` members differed.
    pub(crate) fn state_checked(&self, outcome: CheckOutcome, diverged: usize) {
        self.state_checks.get_or_create(&OutcomeLabels { outcome: outcome.label() }).inc();
        self.diverged_members.set(saturating(diverged as u64));
    }

    /// A backup was taken from this node, at this Unix time.
    pub(crate) fn snapshot_saved(&self, at: Duration) {
        self.snapshots_saved.inc();
        self.snapshot_last_saved.set(saturating(at.as_secs()));
    }

    pub(crate) fn set_disk_headroom(&self, bytes: u64) {
        self.disk_headroom.set(saturating(bytes));
        self.disk_alarm.set(i64::from(bytes == 0));
    }

    pub(crate) fn set_memory_headroom(&self, bytes: u64) {
        self.memory_headroom.set(saturating(bytes));
    }

    /// As the leader, this node has compacted the history early, because a member was low on disk space.
    pub(crate) fn count_early_compaction(&self) {
        self.early_compactions.inc();
    }

    pub(crate) fn count_delayed_response(&self) {
        self.responses_delayed.inc();
    }

    pub(crate) fn count_aborted_responses(&self, responses: usize) {
        self.responses_aborted.inc_by(responses as u64);
    }

    /// Records whether an alarm is raised, and returns whether it was before.
    pub(crate) fn set_alarm(&self, name: &'static str, is_raised: bool) -> bool {
        self.alarms.get_or_create(&AlarmLabels { name }).set(i64::from(is_raised)) == 1
    }

    /// Whether the connection limit has made this node reject a connection within the last `window`.
    pub(crate) fn rejected_connection_within(&self, window: Duration) -> bool {
        self.connection_refused_at.lock().is_some_and(|at| Moment::now().since(at) < window)
    }

    pub(crate) fn active_watch_count(&self) -> usize {
        usize::try_from(self.watches.get()).unwrap_or(0)
    }
}
