//! Tracks the members that catch up from a snapshot, so that the leader retains the log after that snapshot. Otherwise
//! this could happen, where the numbers are log indexes:
//! ```text
//! member    installs the snapshot at 100, which takes a minute
//! leader    builds one at 200, and purges the log
//! member    needs entry 101, gets the snapshot at 200, and so on forever
//! ```
//! A member is tracked while it receives and installs the snapshot, and then while its lag shrinks. Lag is measured in
//! rounds (Raft dissertation, 4.2.1): each round replicates the entries that were missing when it began. Once a round
//! has no fewer entries than the previous round, the member has caught up, or will never catch up from the log.

use std::collections::BTreeMap;

use d_engine_common::guard;
use parking_lot::Mutex;

use crate::clock::Moment;
use crate::limits::{HELD_LOG_TIME_MIN, SNAPSHOT_TRANSFER_PAUSE_MAX};

#[derive(Default)]
pub(crate) struct SnapshotCatchUpTracker(Mutex<BTreeMap<u32, CatchUp>>);

#[derive(Default)]
struct CatchUp {
    /// The member stays tracked while any transfer is open, however long, because an installation reports no progress.
    open_transfers: usize,
    /// The furthest position that any transfer reached: the snapshot's log index, the number of one of its files, and
    /// an offset in that file. Transfers that keep failing before that position do not count as progress.
    furthest_received: (u64, u32, u64),
    /// Without further progress or an open transfer, the member is tracked until this time.
    expires: Moment,
    /// `None` until the snapshot is installed.
    round: Option<Round>,
}

struct Round {
    /// The member's match index when it last advanced.
    matched: u64,
    /// The index that ends the round: the leader's last index when the round began, or the snapshot's index at first.
    last_index: u64,
    /// How many entries the member lacked when the round began. `u64::MAX` in the first round, so that any lag at its
    /// end counts as shrinking.
    lag: u64,
}

impl SnapshotCatchUpTracker {
    pub(crate) fn begin_transfer(&self, member: u32, index: u64) -> OpenTransfer<'_> {
        let mut members = self.0.lock();
        let catch_up = members.entry(member).or_default();
        catch_up.open_transfers += 1;
        catch_up.round = None;
        OpenTransfer { catch_ups: self, member, index, has_advanced: false }
    }

    /// Drops the members that have caught up or make no progress, and returns whether any member is left. `matched`
    /// returns a member's match index, if this node replicates to that member.
    pub(crate) fn prune_and_check_any_left(
        &self,
        now: Moment,
        last_index: u64,
        matched: impl Fn(u32) -> Option<u64>,
    ) -> bool {
        let mut members = self.0.lock();
        if !guard!("catch-up-log") {
            return members.values().any(|catch_up| catch_up.round.is_none() && now < catch_up.expires);
        }
        members.retain(|id, catch_up| {
            catch_up.open_transfers > 0 || matched(*id).is_some_and(|index| catch_up.continues(now, last_index, index))
        });
        !members.is_empty()
    }
}

impl CatchUp {
    /// Records the member's match index, and returns whether the member is still catching up. Each advance retains the
    /// log for another `HELD_LOG_TIME_MIN`.
    fn continues(&mut self, now: Moment, last_index: u64, matched: u64) -> bool {
        if let Some(round) = self.round.as_mut().filter(|round| matched > round.matched) {
            round.matched = matched;
            self.expires = now + HELD_LOG_TIME_MIN;
            if matched >= round.last_index {
                let lag = last_index.saturating_sub(matched);
                if lag == 0 || lag >= round.lag {
                    return false;
                }
                *round = Round { matched, last_index, lag };
            }
        }
        now < self.expires
    }
}

pub(crate) struct OpenTransfer<'a> {
    catch_ups: &'a SnapshotCatchUpTracker,
    member: u32,
    /// The last log index that the snapshot covers.
    index: u64,
    /// Whether this attempt got further than all earlier attempts. If so, the member gets time to resume it.
    has_advanced: bool,
}

impl OpenTransfer<'_> {
    pub(crate) fn record_received_up_to(&mut self, file: u32, offset: u64) {
        self.catch_ups.0.lock().entry(self.member).and_modify(|catch_up| {
            if catch_up.furthest_received < (self.index, file, offset) {
                catch_up.furthest_received = (self.index, file, offset);
                catch_up.expires = Moment::now() + SNAPSHOT_TRANSFER_PAUSE_MAX;
                self.has_advanced = true;
            }
        });
    }

    pub(crate) fn record_installed(self) {
        self.catch_ups.0.lock().entry(self.member).and_modify(|catch_up| {
            catch_up.round = Some(Round { matched: 0, last_index: self.index, lag: u64::MAX });
            catch_up.expires = Moment::now() + HELD_LOG_TIME_MIN;
        });
    }
}

impl Drop for OpenTransfer<'_> {
    fn drop(&mut self) {
        self.catch_ups.0.lock().entry(self.member).and_modify(|catch_up| {
            catch_up.open_transfers -= 1;
            if self.has_advanced {
                catch_up.expires = catch_up.expires.max(Moment::now() + SNAPSHOT_TRANSFER_PAUSE_MAX);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Whether the log is kept at each step, after a member has installed the snapshot at index 100. Steps are 20 s
    /// apart, and each is (the member's match index, the leader's last index).
    fn is_kept<const N: usize>(steps: [(u64, u64); N]) -> [bool; N] {
        let (catch_ups, mut now) = (SnapshotCatchUpTracker::default(), Moment::now());
        catch_ups.begin_transfer(2, 100).record_installed();
        steps.map(|(matched, last_index)| {
            now = now + Duration::from_secs(20);
            catch_ups.prune_and_check_any_left(now, last_index, |_| Some(matched))
        })
    }

    #[test]
    fn log_is_kept_during_and_briefly_after_partial_snapshot_transfer() {
        let (catch_ups, start) = (SnapshotCatchUpTracker::default(), Moment::now());
        let is_kept = |now| catch_ups.prune_and_check_any_left(now, 500, |_| Some(0));
        drop(catch_ups.begin_transfer(2, 100));
        assert!(!is_kept(start), "the member rejected the snapshot");
        let mut transfer = catch_ups.begin_transfer(2, 100);
        transfer.record_received_up_to(0, 7);
        assert!(is_kept(start + HOUR));
        drop(transfer);
        assert_eq!([start, start + HOUR].map(is_kept), [true, false]);
    }

    #[test]
    fn log_is_kept_until_the_member_has_caught_up() {
        assert_eq!(is_kept([(100, 500), (200, 700), (600, 800), (800, 800)]), [true, true, true, false]);
    }

    #[test]
    fn log_is_not_kept_for_a_member_that_hangs_or_falls_further_behind() {
        assert_eq!(is_kept([(100, 500); 3]), [true, true, false]);
        assert_eq!(is_kept([(100, 500), (300, 800), (500, 1100)]), [true, true, false]);
    }
}
