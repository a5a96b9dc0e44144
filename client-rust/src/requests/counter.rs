//! Atomic counters.

use std::time::Duration;

use d_engine_proto::v1;

use super::write::{ttl_ms, write_request};
use crate::client::Client;
use crate::types::{Header, IntoBytes};

write_request! {
    /// An increment of a counter; await it to send it.
    Increment(IncrementRequest) -> IncrementResponse {
        /// Fails with `OutOfBounds`, and changes nothing, if the new value would be less than `min`.
        pub fn min(mut self, min: i64) -> Self {
            self.request.min = Some(min);
            self
        }

        /// Fails with `OutOfBounds`, and changes nothing, if the new value would be greater than `max`.
        pub fn max(mut self, max: i64) -> Self {
            self.request.max = Some(max);
            self
        }

        /// Gives the key a TTL, from 100 milliseconds to a year, if this increment creates it. An existing key keeps
        /// its TTL or lease, or stays without one.
        pub fn ttl(mut self, ttl: Duration) -> Self {
            self.request.ttl_ms = ttl_ms(ttl);
            self
        }
    }
}

/// The result of an increment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncrementResponse {
    /// The responding node, and the revision of this write.
    pub header: Header,
    /// The value of the counter after this increment.
    pub value: i64,
}

impl From<v1::IncrementResponse> for IncrementResponse {
    fn from(response: v1::IncrementResponse) -> Self {
        Self { header: response.header.unwrap_or_default().into(), value: response.value }
    }
}

impl Client {
    /// Atomically adds `delta`, which may be negative, to a counter and returns the new value. Retries are
    /// deduplicated, so a successful increment was applied exactly once.
    ///
    /// A counter is an ordinary key that holds a signed 64-bit integer as decimal text. A missing key counts as 0. The
    /// caller needs both read and write permission for the key.
    ///
    /// Dropping the future leaves the outcome unknown.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs"));
    /// # fn main() { run(async |client| {
    /// use d_engine_client::ErrorKind;
    ///
    /// assert_eq!(client.increment("seats", 3).await?.value, 3);
    /// assert_eq!(client.increment("seats", -1).min(0).await?.value, 2);
    /// let sold_out = client.increment("seats", -5).min(0).await.unwrap_err();
    /// assert_eq!(sold_out.kind(), ErrorKind::OutOfBounds);
    /// assert_eq!(client.get("seats").await?.into_value().as_deref(), Some(&b"2"[..]));
    /// # Ok(()) }) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`put`](Self::put), and these, which change nothing:
    ///
    /// - `NotANumber` if the key holds something other than a signed 64-bit decimal integer;
    /// - `OutOfBounds` if the result would violate [`min`](Increment::min) or [`max`](Increment::max);
    /// - `CounterOverflow` if the result does not fit in an `i64`;
    /// - `InvalidArgument` if `min` is greater than `max`.
    pub fn increment(&self, key: impl IntoBytes, delta: i64) -> Increment {
        let request = v1::IncrementRequest { key: key.into_bytes(), delta, ..Default::default() };
        Increment::of(self, request)
    }
}
