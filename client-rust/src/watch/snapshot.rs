//! List, then watch: the keys of a range at one revision, and every change after it.

use std::future::IntoFuture;
use std::time::Duration;

use d_engine_proto::Revision;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::stream::WatchStream;
use crate::client::Client;
use crate::requests::RangeResponse;
use crate::types::{Consistency, Error, ErrorKind, Header, KeyRange, KeyValue};

/// How often the list is read at most, as its revision may be compacted before the watch begins.
const ATTEMPTS: u32 = 5;

/// The keys of a range, and a watch of all later changes.
#[derive(Debug)]
pub struct SnapshotWatch {
    /// The revision of the keys.
    pub revision: Revision,
    /// All keys of the range at that revision, in byte order.
    pub kvs: Vec<KeyValue>,
    /// Every change after that revision.
    pub watch: WatchStream,
}

/// A range read followed by a watch; await it to read the range and open the watch.
#[derive(Clone, Debug)]
#[must_use = "nothing is read until this is awaited"]
pub struct SnapshotWatchCall {
    client: Client,
    pub(super) range: KeyRange,
    /// `None` if neither the call nor the client chose one.
    consistency: Option<Consistency>,
    min_revision: Revision,
    previous: bool,
    progress: bool,
    timeout: Option<Duration>,
}

impl SnapshotWatchCall {
    /// Sets the consistency of the range read. By default, the client's default applies. If the client has none, the
    /// read is linearizable, or uses the consistency that the servers enforce.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = Some(consistency);
        self
    }

    /// Reads the range at this revision or a later one.
    pub fn min_revision(mut self, revision: Revision) -> Self {
        self.min_revision = revision;
        self
    }

    /// Makes the watch also deliver the previous keys and values.
    pub fn previous(mut self) -> Self {
        self.previous = true;
        self
    }

    /// Makes the watch also deliver updates without events; see [`Watch::progress`](crate::Watch::progress).
    pub fn progress(mut self) -> Self {
        self.progress = true;
        self
    }

    /// Sets the timeout for each page of the initial read, and for opening the watch.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    async fn attempt(&self, consistency: Option<Consistency>) -> Result<SnapshotWatch, Error> {
        // Computed for each attempt: a cache later lists again with a client that has no time limit.
        let timeout = self.timeout.unwrap_or_else(|| self.client.call_timeout());
        let mut list = self.client.range(self.range.clone()).min_revision(self.min_revision).timeout(timeout);
        if let Some(consistency) = consistency {
            list = list.consistency(consistency);
        }
        let RangeResponse { header: Header { revision, .. }, kvs, .. } = list.await?;
        let mut watch = self.client.watch_range(self.range.clone()).from(revision.next()).timeout(timeout);
        if self.previous {
            watch = watch.previous();
        }
        if self.progress {
            watch = watch.progress();
        }
        Ok(SnapshotWatch { revision, kvs, watch: watch.await? })
    }

    pub(crate) fn uncancelled(self) -> Self {
        Self { client: self.client.uncancelled(), ..self }
    }
}

impl IntoFuture for SnapshotWatchCall {
    type Output = Result<SnapshotWatch, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        async move {
            let _read = self.client.begin_read();
            let mut attempts = 1;
            let mut consistency = self.consistency.or(Some(Consistency::Linearizable));
            loop {
                match self.attempt(consistency).await {
                    Err(error) if error.kind() == ErrorKind::Compacted && attempts < ATTEMPTS => attempts += 1,
                    // The servers may allow no linearizable reads. Their own policy then applies, because the caller
                    // chose none.
                    Err(error) if error.kind() == ErrorKind::FailedPrecondition && consistency != self.consistency => {
                        consistency = self.consistency;
                    }
                    result => return result,
                }
            }
        }
        .boxed()
    }
}

impl Client {
    /// Reads a range at one revision, page by page, and watches it from the next revision on, so that no change in
    /// between is missed. If the revision is compacted before the watch begins, the range is read again.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::KeyRange;
    ///
    /// client.put("services/a", "10.0.0.1:80").await?;
    /// let mut services = client.watch_from_snapshot(KeyRange::prefix("services/")).await?;
    /// assert_eq!(services.kvs.len(), 1);
    /// let next = client.put("services/b", "10.0.0.2:80").await?.header.revision;
    /// while let Some(update) = services.watch.next().await {
    ///     if update?.revision >= next {
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// As [`range`](Self::range) and [`watch`](Self::watch); also `Compacted` if the history is repeatedly compacted
    /// faster than the range can be read.
    pub fn watch_from_snapshot(&self, range: KeyRange) -> SnapshotWatchCall {
        SnapshotWatchCall {
            client: self.clone(),
            range,
            consistency: self.settings().consistency,
            min_revision: Revision(0),
            previous: false,
            progress: false,
            timeout: None,
        }
    }
}
