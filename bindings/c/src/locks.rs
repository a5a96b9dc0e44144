//! Blocking calls for locks.

use std::ffi::c_char;
use std::time::Duration;

use ::d_engine_client::{HoldState, LossReason};
use d_engine_bridge::ForkGuard;
use d_engine_bridge::messages::{Claim, ClientRequest, EndBlock};

use crate::answer::d_engine_answer;
use crate::bytes::d_engine_bytes;
use crate::client::{d_engine_client, timeout};
use crate::code::D_ENGINE_DEADLINE_EXCEEDED;
use crate::ffi::{Fallible, deref, ffi_call, free, out_pointer, read_options, text};
use crate::resource::{Resource, open};
use crate::tokens::d_engine_token;

/// A lock that is held, or a permit of a semaphore, a leadership, a run of a job or a kept lease. It is renewed in the
/// background, however busy the process is.
#[derive(Debug)]
pub struct d_engine_lock(pub(crate) ForkGuard<Resource>);

/// The lock is held.
pub const D_ENGINE_HELD: i32 = 1;
/// The holder has released the lock, or has begun to.
pub const D_ENGINE_RELEASED: i32 = 2;
/// The lock is lost: its TTL passed on the local clock without a confirmed renewal.
pub const D_ENGINE_LOST_EXPIRED: i32 = 3;
/// The lock is lost: the cluster no longer has its lease.
pub const D_ENGINE_LOST_REVOKED: i32 = 4;
/// The lock is lost: the holder's key was deleted.
pub const D_ENGINE_LOST_KEY_DELETED: i32 = 5;
/// The lock is lost: the client may no longer renew its lease or read its key.
pub const D_ENGINE_LOST_PERMISSION: i32 = 6;
/// The client was closed, or is closing: work under the lock must stop.
pub const D_ENGINE_LOST_CLIENT_CLOSED: i32 = 7;
/// The lock is lost: the cluster was restored from a backup, rolled back or replaced.
pub const D_ENGINE_LOST_CLUSTER_RESTORED: i32 = 8;

// The header needs literals.
const _: () = {
    assert!(D_ENGINE_HELD == HoldState::Held.number());
    assert!(D_ENGINE_RELEASED == HoldState::Released.number());
    assert!(D_ENGINE_LOST_EXPIRED == HoldState::Lost(LossReason::Expired).number());
    assert!(D_ENGINE_LOST_REVOKED == HoldState::Lost(LossReason::Revoked).number());
    assert!(D_ENGINE_LOST_KEY_DELETED == HoldState::Lost(LossReason::KeyDeleted).number());
    assert!(D_ENGINE_LOST_PERMISSION == HoldState::Lost(LossReason::PermissionLost).number());
    assert!(D_ENGINE_LOST_CLIENT_CLOSED == HoldState::Lost(LossReason::ClientClosed).number());
    assert!(D_ENGINE_LOST_CLUSTER_RESTORED == HoldState::Lost(LossReason::ClusterRestored).number());
};

/// Options of a lock.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_lock_options {
    /// sizeof(d_engine_lock_options); 0 is rejected
    pub size: usize,
    /// How long to wait for the lock. 0 means no timeout.
    pub timeout_ms: u64,
    /// The TTL after which the lock is freed if this process dies. 0 means 10 seconds.
    pub ttl_ms: u64,
    /// Must be false.
    pub reserved: bool,
    /// The maximum number of holders, up to 1000, which makes the lock a semaphore. 0 means 1. If the current holders
    /// use another number, the request fails with D_ENGINE_FAILED_PRECONDITION.
    pub permits: u64,
    /// Text of up to 256 bytes that other clients see beside this holder's host and process ID, or null for none.
    pub label: *const c_char,
}

/// Acquires a lock; waiters acquire it in arrival order. Release it with d_engine_lock_release, then free it with
/// d_engine_lock_free. On failure the lock is null. options and answer may be null; free the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_acquire(
    client: *const d_engine_client,
    name: d_engine_bytes,
    options: *const d_engine_lock_options,
    lock: *mut *mut d_engine_lock,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the arguments are valid for reads, the options for their stated size, and the out-pointers for writes.
    unsafe { ffi_call(answer, || acquire(client, name, options, lock, false)) }
}

/// Acquires a lock if it is free, and returns D_ENGINE_LOCKED if another client holds it, or if a semaphore has no free
/// permit. The answer's message then names the holder. Otherwise as d_engine_lock_acquire.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_now(
    client: *const d_engine_client,
    name: d_engine_bytes,
    options: *const d_engine_lock_options,
    lock: *mut *mut d_engine_lock,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_lock_acquire`.
    unsafe { ffi_call(answer, || acquire(client, name, options, lock, true)) }
}

/// # Safety
/// As for `d_engine_lock_acquire`.
unsafe fn acquire(
    client: *const d_engine_client,
    name: d_engine_bytes,
    options: *const d_engine_lock_options,
    lock: *mut *mut d_engine_lock,
    now: bool,
) -> Fallible {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let lock = out_pointer(lock)?;
        let d_engine_lock_options { timeout_ms, ttl_ms, reserved, permits, label, .. } = read_options(options)?;
        if reserved {
            return Err(d_engine_answer::invalid(
                "the reserved option of a lock is set: to acquire a lock without waiting, call d_engine_lock_now"
                    .to_owned(),
            ));
        }
        let (permits, label) = ((permits != 0).then_some(permits), text(label).into());
        let claim = Claim { name: name.to_bytes()?, ttl_ms, now, permits, label, ..Claim::default() };
        open(client, ClientRequest::Lock(claim), timeout(timeout_ms), lock, d_engine_lock)
    }
}

/// The fencing token of a lock; all zero if the lock is null or a kept lease.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_token(lock: *const d_engine_lock) -> d_engine_token {
    // SAFETY: the lock was not freed.
    let resource = unsafe { deref(lock) }.ok().and_then(|lock| lock.0.get().ok());
    resource.map_or_else(d_engine_token::default, |resource| d_engine_token {
        epoch: resource.opened.epoch,
        revision: resource.opened.revision,
    })
}

/// The lease of a lock; 0 if the lock is null. Keys that a put attaches to it are deleted when the lock is released or lost.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_lease(lock: *const d_engine_lock) -> u64 {
    // SAFETY: the lock was not freed.
    unsafe { deref(lock) }.ok().and_then(|lock| lock.0.get().ok()).map_or(0, |resource| resource.opened.lease)
}

/// D_ENGINE_HELD, D_ENGINE_RELEASED, or one of the D_ENGINE_LOST constants, to which later versions may add. It never
/// waits. A lock that is null or was inherited by a fork is D_ENGINE_LOST_CLIENT_CLOSED.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_state(lock: *const d_engine_lock) -> i32 {
    // SAFETY: the lock was not freed.
    let resource = unsafe { deref(lock) }.ok().and_then(|lock| lock.0.get().ok());
    resource.map_or(D_ENGINE_LOST_CLIENT_CLOSED, |resource| resource.hold_state().number())
}

/// Returns D_ENGINE_LEASE_NOT_FOUND if a lock was lost, with the reason in the answer's message, and D_ENGINE_OK if it
/// is held or was released. It never waits. answer may be null; otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_error(lock: *const d_engine_lock, answer: *mut *mut d_engine_answer) -> i32 {
    // SAFETY: the lock was not freed, and `answer` is valid for writes.
    unsafe { ffi_call(answer, || Ok(deref(lock)?.0.get()?.hold_error().map_or_else(Box::default, Into::into))) }
}

/// Marks work as running under a lock or a run, until it is released, finished or freed. d_engine_client_close waits for
/// that work, and never releases the lock while it runs. Returns D_ENGINE_LEASE_NOT_FOUND if the lock is not held, or the
/// client is closing: the work must not begin then. answer may be null; otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_begin_work(
    lock: *const d_engine_lock,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the lock was not freed, and `answer` is valid for writes.
    unsafe {
        ffi_call(answer, || {
            let Resource { core, opened } = deref(lock)?.0.get()?;
            Ok(core.begin_work(opened.handle).map_or_else(Box::default, Into::into))
        })
    }
}

/// Ends the work under a lock, and releases the lock in the background unless a release has begun. After the client was
/// closed, it waits up to a second for that. Returns D_ENGINE_LEASE_NOT_FOUND if the lock was lost. Unlike
/// d_engine_lock_error, it succeeds if a closing client has only told the work to stop. answer may be null; otherwise free
/// it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_end_work(lock: *const d_engine_lock, answer: *mut *mut d_engine_answer) -> i32 {
    // SAFETY: the lock was not freed, and `answer` is valid for writes.
    unsafe {
        ffi_call(answer, || {
            let Resource { core, opened } = deref(lock)?.0.get()?;
            let verdict = core.end_block(EndBlock { handle: opened.handle, ..EndBlock::default() });
            Ok(verdict.error.map_or_else(Box::default, Into::into))
        })
    }
}

/// Keeps d_engine_client_close from waiting for the work under a lock. Call it before that work itself closes the
/// client. The lock can still be released afterwards. Passing null has no effect.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_skip_wait(lock: *const d_engine_lock) {
    // SAFETY: the lock was not freed.
    if let Some(Resource { core, opened }) = unsafe { deref(lock) }.ok().and_then(|lock| lock.0.get().ok()) {
        core.exclude_from_close_wait(&[opened.handle]);
    }
}

/// Whether a lock is no longer held: it was lost or released. Waits up to timeout_ms for that, and not at all with 0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_lost(lock: *const d_engine_lock, timeout_ms: u64) -> bool {
    // Any other error means that the lock may not be held.
    // SAFETY: the lock was not freed.
    let code = unsafe {
        ffi_call(std::ptr::null_mut(), || {
            deref(lock)?.0.get()?.call(ClientRequest::Lost, Some(Duration::from_millis(timeout_ms)))
        })
    };
    code != D_ENGINE_DEADLINE_EXCEEDED
}

/// Releases a lock, and returns once other clients can acquire it. A timeout of 0 means 5 seconds. Returns
/// D_ENGINE_LEASE_NOT_FOUND if the lock had been lost, but succeeds if a closing client has only told its work to stop.
/// After another failure the lock is no longer held either; call this function again to retry the release. answer may be
/// null; otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_release(
    lock: *const d_engine_lock,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the lock was not freed, and `answer` is valid for writes.
    unsafe { ffi_call(answer, || deref(lock)?.0.get()?.call(ClientRequest::Release, timeout(timeout_ms))) }
}

/// Frees a lock that no thread uses any more. If it was not released, it is released in the background; closing
/// or freeing the client waits for that. Passing null has no effect.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_free(lock: *mut d_engine_lock) {
    // SAFETY: the pointer comes from `d_engine_lock_acquire`, and is not used again.
    unsafe {
        let opened = deref(lock).ok().and_then(|lock| lock.0.get().ok()).map(|resource| &resource.opened);
        let is_kept_lease = opened.is_some_and(|opened| opened.lease != 0 && opened.key.is_empty());
        // Forgetting a kept lease would only stop its renewals. A client that is already closed would not wait for the
        // release.
        if is_kept_lease || d_engine_lock_state(lock) == D_ENGINE_LOST_CLIENT_CLOSED {
            d_engine_lock_end_work(lock, std::ptr::null_mut());
        }
        free(lock);
    }
}
