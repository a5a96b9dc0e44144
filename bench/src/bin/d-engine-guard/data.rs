//! The data of the paths: the same in every run.

use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1::{self, Consistency, command, operation};
use prost::Message;

/// Keys in the stores.
pub(crate) const KEYS: usize = 10_000;
/// Operations in a message, and in an entry of the log.
pub(crate) const BATCH: usize = 64;
const VALUE_BYTES: usize = 256;
/// The prefix of a history rule. No key begins with it.
pub(crate) const HISTORY_PREFIX: &str = "config/";
pub(crate) const HISTORY_RETENTION: Duration = Duration::from_secs(3600);

/// Random keys and values.
pub(crate) struct Random(fastrand::Rng);

impl Random {
    pub(crate) fn new() -> Self {
        Self(fastrand::Rng::with_seed(7))
    }

    /// A key that exists.
    pub(crate) fn key(&mut self) -> Bytes {
        key(self.0.usize(..KEYS))
    }

    pub(crate) fn keys(&mut self) -> Vec<Bytes> {
        (0..BATCH).map(|_| self.key()).collect()
    }

    pub(crate) fn value(&mut self) -> Bytes {
        (0..VALUE_BYTES).map(|_| self.0.u8(..)).collect()
    }

    pub(crate) fn put(&mut self, key: Bytes) -> v1::PutRequest {
        v1::PutRequest { key, value: self.value(), ..v1::PutRequest::default() }
    }

    /// A message of gets.
    pub(crate) fn gets(&mut self, consistency: Consistency) -> v1::OperationBatch {
        let read = Some(v1::ReadOptions { consistency: consistency.into(), ..v1::ReadOptions::default() });
        let mut operation = |id| {
            let request = Some(operation::Request::Get(v1::GetRequest { key: self.key(), read }));
            v1::Operation { id, timeout_us: 5_000_000, request, ..v1::Operation::default() }
        };
        v1::OperationBatch { operations: (1..=BATCH as u64).map(&mut operation).collect() }
    }

    /// The commands of one entry, as they stand in the log: a put for each key.
    pub(crate) fn commands(&mut self, keys: impl IntoIterator<Item = Bytes>) -> Vec<Bytes> {
        let command = |key| {
            let command = Some(command::Command::Put(self.put(key)));
            v1::Command { command, ..v1::Command::default() }.encode_to_vec().into()
        };
        keys.into_iter().map(command).collect()
    }
}

/// A key of 8 bytes; keys sort like their numbers.
pub(crate) fn key(number: usize) -> Bytes {
    format!("{number:08}").into()
}
