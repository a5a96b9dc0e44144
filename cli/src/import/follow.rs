//! Follows the changes in etcd after the copy, and applies them to the cluster.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::etcd;
use d_engine_proto::etcd::event::EventType;
use futures_util::StreamExt;

use super::source::{Count, EtcdError};
use super::target::{Change, is_queue_entry};
use super::{Import, Stop};
use crate::output::progress_style;

/// How many messages are applied together, if as many have arrived.
const MESSAGES_MAX: usize = 256;
const LEASES_PERIOD: Duration = Duration::from_secs(60);

/// The result of several changes of one key.
#[derive(Default)]
struct Latest {
    kv: Option<etcd::KeyValue>,
    /// Whether the key was deleted among them, so that a later put created it anew.
    is_new: bool,
}

impl Import<'_> {
    /// Follows every change after `revision`, until a shutdown is requested and both sides are equal. Returns etcd's
    /// key count and revision at that point.
    pub(super) async fn follow(&self, mut revision: i64, copies: &mut u32) -> Result<Count, Stop> {
        self.bar.set_style(progress_style("{spinner} following etcd: {pos} changes, {msg}"));
        self.bar.reset();
        let mut leases = tokio::time::interval(LEASES_PERIOD);
        loop {
            let mut messages = pin!(self.source.watch(revision + 1).await?.ready_chunks(MESSAGES_MAX));
            loop {
                if self.shutdown.is_requested()
                    && let Some(reached) = self.caught_up(revision).await?
                {
                    return Ok(reached);
                }
                tokio::select! {
                    arrived = messages.next() => match arrived {
                        Some(arrived) => {
                            if let Some(reached) = self.apply(arrived).await? {
                                revision = reached;
                                // Following works again: earlier copies no longer count.
                                *copies = 0;
                            }
                        }
                        // The connection has ended.
                        None => break,
                    },
                    () = self.shutdown.requested() => {}
                    _ = leases.tick() => self.target.leases.reconcile().await?,
                }
                self.bar.set_message(format!("up to revision {revision}"));
            }
        }
    }

    /// Returns etcd's key count and revision if, as far as can be known, nothing has changed there after `revision`.
    async fn caught_up(&self, revision: i64) -> Result<Option<Count>, Stop> {
        if self.source.count(0).await?.revision > revision {
            return Ok(None);
        }
        self.target.leases.reconcile().await?;
        if !self.target.leases.renew_all().await? {
            return Err(Stop::Again("a lease expired in d-engine".to_owned()));
        }
        Ok(Some(self.source.count(0).await?).filter(|count| count.revision == revision))
    }

    /// Applies the messages, and returns the last revision in them.
    async fn apply(&self, messages: Vec<etcd::WatchResponse>) -> Result<Option<i64>, Stop> {
        let mut revision = None;
        let mut latest: BTreeMap<Bytes, Latest> = BTreeMap::new();
        for message in messages {
            if message.compact_revision > 0 {
                return Err(EtcdError::Compacted.into());
            }
            if message.canceled {
                return Err(EtcdError::Rejected { problem: message.cancel_reason }.into());
            }
            for event in message.events {
                let is_put = event.r#type() == EventType::Put;
                let Some(kv) = event.kv else { continue };
                self.bar.inc(1);
                revision = revision.max(Some(kv.mod_revision));
                let latest = latest.entry(kv.key.clone()).or_default();
                latest.is_new |= !is_put;
                latest.kv = is_put.then_some(kv);
            }
        }
        let (mut free, mut queue_entries) = (Vec::new(), Vec::new());
        for (key, Latest { kv, is_new }) in latest {
            match kv {
                None => free.push(Change::Delete(key)),
                Some(kv) if !is_queue_entry(&kv) => free.push(Change::Put(kv)),
                Some(kv) => queue_entries.push((key, kv.create_revision, (kv, is_new))),
            }
        }
        self.target.write(free).await?;
        let write = async |key: Bytes, (kv, is_new)| {
            if is_new {
                self.target.delete(key).await?;
            }
            self.target.put(kv).await
        };
        self.target.write_in_order(queue_entries, write).await?;
        Ok(revision)
    }
}
