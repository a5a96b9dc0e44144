//! Named points in operations that must survive a crash, so that tests can interrupt them there.
//!
//! Outside of tests, nothing happens at a crash point. In a unit test, it can return an error, which leaves the disk as
//! a crash would; for that to hold, an operation with crash points must not clean up when it fails, but when it next
//! starts. With the feature `fault-points`, a test can have the server process killed at a crash point.

use super::StorageError;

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
        STATE.with_borrow_mut(|(passes_left, passed)| {
            if *passes_left == 0 {
                let message = "this test ends here".to_owned();
                return Err(StorageError::Io { action: "pass", path: point.into(), message });
            }
            *passes_left -= 1;
            passed.push(point);
            Ok(())
        })
    }

    /// Runs `work` on this thread. The first `passes` crash points succeed, and the next one fails. Returns the result
    /// and the crash points that succeeded.
    pub(crate) fn interrupted<T>(passes: usize, work: impl FnOnce() -> T) -> (T, Vec<&'static str>) {
        STATE.set((passes, Vec::new()));
        let result = work();
        (result, STATE.replace((usize::MAX, Vec::new())).1)
    }
}
