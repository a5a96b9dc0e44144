//! What only the Go client and the conformance drivers call: access to resources that were opened through a queue. It
//! has a header of its own, `include/d_engine_private.h`, and may change in any release.

use std::ptr;
use std::sync::Arc;

use ::d_engine_client::Revision;
use d_engine_bridge::ForkGuard;
use d_engine_bridge::messages::{ClientOptions, EndBlock, Opened};

use crate::answer::d_engine_answer;
use crate::bytes::d_engine_bytes;
use crate::cache::d_engine_cache;
use crate::client::{Owner, d_engine_client, open};
use crate::ffi::{deref, ffi_call, out_pointer};
use crate::locks::d_engine_lock;
use crate::log::Logger;
use crate::registrations;
use crate::resource::Resource;

/// `None` if the client is null or was inherited by a fork.
///
/// # Safety
/// The client is null or was not freed.
unsafe fn owner<'a>(client: *const d_engine_client) -> Option<&'a Arc<Owner>> {
    // SAFETY: as the caller promises.
    unsafe { deref(client) }.ok()?.0.get().ok()
}

fn resource(owner: &Arc<Owner>, handle: u64) -> ForkGuard<Resource> {
    ForkGuard::new(Resource::new(owner, Opened { handle, ..Opened::default() }))
}

/// The same as d_engine_client_new, with the encoded ClientOptions of bindings/bridge/messages.proto. The client's log comes
/// only through a queue.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_client_open(
    options: d_engine_bytes,
    client: *mut *mut d_engine_client,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the options live until this returns, and results have room.
    unsafe {
        ffi_call(answer, || {
            let client = out_pointer(client)?;
            let options = ClientOptions::from_bytes(options.as_slice()?)?;
            let quiet = true;
            *client = open(&options, Logger::new(None, ptr::null_mut(), quiet), |_| Ok(()))?;
            Ok(Box::default())
        })
    }
}

/// Whether a lease, a lock or a leadership is still held.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_client_holds(client: *const d_engine_client, handle: u64) -> bool {
    // SAFETY: the client was not freed.
    unsafe { owner(client) }.is_some_and(|core| core.is_held(handle))
}

/// The revision up to which a watch has nothing left to deliver, apart from the last update, which may still be on its
/// way, or 0 if there is no such watch.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_client_cursor(client: *const d_engine_client, handle: u64) -> u64 {
    // SAFETY: the client was not freed.
    unsafe { owner(client) }.and_then(|core| core.cursor(handle)).map_or(0, Revision::get)
}

/// Ends a resource, without waiting for the servers. An unknown handle does nothing.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_client_forget(client: *const d_engine_client, handle: u64) {
    // SAFETY: the client was not freed.
    if let Some(core) = unsafe { owner(client) } {
        core.forget(handle);
    }
}

/// The same as d_engine_registration_state.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_client_registration_state(
    client: *const d_engine_client,
    handle: u64,
    error: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the client was not freed, and the error has room.
    unsafe { registrations::state(owner(client).map(|core| (&*core.core, handle)), error) }
}

/// Gives access to a cache, or returns null if the handle has none. Freeing it ends the handle.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_of(client: *const d_engine_client, handle: u64) -> *mut d_engine_cache {
    // SAFETY: the client was not freed.
    let core = unsafe { owner(client) }.filter(|core| core.cache(handle).is_some());
    core.map_or(ptr::null_mut(), |core| Box::into_raw(Box::new(d_engine_cache(resource(core, handle)))))
}

/// Gives access to a lock, a leadership or a kept lease, also after the client was freed. Its token is all zero. Freeing
/// it ends the handle. Returns null if the client is null or was inherited by a fork.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_of(client: *const d_engine_client, handle: u64) -> *mut d_engine_lock {
    // SAFETY: the client was not freed.
    let core = unsafe { owner(client) };
    core.map_or(ptr::null_mut(), |core| Box::into_raw(Box::new(d_engine_lock(resource(core, handle)))))
}

/// Ends a block without a request, and releases in the background. The arguments are those of EndBlock in
/// bindings/bridge/messages.proto. Returns whether the candidate must campaign again. The answer has the error of the
/// block, if there is one. It may be null; otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_lock_end_block(
    lock: *const d_engine_lock,
    end: i32,
    error: d_engine_bytes,
    candidate: u64,
    answer: *mut *mut d_engine_answer,
) -> bool {
    let mut campaign_again = false;
    // SAFETY: the lock was not freed, the error lives until this returns, and the answer has room.
    unsafe {
        ffi_call(answer, || {
            let Resource { core, opened } = deref(lock)?.0.get()?;
            let verdict = core.end_block(EndBlock { handle: opened.handle, end, error: error.to_bytes()?, candidate });
            campaign_again = verdict.campaign_again;
            Ok(verdict.error.map_or_else(Box::default, Into::into))
        });
    }
    campaign_again
}
