//! Loads the newest version of every key from the MVCC history on disk, as a node does when it starts or installs a
//! snapshot.
//!
//! Most of the loading time goes to reading blocks and to page faults in the new memory. So the keys are divided into
//! intervals of about equal size on disk, and each is read by a thread of its own.

use std::{iter, panic, thread};

use d_engine_proto::Revision;

use super::KeyVersion;
use super::cursor::Cursor;
use super::database::Database;
use crate::storage::StorageError;

/// The smallest key interval, in bytes on disk, that is worth its own thread.
const INTERVAL_BYTES_MIN: u64 = 16 << 20;
/// The maximum number of reader threads. More threads would only wait for the thread that builds the store. The
/// simulation is single-threaded.
const THREADS_MAX: u64 = if cfg!(simulation) { 1 } else { 8 };
/// The maximum length of a boundary, the key at which an interval begins. Keys with a longer common prefix are
/// therefore read by the same thread.
const BOUNDARY_BYTES_MAX: usize = 256;

/// Calls `consume` with the newest version of every existing key, in ascending order. The reader threads drop the
/// versions that `keep` rejects.
pub(super) fn load(
    database: &Database,
    keep: &(impl Fn(&KeyVersion) -> bool + Sync),
    consume: impl FnMut(KeyVersion),
) -> Result<(), StorageError> {
    let cores = thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let interval_count =
        (database.estimate_version_bytes(&[], None) / INTERVAL_BYTES_MIN).min(cores).clamp(1, THREADS_MAX);
    load_in_parallel(database, &boundaries(database, interval_count), keep, consume)
}

/// Starts a thread at each boundary. This thread reads the first interval, and any for which no thread can be started.
/// The `boundaries` are the keys at which the second and later intervals begin.
pub(super) fn load_in_parallel(
    database: &Database,
    boundaries: &[Vec<u8>],
    keep: &(impl Fn(&KeyVersion) -> bool + Sync),
    mut consume: impl FnMut(KeyVersion),
) -> Result<(), StorageError> {
    let read_interval = |index: usize| {
        let start = index.checked_sub(1).map_or(&[][..], |before| &boundaries[before]);
        let end = boundaries.get(index).map(Vec::as_slice);
        // Read at the greatest possible revision. A version newer than the store's revision is corruption, which the
        // caller can only notice if it gets that version.
        let mut cursor = Cursor::uncached(database, start, end, Revision(u64::MAX));
        iter::from_fn(move || cursor.advance().transpose()).filter(move |result| result.as_ref().map_or(true, keep))
    };
    thread::scope(|scope| {
        let start_reader = |index| {
            let read = move || read_interval(index).collect::<Result<Vec<_>, _>>();
            thread::Builder::new().name("kv-load".into()).spawn_scoped(scope, read).ok()
        };
        // One element per interval. `None`: no thread was started for it, so this thread reads it.
        let readers: Vec<_> = iter::once(None).chain((1..=boundaries.len()).map(start_reader)).collect();
        for (index, reader) in readers.into_iter().enumerate() {
            match reader {
                Some(reader) => {
                    reader
                        .join()
                        .unwrap_or_else(|panic| panic::resume_unwind(panic))?
                        .into_iter()
                        .for_each(&mut consume);
                }
                None => read_interval(index).try_for_each(|version| version.map(&mut consume))?,
            }
        }
        Ok(())
    })
}

/// Ascending keys that divide the versions into at most `interval_count` parts. A wrong estimate costs only time.
pub(super) fn boundaries(database: &Database, interval_count: u64) -> Vec<Vec<u8>> {
    let interval_bytes = database.estimate_version_bytes(&[], None) / interval_count;
    let mut keys: Vec<_> =
        (1..interval_count).map(|index| key_at_offset(database, index * interval_bytes, interval_bytes / 32)).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

/// Finds a key such that the versions of all smaller keys take `bytes` on disk, or up to `tolerance` less. The key is
/// built byte by byte: a binary search finds the greatest next byte with which the estimate stays within `bytes`.
fn key_at_offset(database: &Database, bytes: u64, tolerance: u64) -> Vec<u8> {
    let mut key = Vec::new();
    while key.len() < BOUNDARY_BYTES_MAX && database.estimate_version_bytes(&[], Some(&key)) + tolerance < bytes {
        let fits = |byte: &u8| database.estimate_version_bytes(&[], Some(&[&key[..], &[*byte]].concat())) <= bytes;
        key.push((0..u8::BITS).rev().fold(0, |byte, bit| Some(byte | 1 << bit).filter(fits).unwrap_or(byte)));
    }
    key
}
