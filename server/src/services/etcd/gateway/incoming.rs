//! The body of a request to the gateway. It is read incrementally, so that little is buffered before the sender is
//! authenticated.

use axum::body::{Body, BodyDataStream};
use futures_util::stream::Fuse;
use futures_util::{StreamExt, TryStreamExt};
use tonic::Status;

pub(super) struct IncomingBody {
    received: Vec<u8>,
    rest: Fuse<BodyDataStream>,
    /// The number of bytes after which draining a rejected body stops.
    discarded_bytes_max: usize,
}

impl IncomingBody {
    pub(super) fn new(body: Body, discarded_bytes_max: usize) -> Self {
        Self { received: Vec::new(), rest: body.into_data_stream().fuse(), discarded_bytes_max }
    }

    /// Reads and returns the whole body, or a prefix that is longer than `bytes`.
    pub(super) async fn read_until_longer_than(&mut self, bytes: usize) -> Result<&[u8], Status> {
        let unreadable = |error| Status::invalid_argument(format!("the body cannot be read: {error}"));
        while self.received.len() <= bytes
            && let Some(data) = self.rest.try_next().await.map_err(unreadable)?
        {
            self.received.extend_from_slice(&data);
        }
        Ok(&self.received)
    }

    /// Drains the body and then returns `error`. An HTTP/1.1 client that is still sending would otherwise miss the
    /// error.
    pub(super) async fn drain_and_reject(mut self, error: Status) -> Status {
        let mut discarded = std::mem::take(&mut self.received).len();
        while discarded <= self.discarded_bytes_max
            && let Some(Ok(data)) = self.rest.next().await
        {
            discarded += data.len();
        }
        error
    }
}
