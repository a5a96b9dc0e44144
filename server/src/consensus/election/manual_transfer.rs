//! A leader that an operator has chosen ignores leader priorities for a while. Otherwise it would transfer leadership
//! back to a voter with a higher priority, and so undo the operator's choice.

use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::Moment;

pub(crate) const MANUAL_TRANSFER_HOLD: Duration = Duration::from_secs(300);

/// An operator's last choice of a leader.
#[derive(Debug, Default)]
pub(crate) struct ManualTransfer {
    /// On the old leader: its term, and the successor. The transfer request passes the choice on to the successor.
    requested: Mutex<Option<(u64, u32)>>,
    /// On the successor: the term in which it leads, and since when.
    chosen: Mutex<Option<(u64, Moment)>>,
}

impl ManualTransfer {
    pub(super) fn note_requested(&self, term: u64, successor: u32) {
        *self.requested.lock() = Some((term, successor));
    }

    pub(crate) fn is_requested(&self, term: u64, successor: u32) -> bool {
        *self.requested.lock() == Some((term, successor))
    }

    pub(crate) fn note_chosen(&self, term: u64, now: Moment) {
        *self.chosen.lock() = Some((term, now));
    }

    /// Whether this node, as the leader of `term`, still ignores priorities.
    pub(crate) fn holds(&self, term: u64, now: Moment) -> bool {
        self.chosen.lock().is_some_and(|(chosen_term, at)| chosen_term == term && now.since(at) < MANUAL_TRANSFER_HOLD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_transfer_hold_ends_with_term_or_timeout() {
        let (transfer, start) = (ManualTransfer::default(), Moment::default());
        assert!(!transfer.holds(7, start));
        transfer.note_chosen(7, start);
        assert!(transfer.holds(7, start + MANUAL_TRANSFER_HOLD / 2));
        assert!(!transfer.holds(8, start));
        assert!(!transfer.holds(7, start + MANUAL_TRANSFER_HOLD));
    }
}
