//! Copies all keys as of one revision. If they were copied before, only differences are written.

use std::collections::BTreeMap;

use bytes::Bytes;
use d_engine_client::KeyRange;
use d_engine_proto::etcd;

use super::source::FIRST;
use super::target::{Change, is_queue_entry};
use super::{Import, Stop};
use crate::output::progress_style;

/// Size that a page should have, in bytes of keys and values.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_KEYS: i64 = 100;
/// Keys of the largest page, as many as Kubernetes asks for: etcd builds the whole answer in memory, and large values
/// may follow small ones.
const PAGE_KEYS_MAX: i64 = 500;

struct Page {
    start: Bytes,
    /// Where the next page begins; `None` if this is the last one.
    end: Option<Bytes>,
    kvs: Vec<etcd::KeyValue>,
}

impl Import<'_> {
    /// Returns the revision of etcd that was copied.
    pub(super) async fn copy(&self) -> Result<i64, Stop> {
        let total = self.source.count(0).await?;
        let revision = total.revision;
        self.bar.set_style(progress_style("{bar:40} {pos} of {len} keys, {per_sec}, {eta} left"));
        self.bar.reset();
        self.bar.set_length(total.keys);
        if !self.clean {
            self.target.clear_leases().await?;
        }
        // Entries in the queues of locks and elections are written last, in the order of their creation.
        let mut queue_entries: Vec<(Bytes, i64, ())> = Vec::new();
        let mut keys_max = PAGE_KEYS;
        let mut next = Some(self.page(FIRST, revision, keys_max).await?);
        while let Some(page) = next {
            let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
            keys_max = next_page_size(page.kvs.len(), bytes, keys_max);
            let end = page.end.clone();
            let read = async {
                match end {
                    Some(end) => self.page(end, revision, keys_max).await.map(Some),
                    None => Ok(None),
                }
            };
            let (written, rest) = tokio::join!(self.write(page, &mut queue_entries), read);
            written?;
            next = rest?;
        }
        let copy = async |key: Bytes, ()| {
            let request = etcd::RangeRequest { key, revision, ..Default::default() };
            for kv in self.source.range(request).await?.kvs {
                self.target.put(kv).await?;
            }
            self.bar.inc(1);
            Ok(())
        };
        self.target.write_in_order(queue_entries, copy).await?;
        self.target.leases.reconcile().await?;
        Ok(revision)
    }

    async fn page(&self, start: Bytes, revision: i64, limit: i64) -> Result<Page, Stop> {
        let request =
            etcd::RangeRequest { key: start.clone(), range_end: FIRST, revision, limit, ..Default::default() };
        let response = self.source.range(request).await?;
        let last = response.kvs.last().filter(|_| response.more);
        let end = last.map(|kv| [&kv.key[..], &[0]].concat().into());
        Ok(Page { start, end, kvs: response.kvs })
    }

    async fn write(&self, page: Page, queue_entries: &mut Vec<(Bytes, i64, ())>) -> Result<(), Stop> {
        let Page { start, end, kvs } = page;
        let mut changes = BTreeMap::new();
        for kv in kvs {
            if !is_queue_entry(&kv) {
                changes.insert(kv.key.clone(), Change::Put(kv));
            } else {
                // Copied, as the key is a slice that would keep the whole page in memory.
                queue_entries.push((Bytes::copy_from_slice(&kv.key), kv.create_revision, ()));
            }
        }
        let written = changes.len() as u64;
        if !self.clean {
            // Keys with a lease were deleted here before.
            let start = if start == FIRST { Bytes::new() } else { start };
            let mut found = self.target.client.range(KeyRange::between(start, end.unwrap_or_default())).pages();
            while let Some(page) = found.next().await? {
                for held in page.kvs {
                    match changes.get(&held.key) {
                        Some(Change::Put(kv)) if kv.lease == 0 && kv.value == held.value && held.lease.is_none() => {
                            changes.remove(&held.key);
                        }
                        Some(_) => {}
                        None => drop(changes.insert(held.key.clone(), Change::Delete(held.key))),
                    }
                }
            }
        }
        self.target.write(changes.into_values()).await?;
        self.bar.inc(written);
        Ok(())
    }
}

/// How many keys the next page is to have, after one of so many keys and bytes.
fn next_page_size(keys: usize, bytes: usize, keys_max: i64) -> i64 {
    let next_page_size = PAGE_BYTES.saturating_mul(keys) / bytes.max(1);
    i64::try_from(next_page_size).unwrap_or(i64::MAX).clamp(1, PAGE_KEYS_MAX.min(keys_max.saturating_mul(2)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_grow_slowly_and_shrink_at_once() {
        assert_eq!(next_page_size(100, 1000, 100), 200);
        assert_eq!(next_page_size(10_000, 1000, 10_000), PAGE_KEYS_MAX);
        assert_eq!(next_page_size(200, 200 << 20, 200), 4);
        assert_eq!(next_page_size(1, 64 << 20, 1), 1);
        assert_eq!(next_page_size(0, 0, 100), 1);
    }
}
