//! Checks the claims of leadership that applications in other processes print.

use std::collections::BTreeSet;
use std::time::Duration;

/// For how long an application in another process believed that it leads in a term, by the monotonic clock that all
/// processes of a machine share: certainly from `first` on, and still at some time after `last`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The source of the belief: one of [`IS_LEADER`](Self::IS_LEADER), [`NOTIFIER`](Self::NOTIFIER),
    /// [`LEASE`](Self::LEASE).
    pub by: String,
    /// The term.
    pub term: u64,
    /// When the first check with this result had ended.
    pub first: Duration,
    /// When the last check with this result began.
    pub last: Duration,
}

impl Claim {
    /// `is_leader()`.
    pub const IS_LEADER: &str = "is_leader";
    /// The value of the notifier. After a pause of the process, it may be outdated for a moment.
    pub const NOTIFIER: &str = "notifier";
    /// A lease read that was answered.
    pub const LEASE: &str = "lease";

    /// The claim as a line of the application's output.
    #[must_use]
    pub fn line(&self) -> String {
        format!("claim {} {} {} {}", self.by, self.term, self.first.as_nanos(), self.last.as_nanos())
    }

    /// The claims in an application's output.
    pub fn all(output: &str) -> impl Iterator<Item = Self> + '_ {
        output.lines().filter_map(|line| {
            let (by, numbers) = line.strip_prefix("claim ")?.split_once(' ')?;
            let mut numbers = numbers.split(' ').map_while(|number| number.parse::<u64>().ok());
            let term = numbers.next()?;
            let [first, last] = [numbers.next()?, numbers.next()?].map(Duration::from_nanos);
            Some(Self { by: by.to_owned(), term, first, last })
        })
    }

    /// Whether this claim lasted until after one of a later term had begun: then two nodes believed that they lead.
    #[must_use]
    pub fn outlives(&self, successor: &Self) -> bool {
        self.term < successor.term && self.last > successor.first
    }

    /// Checks that no two of these overlap, and that the leader has changed at least `changes` times.
    ///
    /// # Panics
    /// When two claims overlap, or the leader has changed too rarely.
    pub fn check(claims: &[Self], changes: usize) {
        let terms: BTreeSet<u64> = claims.iter().map(|claim| claim.term).collect();
        assert!(terms.len() > changes, "hardly anybody led: {claims:?}");
        for claim in claims {
            for other in claims {
                assert!(!claim.outlives(other), "two believed to lead: {claim:?} and {other:?}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_after_its_successor_is_found_and_one_before_is_not() {
        let claim = |term, first, last| {
            let [first, last] = [first, last].map(Duration::from_nanos);
            Claim { by: Claim::LEASE.to_owned(), term, first, last }
        };
        let text = [claim(3, 10, 20).line(), "something else".to_owned(), claim(5, 30, 40).line()].join("\n");
        let claims: Vec<_> = Claim::all(&text).collect();
        assert_eq!(claims, [claim(3, 10, 20), claim(5, 30, 40)]);
        assert!(!claims[0].outlives(&claims[1]) && !claims[1].outlives(&claims[0]));
        assert!(claim(3, 10, 31).outlives(&claims[1]));
        assert!(!claim(5, 10, 35).outlives(&claims[1]), "a term has one leader");
    }
}
