//! A resource protected by a lock, and a check of the lock: the resource remembers the greatest fencing token it has
//! seen, and the tenures of all holders of a lock or a semaphore are compared. Pure.

use std::fmt;
use std::time::Duration;

use d_engine_client::FencingToken;

/// A resource that accepts no token smaller than one it has seen.
#[derive(Clone, Debug, Default)]
pub struct Resource {
    accepted: Vec<(FencingToken, String)>,
    refused: usize,
}

/// The token was refused because of a greater one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fenced {
    /// The greatest token the resource has seen.
    pub by: FencingToken,
}

impl Resource {
    /// Writes under a token.
    ///
    /// # Errors
    /// `Fenced` if the resource has seen a greater one; nothing is written then.
    pub fn write(&mut self, token: FencingToken, what: impl Into<String>) -> Result<(), Fenced> {
        match self.accepted.last() {
            Some((greatest, _)) if *greatest > token => {
                self.refused += 1;
                Err(Fenced { by: *greatest })
            }
            _ => {
                self.accepted.push((token, what.into()));
                Ok(())
            }
        }
    }

    /// Everything that was written, in order.
    #[must_use]
    pub fn accepted(&self) -> &[(FencingToken, String)] {
        &self.accepted
    }

    /// How many writes were refused.
    #[must_use]
    pub fn refused(&self) -> usize {
        self.refused
    }
}

/// The time in which a holder rightly believed that it holds the lock: from the moment at which it was acquired to the
/// last check that reported it as held. By the monotonic clock of the machine, which all processes share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tenure {
    /// The holder, for people.
    pub holder: String,
    /// Its token.
    pub token: FencingToken,
    /// When it was acquired.
    pub acquired: Duration,
    /// The last check that reported it as held.
    pub held: Duration,
}

impl fmt::Display for Tenure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {:?} to {:?} with token {}", self.holder, self.acquired, self.held, self.token)
    }
}

/// Checks that at most one holder had the lock at each moment, and that later holders had greater tokens.
///
/// # Errors
/// Two tenures that contradict each other.
pub fn check(tenures: &[Tenure]) -> Result<(), String> {
    let mut ordered: Vec<&Tenure> = tenures.iter().collect();
    ordered.sort_by_key(|tenure| tenure.acquired);
    for pair in ordered.windows(2) {
        let (one, next) = (pair[0], pair[1]);
        if next.acquired <= one.held {
            return Err(format!("two hold the lock: {one}, and {next}"));
        }
        if next.token <= one.token {
            return Err(format!("a later holder has no greater token: {one}, then {next}"));
        }
    }
    Ok(())
}

/// Checks that a semaphore never had more than `permits` holders at once, and that no two holders had the same token.
/// Returns the greatest number of holders that it had at once.
///
/// # Errors
/// Tenures that contradict each other.
pub fn check_semaphore(tenures: &[Tenure], permits: usize) -> Result<usize, String> {
    let mut ordered: Vec<&Tenure> = tenures.iter().collect();
    ordered.sort_by_key(|tenure| tenure.token);
    if let Some(pair) = ordered.windows(2).find(|pair| pair[0].token == pair[1].token) {
        return Err(format!("two holders have the same token: {}, and {}", pair[0], pair[1]));
    }
    ordered.sort_by_key(|tenure| tenure.acquired);
    let (mut holders, mut most) = (Vec::<&Tenure>::new(), 0);
    for tenure in ordered {
        holders.retain(|holder| holder.held >= tenure.acquired);
        holders.push(tenure);
        if holders.len() > permits {
            let all: Vec<_> = holders.iter().map(ToString::to_string).collect();
            return Err(format!("{} hold a semaphore with {permits} permits: {}", all.len(), all.join("; ")));
        }
        most = most.max(holders.len());
    }
    Ok(most)
}

#[cfg(test)]
mod tests {
    use d_engine_client::{Epoch, Revision};

    use super::*;

    fn token(revision: u64) -> FencingToken {
        FencingToken { epoch: Epoch(0), revision: Revision(revision) }
    }

    fn tenure(revision: u64, acquired: u64, held: u64) -> Tenure {
        let (acquired, held) = (Duration::from_secs(acquired), Duration::from_secs(held));
        Tenure { holder: "planted".to_owned(), token: token(revision), acquired, held }
    }

    #[test]
    fn the_resource_refuses_who_was_overtaken() {
        let mut resource = Resource::default();
        resource.write(token(3), "a").unwrap();
        resource.write(token(3), "b").unwrap();
        resource.write(token(5), "c").unwrap();
        assert_eq!(resource.write(token(3), "d"), Err(Fenced { by: token(5) }));
        resource.write(token(5), "e").unwrap();
        let written: Vec<_> = resource.accepted().iter().map(|(_, what)| &**what).collect();
        assert_eq!((written, resource.refused()), (vec!["a", "b", "c", "e"], 1));
    }

    #[test]
    fn tenures_one_after_the_other_pass() {
        check(&[tenure(4, 5, 6), tenure(1, 0, 2), tenure(9, 7, 7)]).unwrap();
    }

    #[test]
    fn two_holders_at_once_are_caught() {
        assert!(check(&[tenure(1, 0, 5), tenure(2, 4, 6)]).unwrap_err().contains("two hold"));
        assert!(check(&[tenure(1, 0, 9), tenure(2, 4, 6)]).unwrap_err().contains("two hold"));
    }

    #[test]
    fn more_holders_than_permits_are_caught() {
        let mut tenures = vec![tenure(1, 0, 9), tenure(3, 1, 2), tenure(2, 3, 5), tenure(4, 6, 7)];
        assert_eq!(check_semaphore(&tenures, 2), Ok(2));
        tenures.push(tenure(5, 7, 8));
        assert!(check_semaphore(&tenures, 2).unwrap_err().contains("3 hold"));
        assert_eq!(check_semaphore(&tenures, 4), Ok(3));
        assert!(check_semaphore(&[tenure(1, 0, 1), tenure(1, 2, 3)], 2).unwrap_err().contains("same token"));
    }

    #[test]
    fn tokens_that_do_not_grow_are_caught() {
        assert!(check(&[tenure(2, 0, 1), tenure(2, 4, 6)]).unwrap_err().contains("no greater"));
        assert!(check(&[tenure(3, 0, 1), tenure(2, 4, 6)]).unwrap_err().contains("no greater"));
    }
}
