//! Coalesces the frames of a small unary response into one write, like `TCP_CORK`.
//!
//! The HTTP/2 library, h2, flushes after it has acknowledged a ping, and after each data frame of 256 bytes or more.
//! etcd's client pings all the time, so a response to it would take three writes: the ping acknowledgement, the data
//! and the trailers. Here, a flush first yields to the other tasks. When h2 is polled again, it adds the frames that
//! are ready by then. A flush still completes only once everything is written.

use std::io::{self, IoSlice};
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

/// The capacity of the buffer. Larger writes are not copied.
const BUFFER_BYTES_MAX: usize = 8 << 10;

/// A stream that can buffer small writes until they are flushed.
pub(super) struct CorkedStream<S> {
    pub(super) inner: S,
    buffer: Vec<u8>,
    /// Whether more frames are likely to follow the buffered ones. The next flush then yields once before it writes.
    expects_more: bool,
}

impl<S: AsyncWrite + Unpin> CorkedStream<S> {
    pub(super) fn new(inner: S) -> Self {
        Self { inner, buffer: Vec::new(), expects_more: false }
    }

    /// Buffers `slices` if `may_buffer` is set and they fit. Otherwise writes the buffer and then `slices`. The caller
    /// sets `may_buffer` only on connections that carry etcd's `KV` requests.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
        may_buffer: bool,
    ) -> Poll<io::Result<usize>> {
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        if !may_buffer || self.buffer.len() + bytes > BUFFER_BYTES_MAX {
            ready!(self.poll_write_buffer(cx))?;
            return Pin::new(&mut self.inner).poll_write_vectored(cx, slices);
        }
        // More frames are likely after the first write into an empty buffer, such as a ping acknowledgement. They are
        // also likely after a write with a second slice: that is the payload of a data frame, so trailers will follow.
        self.expects_more |= self.buffer.is_empty() || slices.len() > 1;
        self.buffer.reserve(bytes);
        for slice in slices {
            self.buffer.extend_from_slice(slice);
        }
        Poll::Ready(Ok(bytes))
    }

    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if mem::take(&mut self.expects_more) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.poll_write_buffer(cx))?;
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    pub(super) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_buffer(cx))?;
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }

    /// Writes the buffered bytes and frees the buffer, so that an idle connection uses no memory for it.
    fn poll_write_buffer(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            match ready!(Pin::new(&mut self.inner).poll_write(cx, &self.buffer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.buffer = self.buffer.split_off(written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Waker;

    use tokio::io::AsyncReadExt;

    use super::*;

    #[test]
    fn response_frames_are_coalesced_into_one_write() {
        let (mut corked, cx) = (CorkedStream::new(Vec::new()), &mut Context::from_waker(Waker::noop()));
        for frames in [&["pong "][..], &["headers ", "data "], &["trailers"]] {
            assert_eq!(corked.inner, b"");
            let slices: Vec<_> = frames.iter().map(|frame| IoSlice::new(frame.as_bytes())).collect();
            assert!(corked.poll_write(cx, &slices, true).is_ready());
            assert_eq!(corked.poll_flush(cx).is_ready(), frames == ["trailers"]);
        }
        assert_eq!(corked.inner, b"pong headers data trailers");
    }

    #[tokio::test]
    async fn a_slow_reader_gets_small_and_large_writes_in_order() {
        let (writer, mut reader) = tokio::io::duplex(7);
        let writes = [vec![1; 100], vec![2; 2 * BUFFER_BYTES_MAX], vec![3; 100]];
        let (mut corked, mut received) = (CorkedStream::new(writer), Vec::new());
        let writing = async {
            for mut rest in writes.iter().map(Vec::as_slice) {
                while !rest.is_empty() {
                    rest = &rest[poll_fn(|cx| corked.poll_write(cx, &[IoSlice::new(rest)], true)).await?..];
                }
            }
            poll_fn(|cx| corked.poll_shutdown(cx)).await
        };
        tokio::try_join!(writing, reader.read_to_end(&mut received)).unwrap();
        assert_eq!(received, writes.concat());
    }
}
