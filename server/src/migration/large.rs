//! During a restore from etcd, finds the values that exceed d-engine's default request size limit, in order to warn the
//! operator. etcd accepted such values only because its `--max-request-bytes` was raised.

use std::collections::BTreeMap;

use d_engine_proto::limits::{ANSWER_BYTES_MAX, REQUEST_BYTES_MAX};

use crate::limits::ETCD_REQUEST_BYTES_MAX;

/// The most keys that the warning names, and the length at which it truncates a key.
const SHOWN_KEYS_MAX: usize = 5;
const SHOWN_KEY_BYTES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct LargeValues(BTreeMap<Vec<u8>, usize>);

impl LargeValues {
    /// Records a change. Changes must come in revision order, and a deletion has 0 bytes.
    pub(super) fn record(&mut self, key: &[u8], value_bytes: usize) {
        if value_bytes as u64 > REQUEST_BYTES_MAX {
            self.0.insert(key.to_vec(), value_bytes);
        } else {
            self.0.remove(key);
        }
    }

    pub(super) fn warning(&self) -> Option<String> {
        let mut largest: Vec<_> = self.0.iter().collect();
        largest.sort_by_key(|(_, bytes)| std::cmp::Reverse(**bytes));
        let shown = largest.iter().take(SHOWN_KEYS_MAX).map(|(key, bytes)| {
            format!("\"{}\" has {bytes} bytes", key[..key.len().min(SHOWN_KEY_BYTES_MAX)].escape_ascii())
        });
        let (shown, count) = (shown.collect::<Vec<_>>().join(", "), largest.len());
        (count > 0).then(|| {
            format!(
                "values above {REQUEST_BYTES_MAX} bytes were restored ({count} in all): {shown}. Only etcd's clients \
                 can write such values, if you raise etcd.request_bytes_max, to at most {ETCD_REQUEST_BYTES_MAX}. Only \
                 etcd's clients can read those above {ANSWER_BYTES_MAX} bytes: `kv get` and `kv export` fail on them"
            )
        })
    }
}
