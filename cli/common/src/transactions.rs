//! Packs changes of keys into batches, each of which is one transaction within the limits of a request.

use std::time::Duration;

use bytes::Bytes;
use d_engine_client::{Client, Compare, Error, ErrorKind, LeaseId, Op, Relation, Revision, Txn};
use d_engine_proto::limits;

use crate::request_size::{OPERATION_OVERHEAD_BYTES, REQUEST_OVERHEAD_BYTES, check_put};

/// The size at which a batch is full. A single change may be larger.
pub const BATCH_BYTES_MAX: u64 = 1 << 20;
const _: () = assert!(BATCH_BYTES_MAX + REQUEST_OVERHEAD_BYTES <= limits::REQUEST_BYTES_MAX);

/// A put, a delete or both, applied together if the guarded keys are unchanged.
#[derive(Debug, Default)]
pub struct Change {
    /// The key and the value to write.
    pub put: Option<(Bytes, Bytes)>,
    /// The lease of the put. If it is the dedicated lease of a key with a TTL, the put gets the remaining TTL instead.
    pub lease: Option<LeaseId>,
    /// The TTL of a put without a lease.
    pub ttl: Option<Duration>,
    /// The key to delete.
    pub delete: Option<Bytes>,
    /// Keys and the revisions of their last changes; 0 for a key that must not exist.
    pub guards: Vec<(Bytes, Revision)>,
}

impl Change {
    /// An unconditional put.
    #[must_use]
    pub fn put(key: Bytes, value: Bytes, lease: Option<LeaseId>) -> Self {
        Self { put: Some((key, value)), lease, ..Self::default() }
    }

    /// Checks that a request can carry this change. The error names the limit that is exceeded.
    pub fn check(&self) -> Result<(), String> {
        let Some((key, value)) = &self.put else { return Ok(()) };
        check_put(key, value, self.bytes())
    }

    /// The size of the keys and values of each operation.
    fn operations(&self) -> impl Iterator<Item = usize> {
        let keys = self.guards.iter().map(|(key, _)| key).chain(&self.delete);
        keys.map(Bytes::len).chain(self.put.iter().map(|(key, value)| key.len() + value.len()))
    }

    fn bytes(&self) -> u64 {
        self.operations().map(|bytes| bytes as u64 + OPERATION_OVERHEAD_BYTES).sum()
    }

    fn add_to(&self, mut txn: Txn, ttl: Option<Duration>) -> Txn {
        for (key, revision) in &self.guards {
            txn = txn.when(Compare::mod_revision(key, Relation::Equal, *revision));
        }
        if let Some((key, value)) = &self.put {
            let put = Op::put(key, value);
            txn = txn.then(match (ttl.or(self.ttl), self.lease) {
                (Some(ttl), _) => put.ttl(ttl),
                (None, Some(lease)) => put.lease(lease),
                (None, None) => put,
            });
        }
        self.delete.iter().fold(txn, |txn, key| txn.then(Op::delete(key)))
    }
}

/// Applies one batch and returns its revision; `None` if a guarded key has changed or a lease has ended.
///
/// # Errors
/// As [`Client::txn`].
pub async fn commit(client: &Client, batch: &[Change]) -> Result<Option<Revision>, Error> {
    let send = async |ttl: Option<Duration>| {
        let response = client.txn(batch.iter().fold(Txn::new(), |txn, change| change.add_to(txn, ttl))).await?;
        Ok::<_, Error>(response.succeeded.then_some(response.header.revision))
    };
    // Only this rejection tells the dedicated lease of a key with a TTL from a lease that keys can be attached to.
    match (send(None).await, batch) {
        (Err(error), [Change { lease: Some(lease), .. }]) if error.kind() == ErrorKind::LeaseNotFound => {
            match client.lease_time_to_live(*lease).await {
                Ok(found) => send(Some(found.remaining.max(Duration::from_millis(limits::LEASE_TTL_MS_MIN)))).await,
                Err(error) if error.kind() == ErrorKind::LeaseNotFound => Ok(None),
                Err(error) => Err(error),
            }
        }
        (result, _) => result,
    }
}

/// The changes at the start that fit into one transaction. A put with a lease is sent alone: see [`commit`].
#[must_use]
pub fn first_batch(changes: &[Change]) -> &[Change] {
    let (mut operations, mut bytes) = (0, 0);
    let fitting = changes.iter().take_while(|change| {
        operations += change.operations().count() as u64;
        bytes += change.bytes();
        change.lease.is_none() && operations <= limits::TXN_OPERATIONS_MAX && bytes <= BATCH_BYTES_MAX
    });
    &changes[..fitting.count().max(1).min(changes.len())]
}
