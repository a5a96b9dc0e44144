//! The key-value state machine: MVCC keys, transactions, and reads at the current or a past revision.
//!
//! [`Store`] is the current state, in memory. It is deterministic: it takes an entry, and returns responses and
//! changes. It includes leases and sessions, which expire by the store time in the entries. [`KvStateMachine`] exposes
//! the store to readers, and submits its changes to the history (the MVCC versions on disk) in
//! [`storage`](crate::storage::versions). Nothing here reads a clock or depends on Raft, gRPC or RocksDB;
//! linearizability is up to the caller.
//!
//! ```text
//! store, machine        `Store` and `KvStateMachine`
//! validation, command   check a request, and convert it into the store's own types
//! apply                 applies a log entry; `revision_writer` makes the writes of one command
//! keys, node_items      the B+ tree of the current keys, and its nodes
//! leases, interval      leases with their attached keys; intervals of keys
//! counter               keys whose value is an integer
//! access                RBAC; a `Principal` is a command's sender, which must hold a `RequiredPermission`
//! key_access            the keys that each operation reads and writes
//! sessions              deduplicate retries, with a `reply_cache` each; `session_table` wraps them for an
//!                       application's own state machine
//! read, page            execute reads and transactions, and paginate ranges
//! past, past_page       read at a past revision; a `ReadPoint` says whether a read is of the current store or the past
//! journal               history rules, the changes that they keep, and pages of the history
//! change_cache          the most recent changes, in memory
//! etcd_range, etcd_txn  etcd's `Range` and `Txn`; `names_one_key` tells whether a range can match only one key
//! collector             filters, sorts and limits the keys of an etcd range, within a `ReadMemoryBudget`
//! budget                limits the size of responses; `key_value` and its variants convert a key version to protobuf
//! cost, slow_entries    estimate the work of a command, and predict which entries are slow to apply
//! epoch                 after a restore from a backup, raises the revision past any that clients have seen.
//!                       `revision_at` derives the new revision from the time of the restore (the epoch). If the clock
//!                       cannot be used, the revision rises by at least `REVISION_GAP`
//! level                 the feature level (the set of commands of a release) that a member needs for a command
//! hash, invariants      detect divergence and corruption; `STATE_HASH_KIND` is the version of the hash algorithm
//! importer              builds a store from an imported history, such as etcd's
//! inspection            hooks for the simulation; `ON_APPLIED` is called after each entry
//! ```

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
pub(crate) use machine::{ReadPoint, SNAPSHOT_HISTORY_DIRECTORY, read_without_opening, verify_snapshot};
pub(crate) use page::RangePage;
pub(crate) use past::{PastRevision, PastStore};
pub(super) use session_table::SessionTable;
#[doc(hidden)]
pub use store::Store;
pub(crate) use validation::*;
