//! Watches, and the snapshots and caches that are built on them.
//!
//! Every change is delivered exactly once. If that is impossible, the watch ends with an error that says so.

mod cache;
mod cache_generations;
mod cache_view;
mod resume;
mod snapshot;
mod stream;

pub(crate) use cache::CacheStatus;
pub use cache::{Cache, CacheCall, CacheChanges, CacheState};
pub use cache_generations::CacheGenerations;
pub use cache_view::{CacheChange, CacheView};
pub use snapshot::{SnapshotWatch, SnapshotWatchCall};
pub use stream::{Watch, WatchStream};
