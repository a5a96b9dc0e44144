//! Retries operations during a shortage of file descriptors, which an application that embeds the node can cause at any
//! time.
//!
//! A file that could not be opened was not written, so the step can be repeated. No other error is retried: after a
//! failed write or fsync, the content of the file is unknown.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The retries add up to a minute. A longer shortage is probably a leak, which only a restart ends.
const RETRIES_MAX: u32 = 1200;
/// Enough for a RocksDB flush and the start of the compaction that may follow it.
const SPARE_DESCRIPTORS: usize = 8;

/// Runs `step`, and repeats it while it fails for lack of descriptors. Blocks.
pub(crate) fn retry_on_fd_exhaustion<T, E: Display>(mut step: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    for retries in 0..RETRIES_MAX {
        match step() {
            Err(error) if is_fd_exhaustion(&error) => {
                if retries == 0 {
                    tracing::warn!(%error, "storage is waiting for file descriptors; raise the open file limit (ulimit -n)");
                }
                #[expect(clippy::disallowed_methods, reason = "nothing announces a free descriptor")]
                std::thread::sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
    step()
}

/// Waits until a few descriptors are free, before a step in `directory` that cannot be retried: RocksDB rejects all
/// writes once it has failed to open a file. The descriptors are not reserved, so a shortage that begins during the
/// step is fatal. Blocks.
pub(super) fn wait_for_free_fds(directory: &Path) {
    if !cfg!(simulation) {
        // An error is ignored, because the caller's next step fails with the same cause.
        let _ = retry_on_fd_exhaustion(|| {
            (0..SPARE_DESCRIPTORS).map(|_| File::open(directory)).collect::<io::Result<Vec<_>>>()
        });
    }
}

/// Matches on the error text, which is all that RocksDB passes on. The second text is the wording of the musl C
/// library.
fn is_fd_exhaustion(error: &impl Display) -> bool {
    let text = error.to_string();
    text.contains("Too many open files") || text.contains("No file descriptors available")
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_fd_exhaustion_is_retried() {
        let mut results = [Err(Errno::MFILE), Err(Errno::NFILE), Err(Errno::IO), Ok(())].into_iter();
        assert_eq!(retry_on_fd_exhaustion(|| results.next().unwrap()), Err(Errno::IO));
    }
}
