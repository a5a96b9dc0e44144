//! The cluster that is imported into.
//!
//! Many keys are written at once, and so in any order, except entries in the queues of locks and elections. There
//! etcd's clients go by the order of creation, so these keys are created here in the same order.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use d_engine_client::{Client, Consistency, ErrorKind, KeyRange, Revision};
use d_engine_proto::etcd;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};

use super::Stop;
use super::leases::Leases;
use crate::failure::Failure;

/// Writes at once.
const WRITES_MAX: usize = 256;

pub(super) struct Target {
    pub(super) client: Client,
    pub(super) leases: Leases,
    /// The revision that the writes of this import have led to; `None` if others may write here, too.
    revision: Cell<Option<Revision>>,
}

pub(super) struct Count {
    pub(super) cluster_id: u64,
    pub(super) revision: Revision,
    pub(super) keys: u64,
}

/// Whether a key is a client's entry in the queue of a lock or an election: etcd's clients name such a key by their
/// lease.
pub(super) fn is_queue_entry(kv: &etcd::KeyValue) -> bool {
    kv.lease != 0 && kv.key.ends_with(format!("/{:x}", kv.lease).as_bytes())
}

pub(super) enum Change {
    Put(etcd::KeyValue),
    Delete(Bytes),
}

impl Target {
    pub(super) fn new(client: Client, leases: Leases) -> Self {
        Self { client, leases, revision: Cell::new(None) }
    }

    /// From here on, whatever others write here ends the import: their changes would be lost.
    pub(super) fn expect(&self, revision: Revision) {
        self.revision.set(Some(revision));
    }

    fn count_own(&self, revisions: u64) {
        self.revision.set(self.revision.get().map(|revision| Revision(revision.get() + revisions)));
    }

    /// Fails if others have written here. No write of this import may be in flight.
    async fn check_sole_writer(&self) -> Result<(), Failure> {
        let Some(expected) = self.revision.get() else { return Ok(()) };
        let found = self.client.get("any").consistency(Consistency::Linearizable).await?.header.revision;
        if found == expected {
            return Ok(());
        }
        Err(Failure::Unhealthy(
            "another client writes to d-engine, or a lease expired there that could not be renewed in time: the import \
             has stopped without overwriting that client's keys. To import again, use --replace, which deletes the \
             keys that etcd does not have"
                .to_owned(),
        ))
    }

    pub(super) async fn clear_leases(&self) -> Result<(), Failure> {
        self.check_sole_writer().await?;
        self.count_own(self.leases.clear().await?);
        Ok(())
    }

    pub(super) async fn count(&self) -> Result<Count, Failure> {
        let count = self.client.range(KeyRange::all()).count_only();
        let found = count.consistency(Consistency::Linearizable).await?;
        Ok(Count {
            cluster_id: found.header.cluster_id,
            revision: found.header.revision,
            keys: found.count.unwrap_or_default(),
        })
    }

    /// Raises the store's revision, and returns the new one.
    pub(super) async fn raise(&self, revision: Revision) -> Result<Revision, Failure> {
        match self.client.raise_revision(revision).await {
            Ok(raised) => Ok(raised.header.revision),
            // The answer of a leader that does not know this request.
            Err(error) if error.kind() == ErrorKind::InvalidArgument => {
                let problem = "a member of the cluster to import into is too old: upgrade all members first";
                Err(Failure::Unhealthy(problem.to_owned()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Applies changes of different keys, in any order.
    pub(super) async fn write(&self, changes: impl IntoIterator<Item = Change>) -> Result<(), Stop> {
        let mut changes = changes.into_iter().peekable();
        if changes.peek().is_some() {
            self.check_sole_writer().await?;
        }
        let writes = stream::iter(changes).map(async |change| match change {
            Change::Put(kv) => self.put(kv).await,
            Change::Delete(key) => self.delete(key).await,
        });
        finish(writes.buffer_unordered(WRITES_MAX)).await
    }

    /// Calls `write` for each key, given with its revision of creation. Keys below the same name are written one after
    /// the other, in the order of their creation.
    pub(super) async fn write_in_order<T>(
        &self,
        keys: impl IntoIterator<Item = (Bytes, i64, T)>,
        write: impl AsyncFn(Bytes, T) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let mut families: BTreeMap<Bytes, Vec<(i64, Bytes, T)>> = BTreeMap::new();
        for (key, created, rest) in keys {
            let parent = key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
            families.entry(key.slice(..parent)).or_default().push((created, key, rest));
        }
        if !families.is_empty() {
            self.check_sole_writer().await?;
        }
        let families = stream::iter(families.into_values()).map(async |mut family| {
            family.sort_by(|(created, key, _), (other, other_key, _)| (created, key).cmp(&(other, other_key)));
            for (_, key, rest) in family {
                write(key, rest).await?;
            }
            Ok(())
        });
        finish(families.buffer_unordered(WRITES_MAX)).await
    }

    pub(super) async fn put(&self, kv: etcd::KeyValue) -> Result<(), Stop> {
        let lease = match kv.lease {
            0 => None,
            lease => self.leases.counterpart(lease).await?,
        };
        let put = self.client.put(kv.key.clone(), kv.value);
        match lease.into_iter().fold(put, |put, lease| put.lease(lease)).await {
            Ok(_) => {
                self.count_own(1);
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => {
                Err(Stop::Again("a lease expired in d-engine".to_owned()))
            }
            Err(source) => {
                let key = String::from_utf8_lossy(&kv.key).into_owned();
                Err(Stop::Failed(Failure::Copy { key, source }))
            }
        }
    }

    pub(super) async fn delete(&self, key: Bytes) -> Result<(), Stop> {
        self.count_own(u64::from(self.client.delete(key).await?.deleted));
        Ok(())
    }
}

/// Waits for all calls, even if another copy has to be made: a write in flight would be taken for another client's.
async fn finish(calls: impl Stream<Item = Result<(), Stop>>) -> Result<(), Stop> {
    let calls = calls.map(|done| match done {
        Ok(()) => Ok(None),
        Err(Stop::Again(reason)) => Ok(Some(reason)),
        Err(failed) => Err(failed),
    });
    let again = calls.try_fold(None, async |first: Option<String>, reason| Ok(first.or(reason))).await?;
    again.map_or(Ok(()), |reason| Err(Stop::Again(reason)))
}
