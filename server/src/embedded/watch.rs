//! Key watches for an embedding application. The node's watch registry delivers events in batches that all watchers
//! share, and the receivers in this module return those events one by one.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use d_engine_common::exclusive::poll_cooperatively;
use d_engine_proto::{Revision, WatchEvent, v1};
use futures_util::Stream;

use super::LocalClientError;
use crate::engine::EngineError;
use crate::watch::{Delivery, Update, Watch, WatchError};

/// The keys to watch and the start revision. A plain key converts to a watch of that key's future changes.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchRequest(pub(super) v1::WatchCreate);

impl WatchRequest {
    /// Watches one key.
    #[must_use]
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        let start = Bytes::copy_from_slice(key.as_ref());
        // The end is exclusive, and the next key in byte order is this key plus a zero byte.
        let end = [key.as_ref(), &[0]].concat();
        Self::range(start, end.into())
    }

    /// Watches all keys that begin with `prefix`. An empty prefix matches all keys.
    #[must_use]
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        let prefix = prefix.as_ref();
        Self::range(Bytes::copy_from_slice(prefix), prefix_range_end(prefix))
    }

    fn range(start: Bytes, end: Bytes) -> Self {
        Self(v1::WatchCreate { range: Some(v1::KeyRange { start, end }), ..v1::WatchCreate::default() })
    }

    /// Starts at this revision, past or future. By default, a watch starts after the last revision that the node has
    /// applied.
    #[must_use]
    pub fn from(mut self, revision: Revision) -> Self {
        self.0.from_revision = revision.get();
        self
    }

    /// Adds the previous value of the key to each event.
    #[must_use]
    pub fn previous(mut self) -> Self {
        self.0.previous = true;
        self
    }
}

impl<K: AsRef<[u8]>> From<K> for WatchRequest {
    fn from(key: K) -> Self {
        Self::key(key)
    }
}

/// The first key after all that begin with `prefix`; empty if there is none.
pub(super) fn prefix_range_end(prefix: &[u8]) -> Bytes {
    // The last byte that is not 0xFF is incremented, and the bytes after it are dropped.
    let kept_len = prefix.iter().rposition(|&byte| byte != u8::MAX).map_or(0, |last| last + 1);
    let mut end = prefix[..kept_len].to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

/// Receives the events of a watch, with their metadata, in revision order, each exactly once. It is also a [`Stream`].
/// Dropping it cancels the watch; keeping it after the engine has stopped only costs memory.
pub struct EventReceiver {
    /// `None` once the watch has ended, so that the receiver keeps nothing of the engine alive.
    watch: Option<Watch>,
    delivery: Option<(Arc<Delivery>, usize)>,
    end_reason: Option<LocalClientError>,
    has_yielded: bool,
}

impl EventReceiver {
    pub(super) fn new(watch: Watch) -> Self {
        Self { watch: Some(watch), delivery: None, end_reason: None, has_yielded: false }
    }

    /// Returns the next event, or `None` once the watch has ended; [`end_reason`](Self::end_reason) then tells why. It
    /// waits without a timeout, even while there is no leader. Dropping the future loses no event.
    pub async fn recv(&mut self) -> Option<v1::WatchEvent> {
        poll_fn(|context| self.poll_recv(context)).await
    }

    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<v1::WatchEvent>> {
        let mut has_yielded = self.has_yielded;
        let event = poll_cooperatively(&mut has_yielded, context, |context| self.poll_event(context));
        self.has_yielded = has_yielded;
        event
    }

    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Option<v1::WatchEvent>> {
        loop {
            if let Some((delivery, next)) = &mut self.delivery {
                let event = delivery.events().nth(*next);
                *next += 1;
                if event.is_some() {
                    return Poll::Ready(event);
                }
                self.delivery = None;
            }
            let Some(watch) = &mut self.watch else { return Poll::Ready(None) };
            match ready!(watch.poll_next(context)) {
                Some(Ok(Update::Events(delivery))) => self.delivery = Some((delivery, 0)),
                Some(Ok(Update::Bookmark(_))) => {}
                Some(Err(error)) => self.end(match error {
                    WatchError::Stopping => LocalClientError::Stopped,
                    error => LocalClientError::Engine(EngineError::from(error)),
                }),
                None => self.end(LocalClientError::Stopped),
            }
        }
    }

    fn end(&mut self, reason: LocalClientError) {
        self.watch = None;
        self.end_reason = Some(reason);
    }

    /// Returns why the watch ended, or `None` while it is active: [`LocalClientError::Stopped`] if the engine stopped,
    /// or `Compacted` if the next revision has been compacted.
    #[must_use]
    pub fn end_reason(&self) -> Option<&LocalClientError> {
        self.end_reason.as_ref()
    }
}

impl Stream for EventReceiver {
    type Item = v1::WatchEvent;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<v1::WatchEvent>> {
        self.get_mut().poll_recv(context)
    }
}

impl fmt::Debug for EventReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cursor = self.watch.as_ref().map(Watch::cursor);
        f.debug_struct("EventReceiver")
            .field("cursor", &cursor)
            .field("end_reason", &self.end_reason)
            .finish_non_exhaustive()
    }
}

/// Receives the events of a watch as keys and values. It is also a [`Stream`]. Dropping it cancels the watch.
#[derive(Debug)]
pub struct WatchReceiver(pub(super) EventReceiver);

impl WatchReceiver {
    /// Returns the next event, like [`EventReceiver::recv`].
    pub async fn recv(&mut self) -> Option<WatchEvent> {
        poll_fn(|context| self.poll_recv(context)).await
    }

    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<WatchEvent>> {
        loop {
            let Some(event) = ready!(self.0.poll_recv(context)) else { return Poll::Ready(None) };
            let kind = event.kind();
            // No event is skipped: `kv` is optional in protobuf, but every event has it.
            let Some(kv) = event.kv else { continue };
            return Poll::Ready(Some(match kind {
                v1::watch_event::Kind::Delete => WatchEvent::Delete(kv.key),
                _ => WatchEvent::Put(kv.key, kv.value),
            }));
        }
    }

    /// Returns why the watch ended, like [`EventReceiver::end_reason`].
    #[must_use]
    pub fn end_reason(&self) -> Option<&LocalClientError> {
        self.0.end_reason()
    }
}

impl Stream for WatchReceiver {
    type Item = WatchEvent;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<WatchEvent>> {
        self.get_mut().poll_recv(context)
    }
}

/// A snapshot of the watched keys at one revision, and a watch of their later changes.
#[derive(Debug)]
pub struct SnapshotWatch {
    /// The revision of the snapshot.
    pub revision: Revision,
    /// Every key with its value at that revision, in byte order.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// Every change after that revision.
    pub watch: WatchReceiver,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_range_end_is_first_key_after_prefix() {
        for (prefix, end) in [(&b"a"[..], &b"b"[..]), (b"a\xff", b"b"), (b"\xff\xff", b""), (b"", b""), (b"a/", b"a0")]
        {
            assert_eq!(prefix_range_end(prefix), end, "{prefix:?}");
        }
    }
}
