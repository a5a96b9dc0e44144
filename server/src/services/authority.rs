//! Repairs requests with an invalid `:authority`. gRPC's C core sends all of a client's endpoints in that header, as
//! `10.0.0.1:2379,10.0.0.2:2379`, and etcd's Go client 3.5.0 sends `#initially=[10.0.0.1:2379]`. The server never reads
//! the authority, but its HTTP/2 library, h2, resets such a request before any service sees it, and has no option to
//! allow it. So this module rewrites the value in the byte stream that h2 reads:
//!
//! ```text
//! preface, frame, …, HEADERS, CONTINUATION, …, frame, …
//!                    └──── header block ─────┘
//! ```
//!
//! A client uses one authority for all its requests. So if the first request's authority is valid, the rest of the
//! connection passes through unchanged.

pub(super) mod hpack;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use crate::limits::FRAME_BYTES_MAX;
use hpack::HpackRewriter;

/// The HTTP/2 connection preface.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
/// The largest frame payload that every endpoint accepts (RFC 9113, section 4.2).
const DEFAULT_MAX_FRAME_BYTES: usize = 16 << 10;

const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;

const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const WITH_PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The size of one read, until the connection switches to pass-through.
const READ_BYTES: usize = 4 << 10;

/// A connection whose incoming bytes go through an [`AuthorityRewriter`].
pub(super) struct AuthorityRewritingStream<C> {
    connection: C,
    rewriter: AuthorityRewriter,
}

impl<C> AuthorityRewritingStream<C> {
    pub(super) fn new(connection: C) -> Self {
        Self { connection, rewriter: AuthorityRewriter::default() }
    }
}

/// Rewrites the bytes that a client sends into the bytes that h2 reads.
#[derive(Default)]
pub(super) struct AuthorityRewriter {
    stage: Stage,
    /// Received bytes that do not form a whole frame yet.
    input: BytesMut,
    /// The frames of an unfinished header block, and their concatenated fragments.
    partial_block: Option<(BytesMut, Vec<u8>)>,
    hpack: HpackRewriter,
    /// Bytes that are ready for h2.
    pub(super) output: BytesMut,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Preface,
    /// The first header block, which decides between the next two stages, is not complete yet.
    FirstRequest,
    /// The first request had an invalid authority, so every header block is inspected.
    Repairing,
    PassThrough,
}

impl AuthorityRewriter {
    pub(super) fn receive(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        if self.stage == Stage::PassThrough || self.process_frames().is_none() {
            self.pass_through();
        }
    }

    /// Releases all buffered bytes to h2, and stops rewriting.
    pub(super) fn pass_through(&mut self) {
        self.stage = Stage::PassThrough;
        self.output.extend_from_slice(&self.partial_block.take().unwrap_or_default().0);
        self.output.extend_from_slice(&std::mem::take(&mut self.input));
    }

    /// Processes all complete frames. `None` tells the caller to switch to pass-through: the connection needs no
    /// repair, or is malformed so that h2 rejects it anyway.
    fn process_frames(&mut self) -> Option<()> {
        if self.stage == Stage::Preface {
            let length = self.input.len().min(PREFACE.len());
            // Without the preface this is not HTTP/2, and needs no repair: the HTTP/1.1 server accepts any authority.
            self.input.starts_with(&PREFACE[..length]).then_some(())?;
            if length < PREFACE.len() {
                return Some(());
            }
            self.output.extend_from_slice(&self.input.split_to(length));
            self.stage = Stage::FirstRequest;
        }
        // A frame header has three bytes of payload length, the type (byte 3), the flags (byte 4) and the stream ID.
        while let [a, b, c, ..] = self.input[..] {
            let payload_bytes = u32::from_be_bytes([0, a, b, c]);
            (payload_bytes <= FRAME_BYTES_MAX).then_some(())?;
            let length = FRAME_HEADER_BYTES + payload_bytes as usize;
            if self.input.len() < length {
                break;
            }
            let frame = self.input.split_to(length);
            if frame[3] == HEADERS || self.partial_block.is_some() {
                self.collect(&frame)?;
            } else {
                self.output.extend_from_slice(&frame);
            }
        }
        Some(())
    }

    /// Adds a frame to the header block, and repairs the block once it is whole. `None`: switch to pass-through.
    fn collect(&mut self, frame: &[u8]) -> Option<()> {
        let (frames, block) = self.partial_block.get_or_insert_default();
        let expected = if frames.is_empty() { HEADERS } else { CONTINUATION };
        frames.extend_from_slice(frame);
        // The size limit keeps a header block that never ends from being buffered without bound.
        let is_in_order = frame[3] == expected && stream_id(frame) == stream_id(frames);
        (is_in_order && frames.len() <= 2 * FRAME_BYTES_MAX as usize).then_some(())?;
        block.extend_from_slice(fragment(frame)?);
        if frame[4] & END_HEADERS == 0 {
            return Some(());
        }
        let repaired = self.hpack.repair(block)?;
        if repaired != *block {
            self.stage = Stage::Repairing;
            put_block(&mut self.output, frames, &repaired);
        } else if self.stage == Stage::Repairing {
            self.output.extend_from_slice(frames);
        } else {
            // The first request is valid.
            return None;
        }
        self.partial_block = None;
        Some(())
    }
}

fn stream_id(frame: &[u8]) -> &[u8] {
    &frame[5..FRAME_HEADER_BYTES]
}

fn fragment(frame: &[u8]) -> Option<&[u8]> {
    let (flags, mut payload) = (if frame[3] == HEADERS { frame[4] } else { 0 }, &frame[FRAME_HEADER_BYTES..]);
    if flags & PADDED != 0 {
        let (padding, padded) = payload.split_first()?;
        payload = &padded[..padded.len().checked_sub(usize::from(*padding))?];
    }
    if flags & WITH_PRIORITY != 0 { payload.get(PRIORITY_BYTES..) } else { Some(payload) }
}

/// Appends the header block `block` to `output`, as frames that replace `original_frames`. Drops their padding and
/// priority, which h2 ignores.
fn put_block(output: &mut BytesMut, original_frames: &[u8], block: &[u8]) {
    let (mut frame_type, mut flags) = (HEADERS, original_frames[4] & END_STREAM);
    let mut fragments = block.chunks(DEFAULT_MAX_FRAME_BYTES).peekable();
    while let Some(fragment) = fragments.next() {
        output.put_uint(fragment.len() as u64, 3);
        output.put_slice(&[frame_type, if fragments.peek().is_some() { flags } else { flags | END_HEADERS }]);
        output.put_slice(stream_id(original_frames));
        output.put_slice(fragment);
        (frame_type, flags) = (CONTINUATION, 0);
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for AuthorityRewritingStream<C> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { connection, rewriter } = &mut *self;
        while rewriter.output.is_empty() {
            if rewriter.stage == Stage::PassThrough {
                return Pin::new(connection).poll_read(cx, buffer);
            }
            let mut bytes = [0; READ_BYTES];
            let mut received = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut *connection).poll_read(cx, &mut received))?;
            if received.filled().is_empty() { rewriter.pass_through() } else { rewriter.receive(received.filled()) }
        }
        let length = rewriter.output.len().min(buffer.remaining());
        buffer.put_slice(&rewriter.output[..length]);
        rewriter.output.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for AuthorityRewritingStream<C> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write_vectored(cx, bytes)
    }
}

impl<C: Connected> Connected for AuthorityRewritingStream<C> {
    type ConnectInfo = C::ConnectInfo;

    fn connect_info(&self) -> C::ConnectInfo {
        self.connection.connect_info()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn frame(frame_type: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[frame_type, flags, 0, 0, 0, 1], payload].concat()
    }

    /// An HPACK header block: `:method POST`, `:authority` with this length-prefixed value, and `:scheme http`.
    fn block(authority: &[u8]) -> Vec<u8> {
        [&[0x83, 0x41][..], authority, &[0x86]].concat()
    }

    /// The bytes that h2 reads if the client sends `sent` one byte at a time.
    async fn rewritten(sent: &[u8]) -> Vec<u8> {
        let (mut client, connection) = tokio::io::duplex(1);
        let mut received = Vec::new();
        let mut connection = AuthorityRewritingStream::new(connection);
        let writing = async {
            client.write_all(sent).await.unwrap();
            drop(client);
        };
        let (_, result) = tokio::join!(writing, connection.read_to_end(&mut received));
        result.unwrap();
        received
    }

    #[tokio::test]
    async fn invalid_authority_is_rewritten_in_plain_padded_and_continued_frames() {
        let (invalid, valid) = (block(b"\x05#a,#b"), block(b"\x05xxxxx"));
        let (settings, data) = (frame(4, 0, b"\0\x03\0\0\0\x64"), frame(0, END_STREAM, b"message"));
        let connection = |request: &[u8]| [PREFACE, &settings, request, &data, request, &data].concat();
        let padded = [&[2, 0, 0, 0, 0, 16][..], &invalid, &[0, 0]].concat();
        for request in [
            frame(HEADERS, END_HEADERS, &invalid),
            frame(HEADERS, END_HEADERS | PADDED | WITH_PRIORITY, &padded),
            [frame(HEADERS, 0, &invalid[..4]), frame(CONTINUATION, END_HEADERS, &invalid[4..])].concat(),
        ] {
            assert_eq!(rewritten(&connection(&request)).await, connection(&frame(HEADERS, END_HEADERS, &valid)));
        }
    }

    #[tokio::test]
    async fn long_header_block_is_split_at_max_frame_size() {
        let long = |authority| [block(authority), vec![0x86; DEFAULT_MAX_FRAME_BYTES]].concat();
        let sent = [PREFACE, &frame(HEADERS, END_HEADERS | END_STREAM, &long(b"\x01#"))].concat();
        let repaired = long(b"\x01x");
        let (first, second) = repaired.split_at(DEFAULT_MAX_FRAME_BYTES);
        let expected = [PREFACE, &frame(HEADERS, END_STREAM, first), &frame(CONTINUATION, END_HEADERS, second)];
        assert_eq!(rewritten(&sent).await, expected.concat());
    }

    #[tokio::test]
    async fn valid_malformed_and_non_http2_input_is_forwarded_unchanged() {
        let invalid = frame(HEADERS, END_HEADERS, &block(b"\x05#a,#b"));
        for frames in [
            [frame(HEADERS, END_HEADERS, &block(b"\x09localhost")), invalid.clone()].concat(),
            vec![0xff; 100],
            invalid[..14].to_vec(),
            frame(HEADERS, END_HEADERS | PADDED | WITH_PRIORITY, &[200, 1]),
            frame(HEADERS, END_HEADERS, &[0x41, 0x7f, 0xff]),
            [frame(HEADERS, 0, &[0x83]), frame(0, 0, b"data"), invalid.clone()].concat(),
        ] {
            let sent = [PREFACE, &frames].concat();
            assert_eq!(rewritten(&sent).await, sent);
        }
        for sent in [b"GET / HTTP/1.1\r\nHost: #a,#b\r\n\r\n", &b"PRI"[..], b""] {
            assert_eq!(rewritten(sent).await, sent);
        }
    }

    #[test]
    fn buffering_of_an_unterminated_header_block_is_bounded() {
        let mut rewriter = AuthorityRewriter::default();
        rewriter.receive(&[PREFACE, &frame(HEADERS, 0, b"")].concat());
        rewriter.receive(&frame(CONTINUATION, 0, b"").repeat(FRAME_BYTES_MAX as usize));
        assert!(rewriter.partial_block.is_none() && rewriter.input.is_empty());
    }
}
