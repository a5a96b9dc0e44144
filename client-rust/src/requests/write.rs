//! Writes of single keys and key ranges.
//!
//! A write uses the client's session, so it is retried until it gets a response, and is applied once. If its outcome
//! stays unknown nevertheless, the error says so.

use std::future::IntoFuture;
use std::time::Duration;

use d_engine_proto::{LeaseId, Revision, v1};
use futures_util::future::BoxFuture;

use super::conditional::{ConditionalWrite, write_or_read};
use super::range_checks::prepare_deletion;
use crate::calls::CallPolicy;
use crate::client::Client;
use crate::protocol::{Idempotency, Unary};
use crate::topology::ServedBy;
use crate::types::{Error, Header, IntoBytes, KeyRange, KeyValue};

/// Defines a write request around its protocol message, and how it is awaited. `prepare` checks the message first.
macro_rules! write_request {
    ($(#[$doc:meta])* $name:ident($message:ident) -> $response:ident $(, prepare = $prepare:path,)? { $($methods:tt)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        #[must_use = "a request is sent when awaited"]
        pub struct $name {
            client: $crate::Client,
            request: d_engine_proto::v1::$message,
            timeout: std::time::Duration,
        }

        impl $name {
            pub(crate) fn of(client: &$crate::Client, request: d_engine_proto::v1::$message) -> Self {
                Self { client: client.clone(), request, timeout: client.call_timeout() }
            }

            #[allow(dead_code, reason = "not every request is part of something larger")]
            pub(crate) fn client(&self) -> &$crate::Client {
                &self.client
            }

            /// Sets the timeout of this request, including retries.
            pub fn timeout(mut self, timeout: std::time::Duration) -> Self {
                self.timeout = timeout;
                self
            }

            $($methods)*
        }

        impl std::future::IntoFuture for $name {
            type Output = Result<$response, $crate::Error>;
            type IntoFuture = futures_util::future::BoxFuture<'static, Self::Output>;

            fn into_future(mut self) -> Self::IntoFuture {
                Box::pin(async move {
                    $($prepare(<d_engine_proto::v1::$message as Unary>::OPERATION, &mut self.request)?;)?
                    $crate::requests::write(&self.client, &mut self.request, self.timeout).await.map($response::from)
                })
            }
        }
    };
}
pub(crate) use write_request;

pub(crate) fn write<'a, R: Unary>(
    client: &'a Client,
    request: &'a mut R,
    timeout: Duration,
) -> impl Future<Output = Result<R::Reply, Error>> + Send + use<'a, R> {
    let idempotency = if R::IDEMPOTENT { Idempotency::Idempotent } else { Idempotency::NotIdempotent };
    client.call(request, CallPolicy { served_by: ServedBy::Leader, idempotency, timeout })
}

/// A TTL in the protocol. Less than a millisecond counts as one, as 0 would mean no TTL; the server then answers with
/// its minimum.
pub(crate) fn ttl_ms(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1)
}

write_request! {
    /// A put of one key; await it to send it.
    Put(PutRequest) -> PutResponse {
        /// Also returns the previous key and value.
        pub fn return_previous(mut self) -> Self {
            self.request.return_previous = true;
            self
        }

        /// Attaches the key to a lease, so that the key is deleted when the lease ends.
        pub fn lease(mut self, lease: LeaseId) -> Self {
            self.request.lease = lease.get();
            self
        }

        /// Gives the key a TTL, from 100 milliseconds to a year, counted from this write. The key is deleted when the
        /// TTL expires. The next put of the key replaces or removes the TTL. Cannot be combined with
        /// [`lease`](Self::lease).
        pub fn ttl(mut self, ttl: Duration) -> Self {
            self.request.ttl_ms = ttl_ms(ttl);
            self
        }

        /// Writes the key only if its [`mod_revision`](KeyValue::mod_revision) is `revision`, as with an HTTP `ETag`. With
        /// revision 0, the key must not exist.
        pub fn if_revision(self, revision: Revision) -> ConditionalWrite {
            ConditionalWrite::put(self.client, self.request, revision, self.timeout)
        }

        /// Writes the key only if it does not exist.
        pub fn if_absent(self) -> ConditionalWrite {
            self.if_revision(Revision(0))
        }
    }
}

/// The result of a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutResponse {
    /// The responding node, and the revision of this write.
    pub header: Header,
    /// The previous key-value pair, if the key existed and it was requested.
    pub previous: Option<KeyValue>,
    /// The lease that the key is now attached to, including a lease that the server created for a TTL.
    pub lease: Option<LeaseId>,
}

impl From<v1::PutResponse> for PutResponse {
    fn from(response: v1::PutResponse) -> Self {
        Self {
            header: response.header.unwrap_or_default().into(),
            previous: response.previous.map(KeyValue::from),
            lease: (response.lease != 0).then_some(LeaseId(response.lease)),
        }
    }
}

write_request! {
    /// A delete of one key; await it to send it.
    Delete(DeleteRequest) -> DeleteResponse {
        /// Deletes the key only if its [`mod_revision`](KeyValue::mod_revision) is `revision`.
        pub fn if_revision(self, revision: Revision) -> ConditionalWrite {
            ConditionalWrite::delete(self.client, self.request, revision, self.timeout)
        }

        /// Also returns the previous key and value.
        pub fn return_previous(mut self) -> Self {
            self.request.return_previous = true;
            self
        }
    }
}

/// The result of a delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteResponse {
    /// The responding node, and the revision after the deletion.
    pub header: Header,
    /// Whether the key existed.
    pub deleted: bool,
    /// The previous key-value pair, if the key existed and it was requested.
    pub previous: Option<KeyValue>,
}

impl From<v1::DeleteResponse> for DeleteResponse {
    fn from(response: v1::DeleteResponse) -> Self {
        Self {
            header: response.header.unwrap_or_default().into(),
            deleted: response.deleted,
            previous: response.previous.map(KeyValue::from),
        }
    }
}

write_request! {
    /// A delete of a range of keys; await it to send it.
    DeleteRange(DeleteRangeRequest) -> DeleteRangeResponse, prepare = prepare_deletion, {
        /// Also returns the previous keys and values.
        pub fn return_previous(mut self) -> Self {
            self.request.return_previous = true;
            self
        }
    }
}

/// The result of a delete of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRangeResponse {
    /// The responding node, and the revision after the deletion.
    pub header: Header,
    /// Number of keys deleted.
    pub deleted: u64,
    /// The previous key-value pairs, if requested.
    pub previous: Vec<KeyValue>,
}

impl From<v1::DeleteRangeResponse> for DeleteRangeResponse {
    fn from(response: v1::DeleteRangeResponse) -> Self {
        Self {
            header: response.header.unwrap_or_default().into(),
            deleted: response.deleted,
            previous: response.previous.into_iter().map(KeyValue::from).collect(),
        }
    }
}

/// A write that depends on the key's current value; await it to send it.
#[derive(Clone, Debug)]
#[must_use = "a request is sent when awaited"]
pub struct CompareAndSwap {
    client: Client,
    request: v1::CompareAndSwapRequest,
    /// 0: no TTL.
    ttl_ms: u64,
    timeout: Duration,
}

impl CompareAndSwap {
    /// Timeout of this request, including retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Attaches the key to a lease.
    pub fn lease(mut self, lease: LeaseId) -> Self {
        self.request.lease = lease.get();
        self
    }

    /// Gives the key a TTL, as [`Put::ttl`] does. Cannot be combined with [`lease`](Self::lease).
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl_ms = ttl_ms(ttl);
        self
    }
}

impl IntoFuture for CompareAndSwap {
    type Output = Result<CompareAndSwapResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, mut request, ttl_ms, timeout } = self;
        if ttl_ms == 0 {
            return Box::pin(
                async move { write(&client, &mut request, timeout).await.map(CompareAndSwapResponse::from) },
            );
        }
        Box::pin(async move {
            write(&client, &mut swap_with_ttl(request, ttl_ms), timeout).await.map(CompareAndSwapResponse::from)
        })
    }
}

/// A transaction that does the same as the request. The request has no field for a TTL.
fn swap_with_ttl(request: v1::CompareAndSwapRequest, ttl_ms: u64) -> v1::TxnRequest {
    use v1::compare::Target;
    use v1::txn_operation::Operation;
    let v1::CompareAndSwapRequest { key, expected, value, lease, session: _ } = request;
    let target = expected.map_or(Target::Version(0), Target::Value);
    let put = v1::PutRequest { key: key.clone(), value, lease, ttl_ms, ..v1::PutRequest::default() };
    write_or_read(key, target, Operation::Put(put))
}

/// The result of a compare-and-swap, or of another write with a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompareAndSwapResponse {
    /// The responding node, and the revision of the write or, on failure, of the comparison.
    pub header: Header,
    /// Whether the condition held, and the write was applied.
    pub succeeded: bool,
    /// On failure, the current key and value, or `None` if the key does not exist.
    pub current: Option<KeyValue>,
}

impl From<v1::CompareAndSwapResponse> for CompareAndSwapResponse {
    fn from(response: v1::CompareAndSwapResponse) -> Self {
        Self {
            header: response.header.unwrap_or_default().into(),
            succeeded: response.succeeded,
            current: response.current.map(KeyValue::from),
        }
    }
}

impl From<v1::TxnResponse> for CompareAndSwapResponse {
    fn from(mut response: v1::TxnResponse) -> Self {
        let current = match response.results.pop().and_then(|result| result.result) {
            Some(v1::txn_result::Result::Get(get)) => get.kv.map(KeyValue::from),
            _ => None,
        };
        Self { header: response.header.unwrap_or_default().into(), succeeded: response.succeeded, current }
    }
}

impl Client {
    /// Writes a key. Once this succeeds, the write is replicated, and as durable as the server's persistence policy
    /// guarantees.
    ///
    /// Dropping the future leaves the outcome unknown.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// let first = client.put("greeting", "hello").await?;
    /// let second = client.put("greeting", "hello, world").return_previous().await?;
    /// assert!(second.header.revision > first.header.revision);
    /// assert_eq!(second.previous.map(|kv| kv.value).as_deref(), Some(&b"hello"[..]));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// `InvalidArgument`, `ResourceExhausted`, `LeadershipLost`, `Unavailable`, `DeadlineExceeded`, `WrongCluster`,
    /// `Closed`. [`Error::outcome`] tells whether the write took effect.
    pub fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Put {
        let request = v1::PutRequest { key: key.into_bytes(), value: value.into_bytes(), ..Default::default() };
        Put::of(self, request)
    }

    /// Deletes a key. Deleting a key that does not exist is not an error.
    ///
    /// Dropping the future leaves the outcome unknown.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// client.put("greeting", "hello").await?;
    /// assert!(client.delete("greeting").await?.deleted);
    /// assert!(!client.delete("greeting").await?.deleted);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`put`](Self::put).
    pub fn delete(&self, key: impl IntoBytes) -> Delete {
        Delete::of(self, v1::DeleteRequest { key: key.into_bytes(), ..Default::default() })
    }

    /// Atomically deletes all keys in a range.
    ///
    /// Dropping the future leaves the outcome unknown.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::KeyRange;
    ///
    /// client.put("jobs/1", "done").await?;
    /// client.put("jobs/2", "done").await?;
    /// assert_eq!(client.delete_range(KeyRange::prefix("jobs/")).await?.deleted, 2);
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`put`](Self::put), and also `InvalidArgument` if the prefix, the start or the end is empty. Delete
    /// every key with [`KeyRange::all`], and up to the last key with [`KeyRange::from`].
    pub fn delete_range(&self, range: KeyRange) -> DeleteRange {
        DeleteRange::of(self, v1::DeleteRangeRequest { range: Some(range.for_deletion()), ..Default::default() })
    }

    /// Sets the key to `value` if its current value is `expected`. An `expected` of `None` requires that the key does
    /// not exist. A mismatch is not an error.
    ///
    /// Dropping the future leaves the outcome unknown.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// let created = client.compare_and_swap("counter", None::<&[u8]>, "1").await?;
    /// let swapped = client.compare_and_swap("counter", Some("1"), "2").await?;
    /// let late = client.compare_and_swap("counter", Some("1"), "3").await?;
    /// assert_eq!((created.succeeded, swapped.succeeded, late.succeeded), (true, true, false));
    /// assert_eq!(late.current.map(|kv| kv.value).as_deref(), Some(&b"2"[..]));
    ///
    /// let claim = || client.compare_and_swap("owner", None::<&[u8]>, "me").ttl(std::time::Duration::from_secs(9));
    /// assert!(claim().await?.succeeded);
    /// assert_eq!(claim().await?.current.map(|kv| kv.value).as_deref(), Some(&b"me"[..]));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`put`](Self::put).
    pub fn compare_and_swap(
        &self,
        key: impl IntoBytes,
        expected: Option<impl IntoBytes>,
        value: impl IntoBytes,
    ) -> CompareAndSwap {
        let request = v1::CompareAndSwapRequest {
            key: key.into_bytes(),
            expected: expected.map(IntoBytes::into_bytes),
            value: value.into_bytes(),
            ..Default::default()
        };
        CompareAndSwap { client: self.clone(), request, ttl_ms: 0, timeout: self.call_timeout() }
    }
}
