//! The body of a gateway request, read in steps, so that little of it is kept before its sender is authenticated.

use axum::body::{Body, BodyDataStream};
use futures_util::stream::Fuse;
use futures_util::{StreamExt, TryStreamExt};
use tonic::Status;

pub(super) struct Incoming {
    received: Vec<u8>,
    rest: Fuse<BodyDataStream>,
    discarded_bytes_max: usize,
}

impl Incoming {
    pub(super) fn new(body: Body, discarded_bytes_max: usize) -> Self {
        Self { received: Vec::new(), rest: body.into_data_stream().fuse(), discarded_bytes_max }
    }

    /// The whole body, or a prefix of more than `bytes`.
    pub(super) async fn read_beyond(&mut self, bytes: usize) -> Result<&[u8], Status> {
        let unreadable = |error| Status::invalid_argument(format!("the body cannot be read: {error}"));
        while self.received.len() <= bytes
            && let Some(data) = self.rest.try_next().await.map_err(unreadable)?
        {
            self.received.extend_from_slice(&data);
        }
        Ok(&self.received)
    }

    /// Discards the body before it returns the error, which an HTTP/1.1 client that is still sending would miss.
    pub(super) async fn reject(mut self, error: Status) -> Status {
        let mut discarded = std::mem::take(&mut self.received).len();
        while discarded <= self.discarded_bytes_max
            && let Some(Ok(data)) = self.rest.next().await
        {
            discarded += data.len();
        }
        error
    }
}
