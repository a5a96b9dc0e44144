//! Checks the runs of one scheduled job, and what its losers were told. Pure.

use std::time::SystemTime;

use d_engine_client::{FencingToken, SkipReason};

/// A claim that was won.
#[derive(Clone, Copy, Debug)]
pub struct Win {
    /// The time that the replica asked for.
    pub scheduled: SystemTime,
    /// Its token, which orders the wins.
    pub token: FencingToken,
    /// Whether the cluster has confirmed its result.
    pub is_finished: bool,
}

/// A claim that was skipped.
#[derive(Clone, Copy, Debug)]
pub struct Skip {
    /// The time that the replica asked for.
    pub scheduled: SystemTime,
    /// The reason that it was given.
    pub reason: SkipReason,
    /// The scheduled time and the token of the last run, as it was told them.
    pub last: (SystemTime, FencingToken),
}

/// Checks that no time was won after a later one, and none twice unless an unfinished run was taken over. Returns the
/// number of takeovers.
///
/// # Errors
/// Claims that contradict each other.
pub fn check(mut wins: Vec<Win>, skips: &[Skip], allows_takeover: bool) -> Result<usize, String> {
    wins.sort_by_key(|win| win.token);
    let mut takeovers = 0;
    for pair in wins.windows(2) {
        let (one, next) = (pair[0], pair[1]);
        if next.scheduled < one.scheduled {
            return Err(format!("an earlier time was won after a later one: {one:?}, then {next:?}"));
        }
        if next.scheduled == one.scheduled {
            if !allows_takeover || one.is_finished || next.token == one.token {
                return Err(format!("one time was won twice: {one:?}, and {next:?}"));
            }
            takeovers += 1;
        }
    }
    for skip in skips {
        let (scheduled, token) = skip.last;
        let is_justified = match skip.reason {
            SkipReason::Taken => scheduled == skip.scheduled,
            SkipReason::Superseded => scheduled > skip.scheduled,
            // A takeover is also held up by the key of an earlier run.
            SkipReason::Running => scheduled <= skip.scheduled,
        };
        // A winner whose response was lost is not among the wins.
        let winner = wins.binary_search_by_key(&token, |win| win.token).ok().map(|index| wins[index]);
        if !is_justified || winner.is_some_and(|winner| winner.scheduled != scheduled) {
            return Err(format!("a loser was misinformed: {skip:?}, with the winner {winner:?}"));
        }
    }
    Ok(takeovers)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    fn win(second: u64, token: &str, is_finished: bool) -> Win {
        Win { scheduled: UNIX_EPOCH + Duration::from_secs(second), token: token.parse().unwrap(), is_finished }
    }

    #[test]
    fn only_an_unfinished_run_may_be_repeated_and_only_by_a_takeover() {
        let repeated = |is_finished| vec![win(2, "0.9", true), win(1, "0.1", is_finished), win(1, "0.5", true)];
        assert_eq!(check(repeated(false), &[], true), Ok(1));
        assert!(check(repeated(false), &[], false).unwrap_err().contains("twice"));
        assert!(check(repeated(true), &[], true).unwrap_err().contains("twice"));
        assert!(check(vec![win(2, "0.1", false), win(1, "0.2", true)], &[], true).unwrap_err().contains("earlier"));
    }

    #[test]
    fn a_wrong_reason_or_winner_is_found() {
        let (first, second) = (win(1, "0.1", true), win(2, "0.2", true));
        let told =
            |reason, last| check(vec![first, second], &[Skip { scheduled: first.scheduled, reason, last }], false);
        assert_eq!(told(SkipReason::Superseded, (second.scheduled, second.token)), Ok(0));
        assert!(told(SkipReason::Taken, (second.scheduled, second.token)).is_err());
        assert!(told(SkipReason::Taken, (first.scheduled, second.token)).is_err());
    }
}
