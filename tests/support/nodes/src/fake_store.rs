//! Helpers for tests of watches, caches, locks and kept leases: nodes that share one store, and all serve it, leader or
//! not.
//! The crate's root has the nodes themselves.

use std::sync::Arc;

use bytes::Bytes;
use d_engine_client::Client;
use d_engine_proto::v1;
use parking_lot::Mutex;

use crate::FakeNode;
use crate::store::{Change, Store};
pub use crate::watches::{Break, How};
pub use crate::{TIMEOUT, eventually};

pub fn put(key: &str, value: &str) -> Change {
    Change::Put(Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()), 0)
}

pub fn delete(key: &str) -> Change {
    Change::Delete(Bytes::copy_from_slice(key.as_bytes()))
}

/// The store that all nodes of a fake cluster share.
#[derive(Clone)]
pub struct FakeStore(Arc<Mutex<Store>>);

impl FakeStore {
    pub fn new() -> Self {
        Self(Store::new())
    }

    pub fn revision(&self) -> u64 {
        self.0.lock().revision()
    }

    pub fn apply(&self, changes: &[Change]) -> u64 {
        self.0.lock().apply(changes)
    }

    pub fn compact(&self, revision: u64) {
        self.0.lock().compact(revision);
    }

    pub fn list(&self, range: &v1::KeyRange, revision: u64) -> Vec<v1::KeyValue> {
        self.0.lock().list(range, revision)
    }

    pub fn events(&self, create: &v1::WatchCreate, revision: u64) -> Vec<v1::WatchEvent> {
        self.0.lock().events(create, revision)
    }

    pub fn leases(&self) -> Vec<u64> {
        self.0.lock().leases.keys().copied().collect()
    }

    /// Ends a lease and deletes its keys.
    pub fn end_lease(&self, lease: u64) {
        self.0.lock().revoke(v1::LeaseRevokeRequest { lease, session: None }).unwrap();
    }
}

/// Starts nodes that share one store; the first leads.
pub fn nodes(count: u32, store: &FakeStore) -> Vec<FakeNode> {
    let nodes: Vec<_> = (1..=count).map(|id| start_at(id, store, &crate::any_port())).collect();
    introduce(&nodes);
    nodes
}

pub fn start_at(id: u32, store: &FakeStore, address: &str) -> FakeNode {
    FakeNode::start_with(id, address, Arc::clone(&store.0))
}

/// Tells every node of all members, and that the first one leads.
pub fn introduce(nodes: &[FakeNode]) {
    crate::introduce(nodes);
    let leader = nodes[0].hint(1);
    for node in nodes {
        node.set(|script| script.leader = Some(leader.clone()));
    }
}

pub fn client(nodes: &[FakeNode]) -> Client {
    crate::client(&nodes.iter().collect::<Vec<_>>(), TIMEOUT)
}

/// Fails the test if `work` never ends.
pub async fn soon<T>(what: &str, work: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, work).await {
        Ok(result) => result,
        Err(_) => panic!("never came to an end: {what}"),
    }
}
