//! Functions for the Go client and the conformance drivers only, which access resources that were opened through a
//! queue. They have their own header, `include/d_engine_private.h`, and may change in any release.

use std::ptr;
use std::sync::Arc;

use ::d_engine_client::Revision;
use d_engine_bridge::messages::{ClientOptions, EndBlock, Opened, key_value};
use d_engine_bridge::{ForkGuard, Generations, Stamp};

use crate::answer::d_engine_answer;
use crate::bytes::{d_engine_bytes, d_engine_keys};
use crate::cache::{d_engine_cache, range_answer};
use crate::client::{Owner, d_engine_client, open};
use crate::ffi::{deref, ffi_call, free, out_pointer};
use crate::locks::d_engine_lock;
use crate::log::Logger;
use crate::registrations;
use crate::resource::Resource;

/// `None` if the client is null or was inherited by a fork.
///
/// # Safety
/// The client is null or was not freed.
unsafe fn owner<'a>(client: *const d_engine_client) -> Option<&'a Arc<Owner>> {
    // SAFETY: guaranteed by the caller.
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
    // SAFETY: the options are valid for reads, and the out-pointers are valid for writes.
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
    // SAFETY: the client was not freed, and `error` is valid for writes.
    unsafe { registrations::state(owner(client).map(|core| (&*core.core, handle)), error) }
}

/// Gives access to a cache, or returns null if the handle has none. Freeing it ends the handle.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_of(client: *const d_engine_client, handle: u64) -> *mut d_engine_cache {
    // SAFETY: the client was not freed.
    let core = unsafe { owner(client) }.filter(|core| core.cache(handle).is_some());
    core.map_or(ptr::null_mut(), |core| Box::into_raw(Box::new(d_engine_cache(resource(core, handle)))))
}

/// The generations of a cache, by which the host validates the results that it keeps.
#[derive(Debug)]
pub struct d_engine_generations(Generations);

/// Says whether the host keeps the result of a read of a cache, and for how long.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct d_engine_stamp {
    /// The slot of the result in the cache's generations.
    pub slot: u32,
    /// The result is current while its slot has this generation. 0: the host must not keep it.
    pub generation: u64,
    /// When this changes, the host drops the results that it has kept. Keys and ranges have separate rounds.
    pub round: u64,
}

/// # Safety
/// `out` is null or valid for writes.
unsafe fn write_stamp(out: *mut d_engine_stamp, Stamp { slot, generation, round }: Stamp) {
    if !out.is_null() {
        // SAFETY: guaranteed by the caller.
        unsafe { out.write(d_engine_stamp { slot, generation, round }) };
    }
}

/// Returns the generations of a cache, never null. They outlive the cache and its client: free them with
/// d_engine_generations_free.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_generations_of(cache: *const d_engine_cache) -> *mut d_engine_generations {
    // SAFETY: the cache was not freed.
    let resource = unsafe { deref(cache) }.ok().and_then(|cache| cache.0.get().ok());
    let generations = resource.map(|Resource { core, opened }| core.cache_generations(opened.handle));
    Box::into_raw(Box::new(d_engine_generations(generations.unwrap_or_default())))
}

/// Returns the generation of each slot, and their number in count. Load them atomically, until the generations are freed.
/// Returns null if an argument is null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_generations_slots(
    generations: *const d_engine_generations,
    count: *mut usize,
) -> *const u64 {
    // SAFETY: the generations were not freed.
    let generations = unsafe { deref(generations) }.ok().filter(|_| !count.is_null());
    let Some(slots) = generations.map(|generations| generations.0.slots()) else { return ptr::null() };
    // SAFETY: `count` is valid for writes.
    unsafe { count.write(slots.len()) };
    slots.as_ptr().cast()
}

/// Frees generations that no thread loads any more. Passing null has no effect.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_generations_free(generations: *mut d_engine_generations) {
    // SAFETY: the pointer comes from `d_engine_generations_of`, and is not used again.
    unsafe { free(generations) };
}

/// Like d_engine_cache_get, for a host that keeps results. On success it sets the stamp. The answer has no revision.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_read_key(
    cache: *const d_engine_cache,
    key: d_engine_bytes,
    stamp: *mut d_engine_stamp,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the cache was not freed, the key is valid for reads, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let Resource { core, opened } = deref(cache)?.0.get()?;
            let (found, stamped) = core.read_cache_key(opened.handle, key.as_slice()?)?;
            write_stamp(stamp, stamped);
            Ok(d_engine_answer::default().with_keys(0, found.into_iter().map(key_value).collect()))
        })
    }
}

/// Like d_engine_cache_range, for a host that keeps results. On success it sets the stamp.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_read_range(
    cache: *const d_engine_cache,
    keys: d_engine_keys,
    stamp: *mut d_engine_stamp,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_cache_read_key`.
    unsafe {
        ffi_call(answer, || {
            let Resource { core, opened } = deref(cache)?.0.get()?;
            let range = keys.to_range()?;
            let (view, stamped) = core.read_cache_range(opened.handle, &range)?;
            write_stamp(stamp, stamped);
            range_answer(&view, &range)
        })
    }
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
    // SAFETY: the lock was not freed, the error is valid for reads, and the out-pointers for writes.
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
