//! How many voters a decision needs.

use std::collections::BTreeSet;

/// A majority of a number of voters.
#[derive(Clone, Copy, Debug)]
pub struct Quorum {
    size: usize,
}

impl Quorum {
    /// The quorum of this many voters.
    #[must_use]
    pub fn of(voters: usize) -> Self {
        Self { size: voters / 2 + 1 }
    }

    /// The fewest voters that reach it.
    #[must_use]
    pub fn size(self) -> usize {
        self.size
    }

    /// Whether this many of the voters are enough.
    #[must_use]
    pub fn is_reached_by(self, count: usize) -> bool {
        count >= self.size
    }

    /// Whether the IDs that count are a quorum of each set of voters. Joint consensus has two sets.
    pub fn is_reached_in(voter_sets: &[BTreeSet<u32>], counts: impl Fn(u32) -> bool) -> bool {
        voter_sets.iter().all(|set| Self::of(set.len()).is_reached_by(set.iter().filter(|id| counts(**id)).count()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joint_consensus_needs_more_than_half_of_both_sets() {
        let sets = [[1, 2, 3].into(), [2, 3, 4, 5].into()];
        let is_reached = |ids: &[u32]| Quorum::is_reached_in(&sets, |id| ids.contains(&id));
        assert!(is_reached(&[2, 3, 4]));
        assert!(!is_reached(&[1, 2, 3]));
        assert!(!is_reached(&[3, 4, 5]));
    }
}
