//! Exposes the private HTTP/2 and protobuf parsers of `services` to the fuzz targets in `tests/fuzz`.

use bytes::Bytes;
use d_engine_proto::v1;

use super::authority::hpack::HpackRewriter;
use super::authority::{AuthorityRewriter, PREFACE};
use super::pipeline::{fast_decode_get, fast_decode_put};

/// The bytes that h2 reads from a connection on which `frames` arrive in chunks of `chunk_bytes`.
pub fn repaired_frames(frames: &[u8], chunk_bytes: usize) -> Vec<u8> {
    let mut rewriter = AuthorityRewriter::default();
    [PREFACE, frames].concat().chunks(chunk_bytes).for_each(|chunk| rewriter.receive(chunk));
    rewriter.pass_through();
    rewriter.output.to_vec()
}

/// Returns the function that repairs the `:authority` in the HPACK header blocks of one connection. That function
/// returns `None` for a malformed block.
pub fn header_block_repair() -> impl FnMut(&[u8]) -> Option<Vec<u8>> {
    let mut rewriter = HpackRewriter::default();
    move |block| rewriter.repair(block)
}

/// Decodes an operation of a `Pipeline` stream with the hand-written decoders for plain gets and puts; `None` if
/// neither applies.
pub fn fast_decode_operation(operation: &Bytes) -> Option<v1::Operation> {
    // The decoders take the whole received message, and the operation within it. Here the two are the same.
    let Some((id, timeout_us, get)) = fast_decode_get(operation, operation) else {
        return fast_decode_put(operation, operation);
    };
    let request = Some(v1::operation::Request::Get(get));
    Some(v1::Operation { id, timeout_us, request, ..v1::Operation::default() })
}
