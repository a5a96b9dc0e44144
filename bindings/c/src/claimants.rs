//! The blocking call that reads who holds a lock, and who waits for it.

use d_engine_bridge::messages::{Claim, ClientRequest, LockClaimant};

use crate::answer::{array_out, d_engine_answer};
use crate::bytes::d_engine_bytes;
use crate::client::{call, d_engine_client};
use crate::ffi::{deref, ffi_call};
use crate::tokens::d_engine_token;

/// A holder or a waiter of a lock, a semaphore or an election.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct d_engine_claimant {
    /// Its user, host, process and label, or the value that a candidate has set. UTF-8 without a terminating zero.
    pub description: d_engine_bytes,
    /// Its key in the store.
    pub key: d_engine_bytes,
    /// The lease of that key, or 0 if there is none. Revoking it removes the claimant.
    pub lease: u64,
    /// Its fencing token.
    pub token: d_engine_token,
    /// The number of permits with which it asked: 1 for a lock or an election.
    pub permits: u32,
}

impl d_engine_claimant {
    /// Points to the bytes of `claimant`, which do not move when `claimant` does.
    pub(crate) fn of(claimant: &LockClaimant) -> Self {
        Self {
            description: d_engine_bytes::of(claimant.description.as_bytes()),
            key: d_engine_bytes::of(&claimant.key),
            lease: claimant.lease,
            token: d_engine_token { epoch: claimant.epoch, revision: claimant.revision },
            permits: claimant.permits,
        }
    }
}

/// Reads the holders and the waiters of a lock, a semaphore or an election, as of one revision; d_engine_answer_holders
/// and d_engine_answer_waiters return them. A free name has none. A timeout of 0 means the client's call timeout. Free the
/// answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_status(
    client: *const d_engine_client,
    name: d_engine_bytes,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the client was not freed, the name is valid for reads, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let request = ClientRequest::LockStatus(Claim { name: name.to_bytes()?, ..Claim::default() });
            call(client, request, timeout_ms)
        })
    }
}

/// Returns a pointer to the first holder after d_engine_lock_status, and stores the number of holders in count. They are
/// in the order of their requests. Valid until the answer is freed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_holders(
    answer: *const d_engine_answer,
    count: *mut usize,
) -> *const d_engine_claimant {
    // SAFETY: the answer was not freed, and `count` is valid for writes.
    unsafe { array_out(deref(answer).map_or(&[], |answer| &answer.holders), count) }
}

/// Like d_engine_answer_holders, for the waiters. They are in the order in which they will acquire the lock.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_waiters(
    answer: *const d_engine_answer,
    count: *mut usize,
) -> *const d_engine_claimant {
    // SAFETY: the answer was not freed, and `count` is valid for writes.
    unsafe { array_out(deref(answer).map_or(&[], |answer| &answer.waiters), count) }
}
