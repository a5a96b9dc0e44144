//! Leases, and the locks, semaphores and elections that are built on them.
//!
//! Each holder or waiter of a lock or an election has a key below the lock's name, whose last part is the ID of the
//! key's lease. The key that was created first holds the name; for a semaphore, the first few keys do.

mod ages;
mod leases;
mod locks;
mod scanner;

use std::time::Duration;

use axum::Router;
use axum::routing::get;
use d_engine_client::{KeyValue, LeaseId};

use crate::app::App;

const UPDATE_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/locks", get(locks::page))
        .route("/locks-live", get(locks::live))
        .route("/leases", get(leases::page))
        .route("/leases-live", get(leases::live))
        .route("/lease", get(leases::lease))
        .route("/lease-live", get(leases::lease_live))
}

/// The name of the lock or election in whose queue this key is an entry.
pub(crate) fn lock_name_of(kv: &KeyValue) -> Option<&[u8]> {
    lock_name_in(&kv.key, kv.lease?)
}

/// Like [`lock_name_of`], for a key that is attached to this lease.
fn lock_name_in(key: &[u8], LeaseId(lease): LeaseId) -> Option<&[u8]> {
    // Clients of etcd omit the leading zeros.
    let suffixes = [format!("/{lease:016x}"), format!("/{lease:x}")];
    suffixes.iter().find_map(|suffix| key.strip_suffix(suffix.as_bytes()))
}

#[cfg(test)]
mod tests {
    use d_engine_client::{Bytes, Revision};

    use super::*;

    #[test]
    fn a_key_is_a_queue_entry_if_it_ends_with_its_own_lease() {
        let name = |key: &'static str, lease: Option<u64>| {
            let (key, lease) = (Bytes::from_static(key.as_bytes()), lease.map(LeaseId));
            let [create_revision, mod_revision] = [Revision(1); 2];
            let kv = KeyValue { key, value: Bytes::new(), create_revision, mod_revision, version: 1, lease };
            lock_name_of(&kv).map(|name| String::from_utf8_lossy(name).into_owned())
        };
        assert_eq!(name("jobs/nightly/00000000000000b4", Some(0xb4)).as_deref(), Some("jobs/nightly"));
        assert_eq!(name("jobs/nightly/b4", Some(0xb4)).as_deref(), Some("jobs/nightly"));
        assert_eq!(name("jobs/nightly/b4", Some(0xb5)), None);
        assert_eq!(name("jobs/nightly/b4", None), None);
        assert_eq!(name("b4", Some(0xb4)), None);
    }
}
