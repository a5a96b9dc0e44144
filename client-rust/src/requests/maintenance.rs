//! Compaction of the store's history.

use std::time::Duration;

use d_engine_proto::v1::compact_request::Target;
use d_engine_proto::{Revision, v1};

use super::write_request;
use crate::client::Client;
use crate::types::Header;

write_request! {
    /// A compaction of the history; await it to send it.
    Compact(CompactRequest) -> CompactResponse {}
}

/// The result of a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactResponse {
    /// The responding node and its cluster.
    pub header: Header,
    /// The oldest revision that is still available.
    pub compacted_revision: Revision,
}

impl From<v1::CompactResponse> for CompactResponse {
    fn from(response: v1::CompactResponse) -> Self {
        Self {
            header: response.header.unwrap_or_default().into(),
            compacted_revision: Revision(response.compacted_revision),
        }
    }
}

impl Client {
    /// Compacts the history before `oldest`, in the whole store, regardless of this client's namespace: reads and
    /// watches of older revisions then fail with [`ErrorKind::Compacted`](crate::ErrorKind::Compacted). The current
    /// value of every key is kept. Servers also compact automatically, as configured.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// let old = client.put("greeting", "hello").await?.header.revision;
    /// let new = client.put("greeting", "hello, world").await?.header.revision;
    /// assert!(client.compact(new).await?.compacted_revision >= new);
    /// assert!(client.get("greeting").revision(old).await.is_err());
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`put`](Self::put), and also `FutureRevision` for a revision that does not exist yet.
    pub fn compact(&self, oldest: Revision) -> Compact {
        Compact::of(self, v1::CompactRequest { target: Some(Target::Revision(oldest.get())) })
    }

    /// Compacts the history that is older than `age`, in whole milliseconds. Nodes keep the timestamps of revisions
    /// only until they restart, so more history may be kept.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use std::time::Duration;
    ///
    /// let response = client.compact_older_than(Duration::from_secs(3600)).await?;
    /// println!("the oldest revision left is {}", response.compacted_revision);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`put`](Self::put).
    pub fn compact_older_than(&self, age: Duration) -> Compact {
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Compact::of(self, v1::CompactRequest { target: Some(Target::OlderThanMs(age_ms)) })
    }

    /// Raises the store's revision to at least `revision`, and compacts the history before it. Use it when this store
    /// replaces another one whose revisions clients remember. Current values are kept.
    ///
    /// Raise the revision before copying the data. Otherwise, a resumed watch of a single key would treat the data
    /// copied earlier as unchanged. Afterwards, members whose version lacks the etcd API can neither replicate nor
    /// join.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::Revision;
    ///
    /// client.raise_revision(Revision(1_000_000)).await?;
    /// assert!(client.put("greeting", "hello").await?.header.revision > Revision(1_000_000));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`put`](Self::put), and also `Unavailable` while a member is too old for it or does not respond,
    /// and `InvalidArgument` above 2^52 or from a leader that is too old.
    pub fn raise_revision(&self, revision: Revision) -> Compact {
        Compact::of(self, v1::CompactRequest { target: Some(Target::RaiseTo(revision.get())) })
    }
}
