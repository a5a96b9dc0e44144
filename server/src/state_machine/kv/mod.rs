//! The key-value state machine: MVCC keys, transactions, and reads at the current or a past revision.
//!
//! [`Store`] is the current state, in memory. It is deterministic: it takes an entry, and returns responses and
//! changes. It includes leases and sessions, which expire by the store time in the entries. [`KvStateMachine`] exposes
//! the store to readers, and submits its changes to the history (the MVCC versions on disk) in
//! [`storage`](crate::storage::versions). Nothing here reads a clock or depends on Raft, gRPC or RocksDB;
//! linearizability is up to the caller.

mod access;
mod apply;
mod budget;
mod change_cache;
mod collector;
mod command;
mod cost;
mod counter;
mod epoch;
mod error;
mod etcd_range;
mod etcd_txn;
mod hash;
mod importer;
#[cfg(simulation)]
mod inspection;
mod interval;
mod invariants;
mod journal;
mod key_access;
mod keys;
mod leases;
mod level;
mod machine;
mod node_items;
mod page;
mod past;
mod past_page;
mod read;
mod reply_cache;
mod revision_writer;
mod session_table;
mod sessions;
mod slow_entries;
mod store;
#[cfg(test)]
mod tests;
mod validation;

pub use access::{AccessError, Denied};
pub(crate) use access::{AuthStore, KeyPermission, Principal, ROOT, RequiredPermission};
pub(crate) use budget::{borrowed_key_value, check_response_size, key_only, key_value};
pub(crate) use collector::{CollectedRange, ReadMemoryBudget};
pub(crate) use cost::{key_of_put, lease_revoked_by};
#[doc(hidden)]
pub use epoch::{REVISION_GAP, revision_at};
pub(crate) use epoch::{epoch_after_revision_bump, is_clock_ahead};
pub(crate) use error::ReadError;
pub use error::{KeyText, KvError};
pub(crate) use etcd_range::names_one_key;
pub(crate) use hash::STATE_HASH_KIND;
pub(crate) use importer::StoreImporter;
#[cfg(simulation)]
pub use inspection::{Applied, ON_APPLIED};
pub(crate) use interval::KeyInterval;
pub use journal::HistoryError;
pub(crate) use journal::HistoryQuery;
pub(crate) use key_access::{AccessesKeys, KeyAccess, KeyOrRange, any_key_access, key_accesses_of};
pub(crate) use leases::LeaseView;
pub(crate) use level::required_feature_level;
pub use machine::KvStateMachine;
pub(crate) use machine::{ReadPoint, SNAPSHOT_VERSIONS_DIRECTORY, read_without_opening, verify_snapshot};
pub(crate) use page::RangePage;
pub(crate) use past::{PastRevision, PastStore};
pub(super) use session_table::SessionTable;
#[doc(hidden)]
pub use store::Store;
pub(crate) use validation::*;
