//! Reads for callers in the same process, which get keys and values without an intermediate message.
//!
//! A read that does not have to wait is served in the caller's own task: a lease read costs one clock read and one
//! lookup in memory, and an eventual read only the lookup.

use bytes::Bytes;
use d_engine_proto::{Revision, v1};

use crate::engine::read::read_barrier;
use crate::engine::read::rule::{ReadAction, ReadTime, next_read_action};
use crate::engine::{Deadline, Engine, EngineError};
use crate::state_machine::kv::{self, Store};

impl Engine {
    /// The value of a key, if it can be read without waiting. The inner `None` means that the key does not exist. The
    /// outer `None` means that the read has to wait: call [`get_value`](Self::get_value).
    pub(crate) fn try_get_value(
        &self,
        key: &[u8],
        consistency: v1::Consistency,
    ) -> Result<Option<Option<Bytes>>, EngineError> {
        kv::validate_key(key, "key")?;
        let read_time = match self.effective_consistency(consistency)? {
            v1::Consistency::Eventual => None,
            v1::Consistency::Lease => match self.consensus().read_by_lease() {
                Some(now) => Some(now),
                // This node has no valid leader lease, or has yet to apply entries that a follower may have shown.
                None => return Ok(None),
            },
            _ => return Ok(None),
        };
        Ok(self.read_now(read_time, |store| store.value(key)).ok())
    }

    pub(crate) async fn get_value(
        &self,
        key: &[u8],
        consistency: v1::Consistency,
        deadline: Deadline,
    ) -> Result<Option<Bytes>, EngineError> {
        kv::validate_key(key, "key")?;
        self.read_store(consistency, deadline, |store| store.value(key)).await
    }

    /// The keys from `start` (inclusive) to `end` (exclusive; empty: to the last) with their values, and the revision
    /// at which all of them were read.
    pub(crate) async fn get_key_values(
        &self,
        start: Bytes,
        end: Bytes,
        consistency: v1::Consistency,
        deadline: Deadline,
    ) -> Result<(Revision, Vec<(Bytes, Bytes)>), EngineError> {
        // From a snapshot of the store: reading a long range under the store's lock would block other requests.
        let store = self.read_store(consistency, deadline, Store::clone).await?;
        Ok((store.revision(), store.key_value_pairs(start, end)))
    }

    async fn read_store<T>(
        &self,
        consistency: v1::Consistency,
        deadline: Deadline,
        read: impl Fn(&Store) -> T,
    ) -> Result<T, EngineError> {
        let read_time = read_barrier(self.consensus(), self.effective_consistency(consistency)?, deadline).await?;
        loop {
            match self.read_now(read_time, &read) {
                Ok(found) => return Ok(found),
                Err(ReadAction::Wait(blocker)) => self.wait_for(blocker, deadline).await?,
                // This node has not received the cluster's data. That is an error, unless the cluster itself is new and
                // empty.
                Err(_) => return self.inner.kv.with_store(|store| self.check_has_joined(store).map(|()| read(store))),
            }
        }
    }

    /// Reads from memory, or returns why that is not possible yet: the read has to wait, or this node has not applied
    /// everything that was committed when it joined the cluster.
    fn read_now<T>(&self, read_time: ReadTime, read: impl FnOnce(&Store) -> T) -> Result<T, ReadAction> {
        self.inner.kv.with_store(|store| match next_read_action(store, v1::ReadOptions::default(), read_time) {
            ReadAction::Serve if self.has_joined(store) => Ok(read(store)),
            ReadAction::Serve => Err(ReadAction::NotJoined),
            action => Err(action),
        })
    }
}
