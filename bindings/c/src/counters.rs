//! Blocking calls for counters.

use d_engine_proto::v1::{self, operation};

use crate::answer::d_engine_answer;
use crate::bytes::{InvalidBytes, d_engine_bytes};
use crate::client::{call, d_engine_client};
use crate::ffi::{ffi_call, read_options};

/// Options of an increment.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_increment_options {
    /// sizeof(d_engine_increment_options); 0 is rejected
    pub size: usize,
    /// The timeout of the request. 0 means the client's call timeout.
    pub timeout_ms: u64,
    /// The TTL of the key if this increment creates it, or 0 for none. Later increments do not extend it.
    pub ttl_ms: u64,
    /// Points to the lowest new value that is allowed (inclusive). Null means no lower bound.
    pub min: *const i64,
    /// Points to the highest new value that is allowed (inclusive). Null means no upper bound.
    pub max: *const i64,
}

impl d_engine_increment_options {
    /// # Safety
    /// As [`d_engine_bytes::as_slice`], and each bound is null or valid for reads.
    pub(crate) unsafe fn request(self, key: d_engine_bytes, delta: i64) -> Result<v1::IncrementRequest, InvalidBytes> {
        // SAFETY: guaranteed by the caller.
        let (key, min, max) = unsafe { (key.to_bytes()?, self.min.as_ref().copied(), self.max.as_ref().copied()) };
        Ok(v1::IncrementRequest { key, delta, min, max, ttl_ms: self.ttl_ms, session: None })
    }
}

/// Atomically adds delta, which may be negative, to the counter at key; d_engine_answer_counter returns the new value.
/// The increment is applied exactly once, even if the client retries it. A missing key counts as 0, and the value is
/// stored as decimal text. Nothing changes if this returns D_ENGINE_OUT_OF_BOUNDS, D_ENGINE_NOT_A_NUMBER or
/// D_ENGINE_COUNTER_OVERFLOW. options and answer may be null; free the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_increment(
    client: *const d_engine_client,
    key: d_engine_bytes,
    delta: i64,
    options: *const d_engine_increment_options,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the arguments are valid for reads, the options for their stated size, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let options = read_options(options)?;
            call(client, operation::Request::Increment(options.request(key, delta)?), options.timeout_ms)
        })
    }
}
