//! Reads of single keys and lists of keys, and the options of all reads.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::{Revision, v1};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::calls::CallPolicy;
use crate::client::Client;
use crate::protocol::Idempotency;
use crate::topology::ServedBy;
use crate::types::{Consistency, Error, ErrorKind, Header, IntoBytes, KeyValue};

#[derive(Clone, Debug)]
pub(crate) struct ReadOptions {
    pub(crate) consistency: Option<Consistency>,
    pub(crate) min_revision: Revision,
    pub(crate) revision: Revision,
    pub(crate) timeout: Duration,
}

impl ReadOptions {
    pub(crate) fn of(client: &Client) -> Self {
        Self {
            consistency: client.settings().consistency,
            min_revision: Revision(0),
            revision: Revision(0),
            timeout: client.call_timeout(),
        }
    }

    pub(crate) fn policy(&self) -> CallPolicy {
        CallPolicy {
            served_by: served_by(self.consistency),
            idempotency: Idempotency::NoSideEffects,
            timeout: self.timeout,
        }
    }

    pub(crate) fn message(&self) -> Option<v1::ReadOptions> {
        Some(v1::ReadOptions {
            consistency: Consistency::to_wire(self.consistency).into(),
            min_revision: self.min_revision.get(),
            revision: self.revision.get(),
        })
    }
}

/// The limit for the next page, after one with `read` entries; `None` if the limit is reached. 0 means no limit.
pub(crate) fn rest_of_limit(limit: u64, read: usize) -> Option<u64> {
    let rest = limit.saturating_sub(read as u64);
    (limit == 0 || rest > 0).then_some(rest)
}

/// Whether a read may have failed because the servers enforce another consistency than the one that it asked for.
pub(crate) fn is_consistency_rejected(error: &Error) -> bool {
    error.kind() == ErrorKind::FailedPrecondition && !error.is_permission_denied()
}

pub(crate) fn served_by(consistency: Option<Consistency>) -> ServedBy {
    match consistency {
        Some(Consistency::Lease) => ServedBy::Leader,
        Some(Consistency::Eventual) => ServedBy::Any,
        // Without a choice the server's default applies. The leader can serve any of them.
        Some(Consistency::Linearizable) | None => ServedBy::PreferLeader,
    }
}

/// The builder methods that all reads share, and with `current` those of reads that cannot be made at a past revision.
macro_rules! read_methods {
    () => {
        $crate::requests::read_methods!(current);

        /// Reads at this past revision instead of the current one.
        pub fn revision(mut self, revision: d_engine_proto::Revision) -> Self {
            self.read.revision = revision;
            self
        }
    };
    (current) => {
        /// Sets the consistency of the read, overriding the client's default.
        pub fn consistency(mut self, consistency: $crate::Consistency) -> Self {
            self.read.consistency = Some(consistency);
            self
        }

        /// Reads only from a node that has applied this revision. Pass the highest revision seen so far to make
        /// eventual reads monotonic.
        pub fn min_revision(mut self, revision: d_engine_proto::Revision) -> Self {
            self.read.min_revision = revision;
            self
        }

        /// Sets the timeout of this request, including retries.
        pub fn timeout(mut self, timeout: std::time::Duration) -> Self {
            self.read.timeout = timeout;
            self
        }
    };
}
pub(crate) use read_methods;

/// The result of a get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetResponse {
    /// The responding node, and the revision that the response reflects.
    pub header: Header,
    /// The key-value pair, or `None` if the key does not exist.
    pub kv: Option<KeyValue>,
}

impl GetResponse {
    /// Returns only the value.
    #[must_use]
    pub fn into_value(self) -> Option<Bytes> {
        self.kv.map(|kv| kv.value)
    }
}

impl From<v1::GetResponse> for GetResponse {
    fn from(response: v1::GetResponse) -> Self {
        Self { header: response.header.unwrap_or_default().into(), kv: response.kv.map(KeyValue::from) }
    }
}

/// A read of one key; await it to send it.
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct Get {
    client: Client,
    key: Bytes,
    read: ReadOptions,
}

impl Get {
    read_methods!();
}

impl IntoFuture for Get {
    type Output = Result<GetResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, key, read } = self;
        let (mut request, policy) = (v1::GetRequest { key, read: read.message() }, read.policy());
        async move { client.call(&mut request, policy).await.map(GetResponse::from) }.boxed()
    }
}

/// The result of a get of several keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetManyResponse {
    /// The responding node, and the revision at which all keys were read.
    pub header: Header,
    /// The keys that exist, in the requested order. Missing keys are omitted; [`GetMany::values`] returns an entry for
    /// every requested key.
    pub kvs: Vec<KeyValue>,
}

/// A read of several keys at one revision; await it to send it.
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct GetMany {
    client: Client,
    keys: Vec<Bytes>,
    read: ReadOptions,
}

impl GetMany {
    read_methods!();

    /// Reads the keys, and returns one value for each requested key, in the same order; `None` for a key that does not
    /// exist.
    ///
    /// # Errors
    /// The same as for [`Client::get_many`].
    pub async fn values(self) -> Result<Vec<Option<Bytes>>, Error> {
        let keys = self.keys.clone();
        let found = self.fetch().await?;
        Ok(found.into_entries(&keys).map(|entry| entry.map(|kv| kv.value)).collect())
    }

    async fn fetch(self) -> Result<v1::GetManyResponse, Error> {
        let mut request = v1::GetManyRequest { keys: self.keys, read: self.read.message() };
        self.client.call(&mut request, self.read.policy()).await
    }
}

impl IntoFuture for GetMany {
    type Output = Result<GetManyResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move {
            let response = self.fetch().await?;
            Ok(GetManyResponse {
                header: response.header.unwrap_or_default().into(),
                kvs: response.kvs.into_iter().map(KeyValue::from).collect(),
            })
        }
        .boxed()
    }
}

impl Client {
    /// Reads a key.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::Consistency;
    ///
    /// client.put("greeting", "hello").await?;
    /// let value = client.get("greeting").consistency(Consistency::Linearizable).await?.into_value();
    /// assert_eq!(value.as_deref(), Some(&b"hello"[..]));
    /// assert_eq!(client.get("nothing").await?.into_value(), None);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// `InvalidArgument`, `Compacted`, `FutureRevision`, `Behind`, `FailedPrecondition`, and the errors of every
    /// request: `Unavailable`, `DeadlineExceeded`, `ResourceExhausted`, `WrongCluster`, `Closed`.
    pub fn get(&self, key: impl IntoBytes) -> Get {
        Get { client: self.clone(), key: key.into_bytes(), read: ReadOptions::of(self) }
    }

    /// Reads several keys at one revision: at most 1024, and no more than fit into one response.
    /// [`values`](GetMany::values) returns one value for each key. Awaiting the request itself returns the keys that
    /// exist, with their revisions.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// client.put("a", "1").await?;
    /// client.put("c", "3").await?;
    /// let values = client.get_many(["a", "b", "c"]).values().await?;
    /// assert_eq!(values, [Some("1".into()), None, Some("3".into())]);
    /// let existing = client.get_many(["a", "b", "c"]).await?.kvs;
    /// assert_eq!(existing.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"a", b"c"]);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`get`](Self::get), and also `InvalidArgument` for too many keys, or values too large for one
    /// response.
    pub fn get_many(&self, keys: impl IntoIterator<Item = impl IntoBytes>) -> GetMany {
        let keys = keys.into_iter().map(IntoBytes::into_bytes).collect();
        GetMany { client: self.clone(), keys, read: ReadOptions::of(self) }
    }
}
