//! Named points in operations that must survive a crash, so that tests can interrupt them there.
//!
//! Outside of tests, nothing happens at a crash point. In a unit test, it can return an error, which leaves the disk as
//! a crash would; so an operation with crash points has to clean up when it starts the next time, not when it fails.
//! With the feature `fault-points`, the process of a test can be killed there.

use super::StorageError;

/// Reaches a crash point.
///
/// # Errors
/// Only in tests.
#[cfg_attr(not(any(test, fault_points)), expect(clippy::unnecessary_wraps, reason = "tests have it fail"))]
pub(crate) fn reach(point: &'static str) -> Result<(), StorageError> {
    #[cfg(fault_points)]
    crate::faults::kill_process_if_armed(point);
    #[cfg(test)]
    tests::pass(point)?;
    #[cfg(not(any(test, fault_points)))]
    let _ = point;
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::RefCell;

    use super::*;

    thread_local! {
        /// How many more crash points this thread may pass, and the points that it has passed.
        static STATE: RefCell<(usize, Vec<&'static str>)> = const { RefCell::new((usize::MAX, Vec::new())) };
    }

    pub(super) fn pass(point: &'static str) -> Result<(), StorageError> {
        STATE.with_borrow_mut(|(left, passed)| {
            if *left == 0 {
                let message = "this test ends here".to_owned();
                return Err(StorageError::Io { action: "pass", path: point.into(), message });
            }
            *left -= 1;
            passed.push(point);
            Ok(())
        })
    }

    /// Runs `work` on this thread, and lets it fail at the crash point after `passing` others. Returns its result and
    /// the crash points it passed.
    pub(crate) fn interrupted<T>(passing: usize, work: impl FnOnce() -> T) -> (T, Vec<&'static str>) {
        STATE.set((passing, Vec::new()));
        let result = work();
        (result, STATE.replace((usize::MAX, Vec::new())).1)
    }
}
