//! Blocking calls for elections.

use std::ptr;
use std::time::Duration;

use d_engine_bridge::ForkGuard;
use d_engine_bridge::messages::{Claim, ClientRequest, Handle, Leader, Proclaim};

use crate::answer::d_engine_answer;
use crate::bytes::d_engine_bytes;
use crate::client::{call, d_engine_client, timeout};
use crate::ffi::{deref, ffi_call, free, out_pointer, read_options};
use crate::locks::d_engine_lock;
use crate::resource::{Resource, open};
use crate::tokens::d_engine_token;

/// Follows the leader of an election, also across failovers. It is thread-safe.
#[derive(Debug)]
pub struct d_engine_observer(ForkGuard<Resource>);

/// Options of a campaign.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_campaign_options {
    /// sizeof(d_engine_campaign_options); 0 is rejected
    pub size: usize,
    /// How long to wait for the leadership. 0 means no timeout.
    pub timeout_ms: u64,
    /// The TTL after which the leadership ends if this process dies. 0 means 10 seconds.
    pub ttl_ms: u64,
}

/// The leader of an election.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct d_engine_leader {
    /// The value that it has published, such as its address.
    pub value: d_engine_bytes,
    /// Its fencing token.
    pub token: d_engine_token,
}

impl d_engine_leader {
    /// Points to the bytes of `leader`, which do not move when `leader` does.
    pub(crate) fn of(leader: &Leader) -> Option<Self> {
        let token = d_engine_token { epoch: leader.epoch, revision: leader.revision };
        leader.present.then(|| Self { value: d_engine_bytes::of(&leader.value), token })
    }
}

/// Waits until all earlier candidates are gone, becomes the leader, and publishes value. The leadership is a lock: ask
/// d_engine_lock_lost while working, resign with d_engine_lock_release, and free it with d_engine_lock_free. On failure the
/// candidate has withdrawn, and the leadership is null. options and answer may be null; free the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_election_campaign(
    client: *const d_engine_client,
    name: d_engine_bytes,
    value: d_engine_bytes,
    options: *const d_engine_campaign_options,
    leadership: *mut *mut d_engine_lock,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the arguments are valid for reads, the options for their stated size, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let leadership = out_pointer(leadership)?;
            let d_engine_campaign_options { timeout_ms, ttl_ms, .. } = read_options(options)?;
            let claim = Claim { name: name.to_bytes()?, value: value.to_bytes()?, ttl_ms, ..Claim::default() };
            open(client, ClientRequest::Campaign(claim), timeout(timeout_ms), leadership, d_engine_lock)
        })
    }
}

/// Publishes a new value of a leader. Returns D_ENGINE_LEASE_NOT_FOUND if the leadership was lost, and D_ENGINE_CLOSED if
/// it was released or is another kind of lock. A timeout of 0 means the client's call timeout. answer may be null;
/// otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_election_proclaim(
    leadership: *const d_engine_lock,
    value: d_engine_bytes,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the leadership was not freed, the value is valid for reads, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let value = value.to_bytes()?;
            let proclaim = |Handle { handle }| ClientRequest::Proclaim(Proclaim { handle, value });
            deref(leadership)?.0.get()?.call(proclaim, timeout(timeout_ms))
        })
    }
}

/// Reads the current leader, which d_engine_answer_leader returns. An election without a leader is not an error. A timeout
/// of 0 means the client's call timeout. Free the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_election_leader(
    client: *const d_engine_client,
    name: d_engine_bytes,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the client was not freed, the name is valid for reads, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let request = ClientRequest::AskLeader(Claim { name: name.to_bytes()?, ..Claim::default() });
            call(client, request, timeout_ms)
        })
    }
}

/// Opens an observer of an election. A timeout of 0 means the client's call timeout. answer may be null; otherwise free
/// it. On failure the observer is null; otherwise free it with d_engine_observer_free, before or after the client.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_election_observe(
    client: *const d_engine_client,
    name: d_engine_bytes,
    timeout_ms: u64,
    observer: *mut *mut d_engine_observer,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the client was not freed, the name is valid for reads, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let observer = out_pointer(observer)?;
            let request = ClientRequest::Observe(Claim { name: name.to_bytes()?, ..Claim::default() });
            open(client, request, timeout(timeout_ms), observer, d_engine_observer)
        })
    }
}

/// Responds first with the current leader, and then waits up to timeout_ms for each change of the leader or its value;
/// d_engine_answer_leader returns it. A slow reader may miss a state, but never the latest. D_ENGINE_DEADLINE_EXCEEDED
/// means that nothing has changed. Any other error ends the observer. Free the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_observer_next(
    observer: *const d_engine_observer,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    let timeout = Some(Duration::from_millis(timeout_ms));
    // SAFETY: the observer was not freed, and `answer` is valid for writes.
    unsafe { ffi_call(answer, || deref(observer)?.0.get()?.call(ClientRequest::NextLeader, timeout)) }
}

/// Ends and frees an observer that no thread uses any more. Passing null has no effect.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_observer_free(observer: *mut d_engine_observer) {
    // SAFETY: the pointer comes from `d_engine_election_observe`, and is not used again.
    unsafe { free(observer) };
}

/// The leader after d_engine_election_leader or d_engine_observer_next, or null if there is none. Valid until the answer
/// is freed, like the bytes that it points to.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_answer_leader(answer: *const d_engine_answer) -> *const d_engine_leader {
    // SAFETY: the answer was not freed.
    unsafe { deref(answer) }.ok().and_then(|answer| answer.leader.as_ref()).map_or(ptr::null(), ptr::from_ref)
}
