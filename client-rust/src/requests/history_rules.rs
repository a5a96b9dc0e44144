//! The administration of the kept history: its rules, its size limit, and erasure.

use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1::{self, change_history_request::Change};

use super::write_request;
use crate::calls::CallPolicy;
use crate::client::Client;
use crate::protocol::{Idempotency, Unary};
use crate::topology::ServedBy;
use crate::types::{Error, Header, HistoryRule, IntoBytes, KeyRange};

write_request! {
    /// A change of a history rule or of the size limit, or an erasure; await it to send it.
    ChangeHistory(ChangeHistoryRequest) -> ChangeHistoryResponse, prepare = prepare_change, {}
}

/// The result of a [`ChangeHistory`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeHistoryResponse {
    /// The responding node and its cluster.
    pub header: Header,
    /// Whether a rule with the prefix existed before it was set or dropped. If the client had to retry, an earlier attempt
    /// may have set or dropped that rule.
    pub existed: bool,
    /// After an erasure, the number of its keys that exist, and whose current values therefore remain.
    pub remaining_keys: u64,
}

impl From<v1::ChangeHistoryResponse> for ChangeHistoryResponse {
    fn from(v1::ChangeHistoryResponse { header, existed, remaining_keys }: v1::ChangeHistoryResponse) -> Self {
        Self { header: header.unwrap_or_default().into(), existed, remaining_keys }
    }
}

/// The history rules of a cluster, and the size of the changes that they keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryRulesResponse {
    /// The responding node, and the revision that the response reflects.
    pub header: Header,
    /// The rules, by ascending prefix. In a namespace, only those that cover keys of it.
    pub rules: Vec<HistoryRule>,
    /// The size of the kept changes of the whole store in bytes, before compression.
    pub size_bytes: u64,
    /// The size at which the oldest changes are dropped.
    pub limit_bytes: u64,
}

/// Rejects an empty prefix or bound, which a namespace would turn into all of its keys. Gives the range of an erasure,
/// which is spelled as [`KeyRange::OPEN_END`] describes, the protocol's spelling.
pub(super) fn prepare_change(operation: &'static str, request: &mut v1::ChangeHistoryRequest) -> Result<(), Error> {
    match &mut request.change {
        Some(Change::Keep(v1::KeepHistory { prefix, .. }) | Change::Drop(prefix)) if prefix.is_empty() => {
            Err(Error::invalid(operation, "the prefix of the history rule is empty: it needs at least one byte"))
        }
        Some(Change::Erase(range)) if range.start.is_empty() || range.end.is_empty() => {
            Err(Error::invalid(operation, "the key, prefix, start or end of the erasure is empty"))
        }
        Some(Change::Erase(range)) if range.end == KeyRange::OPEN_END => {
            range.end = Bytes::new();
            Ok(())
        }
        _ => Ok(()),
    }
}

impl Client {
    /// Keeps every later change below `prefix` for `retention`, with its time and author, independently of compaction. If
    /// the prefix has a rule already, this changes its retention. The retention counts in whole milliseconds, from a second
    /// to 100 years. It requires the role `root`.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use std::time::Duration;
    ///
    /// client.keep_history("config/", Duration::from_secs(90 * 24 * 3600)).await?;
    /// client.put("config/workers", "4").await?;
    /// assert!(client.history("config/workers").await?.changes[0].time.is_some());
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`put`](Self::put), and also `InvalidArgument` for an empty prefix.
    pub fn keep_history(&self, prefix: impl IntoBytes, retention: Duration) -> ChangeHistory {
        let retention_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
        self.change_history(Change::Keep(v1::KeepHistory { prefix: prefix.into_bytes(), retention_ms }))
    }

    /// Removes the rule with exactly this prefix, and the changes that only it kept. It succeeds if there is no such rule.
    ///
    /// # Errors
    /// The same as for [`keep_history`](Self::keep_history).
    pub fn drop_history(&self, prefix: impl IntoBytes) -> ChangeHistory {
        self.change_history(Change::Drop(prefix.into_bytes()))
    }

    /// Erases every change of these keys so far. It also [compacts](Self::compact) the whole store to its current revision,
    /// regardless of this client's namespace. Current values and backups stay, so replace a leaked secret first.
    ///
    /// # Errors
    /// The same as for [`keep_history`](Self::keep_history), and also `InvalidArgument` for an empty key or bound.
    pub fn erase_history(&self, keys: KeyRange) -> ChangeHistory {
        self.change_history(Change::Erase(keys.for_deletion()))
    }

    /// Sets the size in bytes at which the kept history of the whole store drops its oldest changes: at least 64 KiB, and
    /// 256 MiB by default.
    ///
    /// # Errors
    /// The same as for [`keep_history`](Self::keep_history).
    pub fn limit_history(&self, bytes: u64) -> ChangeHistory {
        self.change_history(Change::LimitBytes(bytes))
    }

    /// Lists the history rules, with the size of the kept changes and its limit. It requires the role `root`.
    ///
    /// # Errors
    /// The same as for [`history`](Self::history).
    pub async fn history_rules(&self) -> Result<HistoryRulesResponse, Error> {
        let (served_by, idempotency) = (ServedBy::PreferLeader, Idempotency::NoSideEffects);
        let policy = CallPolicy { served_by, idempotency, timeout: self.call_timeout() };
        let shown = self.call(&mut v1::ShowHistoryRequest {}, policy).await?;
        Ok(HistoryRulesResponse {
            header: shown.header.unwrap_or_default().into(),
            rules: shown.rules.into_iter().map(HistoryRule::from).collect(),
            size_bytes: shown.size_bytes,
            limit_bytes: shown.limit_bytes,
        })
    }

    fn change_history(&self, change: Change) -> ChangeHistory {
        ChangeHistory::of(self, v1::ChangeHistoryRequest { change: Some(change) })
    }
}
