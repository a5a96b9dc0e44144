//! Fencing tokens: their order and their text.

use std::ffi::c_char;
use std::ptr;

use ::d_engine_client::{Epoch, FencingToken, Revision};

use crate::ffi;

/// The size of a buffer that has room for the text of any token, with its terminating zero.
pub const D_ENGINE_TOKEN_TEXT_SIZE: usize = 42;

/// A fencing token, which grows with every holder of a lock: compare tokens with d_engine_token_compare. Send it
/// along with writes to the resource that the lock protects, which has to remember the greatest token and to reject
/// smaller ones.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct d_engine_token {
    /// The restore epoch of the cluster.
    pub epoch: u64,
    /// The revision at which the holder joined the lock's queue.
    pub revision: u64,
}

impl From<d_engine_token> for FencingToken {
    fn from(token: d_engine_token) -> Self {
        Self { epoch: Epoch(token.epoch), revision: Revision(token.revision) }
    }
}

/// Returns -1 if token is older than other, 1 if it is newer, and 0 if they are equal.
#[unsafe(no_mangle)]
pub extern "C" fn d_engine_token_compare(token: d_engine_token, other: d_engine_token) -> i32 {
    FencingToken::from(token).cmp(&other.into()) as i32
}

/// Writes a token as zero-terminated text, such as "42", into a buffer of size bytes. Returns false, and writes
/// nothing, if the buffer is null or too small. D_ENGINE_TOKEN_TEXT_SIZE is always enough.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_token_format(token: d_engine_token, buffer: *mut c_char, size: usize) -> bool {
    let text = format!("{}\0", FencingToken::from(token));
    if buffer.is_null() || size < text.len() {
        return false;
    }
    // SAFETY: the buffer is valid for writes of `size` bytes.
    unsafe { ptr::copy_nonoverlapping(text.as_ptr(), buffer.cast(), text.len()) };
    true
}

/// Parses the text of a token. Returns false, and leaves token unchanged, if an argument is null or the text is not a
/// decimal integer. The form "1.42" of releases up to 0.8.0 is accepted too; without it, the epoch is 0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_token_parse(text: *const c_char, token: *mut d_engine_token) -> bool {
    // SAFETY: the text is null or NUL-terminated.
    let Ok(FencingToken { epoch, revision }) = unsafe { ffi::text(text) }.parse() else { return false };
    if token.is_null() {
        return false;
    }
    // SAFETY: `token` is valid for writes.
    unsafe { token.write(d_engine_token { epoch: epoch.get(), revision: revision.get() }) };
    true
}
