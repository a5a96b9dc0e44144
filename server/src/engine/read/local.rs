//! Reads for callers in the same process: keys and values as they are, without a message in between.
//!
//! A read that does not have to wait is answered in the caller's own task: a lease read costs a look at the clock and
//! one at memory, an eventual read only the latter.

use bytes::Bytes;
use d_engine_proto::{Revision, v1};

use crate::engine::read::read_barrier;
use crate::engine::read::rule::{Next, ReadTime, next};
use crate::engine::{Deadline, Engine, EngineError};
use crate::state_machine::kv::{self, Store};

impl Engine {
    /// The value of a key, if it can be read without waiting. `None`: call [`value`](Self::value).
    pub(crate) fn value_now(
        &self,
        key: &[u8],
        consistency: v1::Consistency,
    ) -> Result<Option<Option<Bytes>>, EngineError> {
        kv::validate_key(key, "key")?;
        let read_time = match self.policy(consistency)? {
            v1::Consistency::Eventual => None,
            v1::Consistency::Lease => match self.consensus().read_by_lease() {
                Some(now) => Some(now),
                None => return Ok(None),
            },
            _ => return Ok(None),
        };
        Ok(self.read_now(read_time, |store| store.value(key)).ok())
    }

    /// The value of a key.
    pub(crate) async fn value(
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
    pub(crate) async fn pairs(
        &self,
        start: Bytes,
        end: Bytes,
        consistency: v1::Consistency,
        deadline: Deadline,
    ) -> Result<(Revision, Vec<(Bytes, Bytes)>), EngineError> {
        // From a copy: reading a long interval under the store's lock would hold up others.
        let store = self.read_store(consistency, deadline, Store::clone).await?;
        Ok((store.revision(), store.pairs(start, end)))
    }

    async fn read_store<T>(
        &self,
        consistency: v1::Consistency,
        deadline: Deadline,
        read: impl Fn(&Store) -> T,
    ) -> Result<T, EngineError> {
        let read_time = read_barrier(self.consensus(), self.policy(consistency)?, deadline).await?;
        loop {
            match self.read_now(read_time, &read) {
                Ok(found) => return Ok(found),
                Err(Next::Wait(lack)) => self.wait_for(lack, deadline).await?,
                Err(_) => return self.inner.kv.with_store(|store| self.check_data(store).map(|()| read(store))),
            }
        }
    }

    /// Reads from memory, or tells what to do first.
    fn read_now<T>(&self, read_time: ReadTime, read: impl FnOnce(&Store) -> T) -> Result<T, Next> {
        self.inner.kv.with_store(|store| match next(store, v1::ReadOptions::default(), read_time) {
            Next::Answer if self.has_joined(store) => Ok(read(store)),
            Next::Answer => Err(Next::NoData),
            next => Err(next),
        })
    }
}
