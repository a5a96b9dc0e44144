//! Fencing tokens: a resource rejects a holder whose token is smaller than the greatest it has seen.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use d_engine_proto::{Epoch, Revision};

/// A fencing token, which orders the holders of a lock or the leaders of an election. A later holder has a greater
/// token.
///
/// A process cannot be certain that it still holds a lock when its request reaches a resource: it may have been paused
/// long enough for another client to acquire the lock. The holder therefore sends its token with each request, and the
/// resource remembers the greatest token and rejects smaller ones. The tokens for one name increase from holder to
/// holder, even across a restore of the cluster.
///
/// A token prints as one integer, its revision, which fits a signed 64-bit column. Tokens compare by revision alone,
/// because a restore makes the revision jump ahead. The parser also accepts `epoch.revision`, which releases up to 0.8.0
/// printed.
///
/// ```
/// use d_engine_client::{Epoch, FencingToken, Revision};
///
/// let earlier = FencingToken { epoch: Epoch(1), revision: Revision(9) };
/// let later: FencingToken = "10".parse().unwrap();
/// assert!(earlier < later);
/// assert_eq!(earlier.to_string(), "9");
/// ```
#[derive(Clone, Copy, Debug)]
pub struct FencingToken {
    /// Restore epoch of the cluster: 0 at first, raised by each restore from a snapshot. Comparisons ignore it, and it
    /// is 0 in a token that was parsed from one integer.
    pub epoch: Epoch,
    /// Revision at which the holder joined the queue.
    pub revision: Revision,
}

impl PartialEq for FencingToken {
    fn eq(&self, other: &Self) -> bool {
        self.revision == other.revision
    }
}

impl Eq for FencingToken {}

impl PartialOrd for FencingToken {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for FencingToken {
    fn cmp(&self, other: &Self) -> Ordering {
        self.revision.cmp(&other.revision)
    }
}

impl Hash for FencingToken {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.revision.hash(state);
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.revision.get().fmt(f)
    }
}

/// The error returned when a string is not a valid fencing token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidFencingToken(String);

impl fmt::Display for InvalidFencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} is not a fencing token: expected an integer, such as 42", self.0)
    }
}

impl std::error::Error for InvalidFencingToken {}

impl FromStr for FencingToken {
    type Err = InvalidFencingToken;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // The standard parser would accept a sign.
        let number =
            |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok()).flatten();
        let (epoch, revision) = text.split_once('.').unwrap_or(("0", text));
        let parsed = number(epoch)
            .zip(number(revision))
            .map(|(epoch, revision)| Self { epoch: Epoch(epoch), revision: Revision(revision) });
        parsed.ok_or_else(|| InvalidFencingToken(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_prints_and_compares_as_its_revision() {
        let token = |epoch, revision| FencingToken { epoch: Epoch(epoch), revision: Revision(revision) };
        let ascending = [token(0, 0), token(2, 9), token(0, 10), token(1, u64::MAX)];
        assert!(ascending.is_sorted_by(|earlier, later| earlier < later));
        for token in ascending {
            assert_eq!(token.to_string(), token.revision.to_string());
            assert!(std::collections::HashSet::from([token]).contains(&token.to_string().parse().unwrap()));
        }
    }

    #[test]
    fn the_form_with_an_epoch_is_parsed() {
        let token: FencingToken = "3.42".parse().unwrap();
        assert_eq!((token.epoch, token.revision), (Epoch(3), Revision(42)));
    }

    #[test]
    fn malformed_fencing_tokens_are_refused() {
        for text in ["", "+1", "1.", ".1", "1.2.3", "-1.2", "1.+2", " 1.2", "1.99999999999999999999", "a.b"] {
            assert_eq!(text.parse::<FencingToken>(), Err(InvalidFencingToken(text.to_owned())), "{text:?}");
        }
    }
}
