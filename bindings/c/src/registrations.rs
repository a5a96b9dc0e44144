//! Blocking calls for registrations.

use std::ptr;
use std::time::Duration;

use ::d_engine_client::RegistrationState;
use d_engine_bridge::messages::{ClientRequest, Handle, NextState, Proclaim, Register};
use d_engine_bridge::{ClientCore, ForkGuard};

use crate::answer::d_engine_answer;
use crate::bytes::d_engine_bytes;
use crate::client::{d_engine_client, timeout};
use crate::ffi::{deref, ffi_call, free, out_pointer, read_options};
use crate::resource::{Resource, open};

/// Keeps a key present, for service discovery. The key comes back after an outage, a revoked lease or a deletion. It is
/// thread-safe.
#[derive(Debug)]
pub struct d_engine_registration(ForkGuard<Resource>);

/// The key exists and belongs to the registration.
pub const D_ENGINE_REGISTRATION_REGISTERED: i32 = 1;
/// The key may be missing. It is written again as soon as the cluster responds.
pub const D_ENGINE_REGISTRATION_PENDING: i32 = 2;
/// Another owner has written the key. The registration writes it again only once it is deleted.
pub const D_ENGINE_REGISTRATION_SUPERSEDED: i32 = 3;
/// An error needs an operator, such as a missing permission. The registration tries again every few seconds.
pub const D_ENGINE_REGISTRATION_FAILED: i32 = 4;
/// The registration or its client was closed. Only this state is final.
pub const D_ENGINE_REGISTRATION_CLOSED: i32 = 5;

const _: () = {
    assert!(D_ENGINE_REGISTRATION_REGISTERED == RegistrationState::Registered as i32);
    assert!(D_ENGINE_REGISTRATION_PENDING == RegistrationState::Pending as i32);
    assert!(D_ENGINE_REGISTRATION_SUPERSEDED == RegistrationState::Superseded as i32);
    assert!(D_ENGINE_REGISTRATION_FAILED == RegistrationState::Failed as i32);
    assert!(D_ENGINE_REGISTRATION_CLOSED == RegistrationState::Closed as i32);
};

/// Options of a registration.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_register_options {
    /// sizeof(d_engine_register_options); 0 is rejected
    pub size: usize,
    /// How long to wait for the first write. 0 means no timeout.
    pub timeout_ms: u64,
    /// How long the key outlives a process that has crashed or is partitioned. 0 means 10 seconds.
    pub ttl_ms: u64,
}

/// Keeps a key present until the registration is closed or freed. Waits through any outage until the key is written,
/// and takes over an existing key. options and answer may be null; free the answer. On failure the registration is
/// null; otherwise free it with d_engine_registration_free, before or after the client.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_register(
    client: *const d_engine_client,
    key: d_engine_bytes,
    value: d_engine_bytes,
    options: *const d_engine_register_options,
    registration: *mut *mut d_engine_registration,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the arguments are valid for reads, the options for their stated size, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let registration = out_pointer(registration)?;
            let d_engine_register_options { timeout_ms, ttl_ms, .. } = read_options(options)?;
            let register = Register { key: key.to_bytes()?, value: value.to_bytes()?, ttl_ms };
            open(client, ClientRequest::Register(register), timeout(timeout_ms), registration, d_engine_registration)
        })
    }
}

/// Sets the value, without waiting. It is written as soon as the cluster is reachable. answer may be null; otherwise
/// free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_registration_update(
    registration: *const d_engine_registration,
    value: d_engine_bytes,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the registration was not freed, the value is valid for reads, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let value = value.to_bytes()?;
            let update = |Handle { handle }| ClientRequest::Proclaim(Proclaim { handle, value });
            deref(registration)?.0.get()?.call(update, None)
        })
    }
}

/// Waits up to timeout_ms until the key exists with the latest value; otherwise returns D_ENGINE_DEADLINE_EXCEEDED.
/// Fails at once while the registration is superseded, has failed or is closed. answer may be null; otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_registration_wait(
    registration: *const d_engine_registration,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    let timeout = Some(Duration::from_millis(timeout_ms));
    // SAFETY: the registration was not freed, and `answer` is valid for writes.
    unsafe { ffi_call(answer, || deref(registration)?.0.get()?.call(ClientRequest::WaitRegistered, timeout)) }
}

/// Returns one of the D_ENGINE_REGISTRATION constants, without waiting. error may be null. Otherwise it is set to the
/// cause if the registration is superseded or has failed, and to null if not; free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_registration_state(
    registration: *const d_engine_registration,
    error: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the registration was not freed, and `error` is valid for writes.
    unsafe {
        let resource = deref(registration).ok().and_then(|registration| registration.0.get().ok());
        state(resource.map(|resource| (&**resource.core, resource.opened.handle)), error)
    }
}

/// # Safety
/// `error` is null or valid for writes.
pub(crate) unsafe fn state(registration: Option<(&ClientCore, u64)>, error: *mut *mut d_engine_answer) -> i32 {
    // SAFETY: guaranteed by the caller.
    let error = unsafe { out_pointer(error) };
    let Some((core, handle)) = registration else { return D_ENGINE_REGISTRATION_CLOSED };
    loop {
        let (state, cause) = (core.registration_state(handle), core.hold_error(handle));
        // The state may change between the two reads, and C callers rely on the pointer.
        if cause.is_some() == matches!(state, RegistrationState::Superseded | RegistrationState::Failed) {
            if let (Ok(error), Some(cause)) = (error, cause) {
                *error = Box::into_raw(Box::<d_engine_answer>::from(cause));
            }
            return state as i32;
        }
    }
}

/// Waits up to timeout_ms until the state differs from known or is D_ENGINE_REGISTRATION_CLOSED, and then returns the
/// current state. A brief state may be skipped.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_registration_next_state(
    registration: *const d_engine_registration,
    known: i32,
    timeout_ms: u64,
) -> i32 {
    let next = |Handle { handle }| ClientRequest::NextState(NextState { handle, known: known.cast_unsigned() });
    // SAFETY: the registration was not freed.
    unsafe {
        ffi_call(ptr::null_mut(), || deref(registration)?.0.get()?.call(next, Some(Duration::from_millis(timeout_ms))));
        d_engine_registration_state(registration, ptr::null_mut())
    }
}

/// Deletes the key unless another owner has written it, and waits for that. A timeout of 0 means 5 seconds. After a
/// failure the registration is closed too, and the key is deleted later or expires. answer may be null; otherwise
/// free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_registration_close(
    registration: *const d_engine_registration,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the registration was not freed, and `answer` is valid for writes.
    unsafe { ffi_call(answer, || deref(registration)?.0.get()?.call(ClientRequest::Release, timeout(timeout_ms))) }
}

/// Frees a registration that no thread uses any more. If it was not closed, it is closed now, without waiting for the
/// servers. Passing null has no effect.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_registration_free(registration: *mut d_engine_registration) {
    // SAFETY: the pointer comes from `d_engine_register`, and is not used again.
    unsafe { free(registration) };
}
