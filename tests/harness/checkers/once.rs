//! Checks that every write was applied as often as its caller was told: an acknowledged one once and at the revision in
//! its answer, one that failed for certain never, one with an unknown outcome at most once. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::checkers::history::{Operation, Outcome};
use crate::checkers::reference::ReferenceHistory;

/// Compares the writes with the history of the keys below `prefix`, which no other client may write. No two writes may
/// have the same value.
///
/// # Errors
/// The first write that was applied otherwise.
pub fn check(operations: &[Operation], prefix: &str, reference: &ReferenceHistory) -> Result<(), String> {
    let mut values: BTreeMap<(u64, &[u8]), Option<&[u8]>> = BTreeMap::new();
    let mut written: BTreeSet<&[u8]> = BTreeSet::new();
    for change in reference.changes().iter().filter(|change| change.key.starts_with(prefix.as_bytes())) {
        let value = change.after.as_ref().map(|after| &after.value[..]);
        values.insert((change.revision, &change.key), value);
        if value.is_some_and(|value| !written.insert(value)) {
            return Err(format!("{:?} was written twice, again at revision {}", change.after, change.revision));
        }
    }
    let mut unexplained = written.clone();
    for operation in operations {
        for (key, value) in &operation.write {
            let value = value.as_ref().map(String::as_bytes);
            let found = values.get(&(operation.revision, key.as_bytes()));
            // A deletion that found nothing leaves no trace, and neither does a failed comparison.
            let acknowledged = operation.outcome == Outcome::Ok && operation.succeeded;
            let without_trace = value.is_none() && !matches!(operation.observed.get(key), Some(Some(_)));
            if acknowledged && !without_trace && found != Some(&value) {
                return Err(format!("{operation:?} was acknowledged, and the history has {found:?}"));
            }
            let rejected =
                operation.outcome == Outcome::NotApplied || operation.outcome == Outcome::Ok && !acknowledged;
            if rejected && value.is_some_and(|value| written.contains(value)) {
                return Err(format!("{operation:?} was not applied, and the history has its value"));
            }
            if let Some(value) = value {
                unexplained.remove(value);
            }
        }
    }
    unexplained.first().map_or(Ok(()), |value| Err(format!("nobody wrote {:?}", String::from_utf8_lossy(value))))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::checkers::history::{Answer, Recorder};
    use crate::checkers::reference::State;
    use crate::checkers::reference::tests::put as change;

    /// A put of this value, and how it ended: with a revision, or the outcome of its failure.
    type Put = (&'static str, Result<u64, Outcome>);

    fn verdict(puts: &[Put], written: &[&'static str]) -> Result<(), String> {
        let mut changes = Vec::new();
        for (revision, value) in (1..).zip(written) {
            changes.push(change(&changes, revision, "key", value));
        }
        let mut recorder = Recorder::new(0, Instant::now());
        for (value, result) in puts {
            let mut put = recorder.begin("put");
            put.write.insert("key".to_owned(), Some((*value).to_owned()));
            recorder.end(put, result.map(Answer::at));
        }
        check(&recorder.into_operations(), "", &ReferenceHistory::new(0, State::new(), changes).unwrap())
    }

    #[test]
    fn puts_applied_as_they_were_answered_pass() {
        let (unknown, rejected) = (Err(Outcome::Unknown), Err(Outcome::NotApplied));
        let puts = [("1", Ok(1)), ("2", unknown), ("3", unknown), ("4", rejected), ("5", Ok(3))];
        verdict(&puts, &["1", "2", "5"]).unwrap();
    }

    #[test]
    fn a_put_that_was_applied_otherwise_is_caught() {
        for result in [Ok(1), Err(Outcome::Unknown), Err(Outcome::NotApplied)] {
            assert!(verdict(&[("1", result)], &["1", "1"]).unwrap_err().contains("twice"));
        }
        for result in [Err(Outcome::NotApplied), Ok(2), Ok(7)] {
            verdict(&[("1", result), ("2", Ok(2))], &["1", "2"]).unwrap_err();
        }
        verdict(&[("1", Ok(1)), ("3", Ok(2))], &["1"]).unwrap_err();
        assert!(verdict(&[("2", Ok(2))], &["1", "2"]).unwrap_err().contains("nobody wrote"));
    }
}
