//! The MVCC history of the key-value store: every version of every key since the last compaction, and the store's state
//! after the latest change.
//!
//! Changes are written asynchronously ([`VersionStore::submit`] returns once they are queued), and become durable later
//! still. After a crash, the directory holds a prefix of the [`Submission`]s, together with the [`StoreState`] of
//! exactly the last one. This module does not interpret changes: the state machine assigns revisions and versions.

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
mod state;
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
pub(crate) use verification::{is_versions_directory, verify_checkpoint};
