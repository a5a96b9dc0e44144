//! Restore epochs: how a restore from a backup changes the state, so that clients of the old cluster are not misled.
//!
//! Clients may have seen revisions that were issued after the backup, and may hold fencing tokens made from them. So:
//!
//! - The revision jumps past any that could have been issued, and all earlier revisions count as compacted. A watch
//!   that resumes from an old revision gets an error instead of a different history.
//! - The kept history gets a gap, so that no client takes the backup's state for that of a lost revision.
//! - Sessions are closed, because their cached responses may differ from those that clients received.
//! - Leases restart with their full TTL, because no client could renew them during the outage.
//! - Lease and session IDs jump too. A client that received an ID after the backup may still use it, and must not renew
//!   another client's lease or session.
//!
//! A restore must also jump past the revisions of every earlier restore of the same cluster. The backup cannot tell
//! what those were: an earlier restore may have happened after the backup was taken, and may have used a newer backup.
//! Only the wall clock orders all restores. So the *epoch*, which identifies a restore, is the Unix time of the restore
//! in seconds (0 for a store that was never restored), and the revision and the IDs continue from [`revision_at`] that
//! time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_common::{guard, reached};
use d_engine_proto::{Epoch, LeaseId, Revision, SessionId};

use super::machine::KvStateMachine;
use super::store::Store;
use super::validation::CLIENT_CHOSEN_LEASE_ID_MAX;
use crate::state_machine::{StateMachine, StoreTime};
use crate::storage::versions::{StoreState, Submission};
use crate::storage::{LogPosition, StorageError};

/// The minimum jump of the revision, lease ID or session ID if it cannot be derived from the clock. It must exceed the
/// number issued since the backup: at a million per second, which no cluster reaches, it lasts twelve days.
pub const REVISION_GAP: u64 = 1 << 40;

const START_OF_2020: Duration = Duration::from_secs(1_577_836_800);

/// The revision from which a store continues after a restore at this Unix time: 100,000 for each second since 2020.
///
/// A cluster's revision stays below this value unless the cluster has averaged more than 100,000 writes/s since its
/// restore. At this rate the value exceeds 14 digits only in 2051; at a higher rate it would do so soon. Lua's JSON
/// encoder rounds numbers to 14 digits, so with longer revisions a client such as APISIX would watch from the wrong
/// revision, and skip writes.
#[must_use]
pub fn revision_at(unix_time: Duration) -> Revision {
    Revision(u64::try_from(unix_time.saturating_sub(START_OF_2020).as_micros() / 10).unwrap_or(0))
}

/// The restore epoch of a store whose revision an operator has bumped to `revision`: raised during a restore by an
/// amount that the operator chose, as `etcdutl snapshot restore` can.
///
/// From this epoch, [`Store::is_revision_after_last_restore`] recognizes the revisions before the bump. This function
/// reads no clock, so members that are restored separately get the same epoch.
pub(crate) fn epoch_after_revision_bump(revision: Revision) -> Epoch {
    let equivalent_unix_time = START_OF_2020 + Duration::from_micros(revision.get().saturating_mul(10));
    // For a revision below `REVISION_GAP`, any epoch above 0 marks the store as bumped. For a greater one, the epoch is
    // the time at which `revision_at` reaches `revision`, so that the bump looks like a restore at that time.
    Epoch(if revision.get() < REVISION_GAP { 1 } else { equivalent_unix_time.as_secs() })
}

impl KvStateMachine {
    /// Begins the next restore epoch at this Unix time, for a cluster with this membership whose log begins after
    /// `position`. The revision continues from `revision_min` or above. Durable on return. Must not run while entries
    /// are applied.
    pub(crate) fn begin_epoch(
        &self,
        unix_time: Duration,
        revision_min: Revision,
        position: LogPosition,
        membership: Bytes,
    ) -> Result<StoreState, StorageError> {
        let state =
            self.modify_without_log_entry(|store| store.begin_epoch(unix_time, revision_min, position, membership))?;
        self.flush()?;
        Ok(state)
    }

    /// Removes all users and roles, which disables authentication. Durable on return. Must not run while entries are
    /// applied.
    pub(crate) fn clear_users(&self) -> Result<(), StorageError> {
        self.modify_without_log_entry(|store| {
            let auth_store = Arc::make_mut(&mut store.auth_store);
            auth_store.clear();
            Submission {
                records: auth_store.take_dirty_records().collect(),
                state: store.state.clone(),
                ..Submission::default()
            }
        })?;
        self.flush()
    }
}

impl Store {
    /// Whether `revision` certainly belongs to this store's history, and not to a tail that was lost in a restore.
    pub(crate) fn is_revision_after_last_restore(&self, revision: Revision) -> bool {
        let (current, epoch) = (self.state.revision.get(), self.state.epoch);
        // A restored store whose revision is below the gap was restored from etcd's data, with a revision bump that the
        // operator chose. That bump may be too small to tell the old revisions from the new ones.
        let has_ambiguous_bump = epoch.get() > 0 && current < REVISION_GAP;
        // Otherwise, a restore since `revision` has left one of two traces between `revision` and the current revision:
        // the clock-derived revision at which the epoch began, or a distance so large that only a jump by
        // `REVISION_GAP` explains it.
        let jumped_to_clock = (revision.get()..=current).contains(&revision_at_epoch_start(epoch));
        let jumped_by_gap = current.saturating_sub(revision.get()) >= REVISION_GAP / 2;
        !has_ambiguous_bump && guard!("restore-watch", !jumped_to_clock) && !jumped_by_gap
    }

    /// Makes the changes that the module header lists, and returns the records and counters to write to disk.
    fn begin_epoch(
        &mut self,
        unix_time: Duration,
        revision_min: Revision,
        position: LogPosition,
        membership: Bytes,
    ) -> Submission {
        let now = StoreTime(self.state.store_time);
        let leases: Vec<LeaseId> = self.leases.records().map(|(id, _)| id).collect();
        for lease in leases {
            // Only restart the TTL. Do not switch the lease to renewals in the leader's memory, which bypass the log.
            let move_renewals_to_leader = false;
            self.leases.renew(lease, now, move_renewals_to_leader);
        }
        let sessions: Vec<SessionId> = self.sessions.records().map(|(id, _)| id).collect();
        for session in sessions {
            if guard!("restore-sessions") {
                self.sessions.close(session);
            }
        }
        let clock_revision = if guard!("restore-clock") { revision_at(unix_time).get() } else { 0 };
        let unix_seconds = if guard!("restore-epoch") { unix_time.as_secs() } else { 0 };
        let (backup_epoch, backup_revision) = (self.state.epoch, self.state.revision);
        self.state.position = Some(position);
        self.state.membership = Some((position, membership));
        self.state.epoch = Epoch(unix_seconds.max(backup_epoch.get() + 1));
        if guard!("restore-revision") {
            self.state.revision =
                Revision(counter_after_restore(self.state.revision.get(), backup_epoch, clock_revision))
                    .max(revision_min);
        }
        self.add_journal_gap(backup_revision, unix_time);
        if guard!("restore-compaction") {
            self.state.compacted = self.state.revision;
        }
        if guard!("restore-ids") {
            self.state.last_lease =
                LeaseId(counter_after_restore(self.state.last_lease.get(), backup_epoch, clock_revision));
            self.state.last_session =
                SessionId(counter_after_restore(self.state.last_session.get(), backup_epoch, clock_revision));
        }
        let records = self.leases.take_dirty_records().chain(self.sessions.take_dirty_records()).collect();
        Submission { changes: Default::default(), records, kept: Vec::new(), state: self.state.clone() }
    }
}

/// The value from which a counter (the revision, or the last lease or session ID) continues after a restore. `last` is
/// its value in the backup, and `clock_revision` is [`revision_at`] the time of the restore.
fn counter_after_restore(last: u64, backup_epoch: Epoch, clock_revision: u64) -> u64 {
    if is_clock_ahead(clock_revision, last) {
        return clock_revision;
    }
    reached!("restore/clock-behind");
    if !guard!("restore-gap") {
        return last;
    }
    // The clock is wrong, or the counter was imported, as etcd's lease IDs are. Jump by a fixed gap instead, and add
    // the time since the backup's epoch began, so that a later restore of a backup of that epoch still ends up above an
    // earlier restore. The time is added only if the result stays well within etcd's signed IDs.
    let with_gap = last.saturating_add(REVISION_GAP);
    let with_gap_and_epoch_age =
        with_gap.saturating_add(clock_revision.saturating_sub(revision_at_epoch_start(backup_epoch)));
    if with_gap_and_epoch_age < CLIENT_CHOSEN_LEASE_ID_MAX - REVISION_GAP { with_gap_and_epoch_age } else { with_gap }
}

/// Whether a counter can jump from `last` to `clock_revision`, a result of [`revision_at`]. The clock must be ahead of the
/// counter, and plausible: a clock that was never set starts in 1970, and gives a value below the gap.
pub(crate) fn is_clock_ahead(clock_revision: u64, last: u64) -> bool {
    clock_revision > last.max(REVISION_GAP)
}

fn revision_at_epoch_start(epoch: Epoch) -> u64 {
    revision_at(Duration::from_secs(epoch.get())).get()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pre_bump_revision_is_detected_for_small_and_large_revisions() {
        // `before` is the revision in the backup. Clients have seen 10 more, and the operator bumps by a million.
        for before in [5, 20 * REVISION_GAP] {
            let mut store = Store::default();
            store.state.revision = Revision(before + 1_000_000);
            store.state.epoch = epoch_after_revision_bump(store.state.revision);
            assert!(!store.is_revision_after_last_restore(Revision(before + 10)), "{before}");
        }
    }

    #[test]
    fn restored_revision_has_at_most_14_digits() {
        // In 2026 and in 2050.
        for seconds in [1_767_225_600, 2_524_608_000] {
            let revision = counter_after_restore(1, Epoch(0), revision_at(Duration::from_secs(seconds)).get());
            assert!((2 * REVISION_GAP..10_u64.pow(14)).contains(&revision), "{revision}");
        }
    }
}
