//! The MVCC history of the key-value store: every version of every key since the last compaction, and the store's state
//! after the latest change.
//!
//! Changes are written asynchronously ([`VersionStore::submit`] returns once they are queued), and become durable later
//! still. A *submission* holds the effects of one log entry. After a crash, the directory holds a prefix of the
//! submissions, together with the [`StoreState`] of exactly the last one. This module does not interpret changes: the
//! state machine assigns revisions and versions.
//!
//! - Interface: `store` is the entry point. `submission` defines its input, in which a `Record` is a stored lease,
//!   session, user or role. `key_version` defines one version of a key, and the change that creates it.
//! - Format: `database` opens RocksDB, and `encoding` defines its keys and values.
//! - Writing: `write_behind` queues submissions, `batch` encodes them, `table` writes SST files, and `cleaner`
//!   garbage-collects compacted versions.
//! - Reading: `cursor` reads keys as of one revision, `history` reads changes in revision order, `changes_by_key` reads
//!   the changes of a narrow key range, and `loader` loads the current keys at startup.
//! - History rules: `journal` stores the changes that they keep, and `newest_first` reads pages of changes.
//! - Snapshots: `generations` installs a snapshot by replacing the history's directory. Each numbered directory is a
//!   *generation*.
//! - Export: `ordered` reads a RocksDB checkpoint in revision order, with the external merge sort in `sorter`.
//! - Corruption: `verification` checks a checkpoint, and `corruption` remembers that a reader has found corrupt data.

mod batch;
mod changes_by_key;
mod cleaner;
mod corruption;
mod cursor;
mod database;
mod encoding;
mod generations;
mod history;
mod journal;
mod key_version;
mod loader;
mod newest_first;
mod ordered;
mod sorter;
mod store;
mod submission;
mod summary;
mod table;
#[cfg(test)]
mod tests;
mod verification;
mod write_behind;

pub(crate) use corruption::CorruptionFlag;
pub use cursor::{Cursor, ScanOrder};
pub(crate) use generations::{copy_current_generation, install, is_installed_generation};
pub(crate) use history::{ChangesPage, ChangesQuery};
pub use journal::KeptChange;
pub(crate) use journal::Origin;
pub use key_version::{Change, KeyVersion, VersionNumbers};
pub(crate) use key_version::{is_mass_deletion, prefix, split_by_revision};
pub(crate) use newest_first::{ChangePosition, ChangeReader, ChangeSearch, ChangeSource};
pub(crate) use ordered::CheckpointReader;
pub(crate) use sorter::SortedRuns;
pub use store::VersionStore;
pub use submission::{Record, RecordKey, RecordValue, StoreState, Submission};
pub(crate) use summary::read_summary;
#[cfg(test)]
pub(crate) use tests::corrupt_first_kept_change;
pub(crate) use verification::{is_history_directory, verify_checkpoint};
