//! Caches: local copies of key ranges, kept up to date.

use std::time::Duration;

use ::d_engine_client::{CacheState, CacheView, KeyRange};
use d_engine_bridge::ForkGuard;
use d_engine_bridge::messages::{ClientRequest, Handle, Reach, key_value};

use crate::answer::d_engine_answer;
use crate::bytes::{d_engine_bytes, d_engine_keys};
use crate::client::{d_engine_client, timeout};
use crate::ffi::{Fallible, deref, ffi_call, free, out_pointer};
use crate::resource::{Resource, open, open_in};
use crate::watches::d_engine_watch;

/// A local copy of a range of keys, kept up to date. Reading it sends no request and never waits. It is thread-safe.
#[derive(Debug)]
pub struct d_engine_cache(pub(crate) ForkGuard<Resource>);

/// The cache receives changes as they happen.
pub const D_ENGINE_FRESH: i32 = 1;
/// No node can be reached at the moment: the contents are as of the cache's revision, unless it has not loaded.
pub const D_ENGINE_STALE: i32 = 2;
/// The cache has stopped updating, because its client was closed or because of an error that reads return.
pub const D_ENGINE_ENDED: i32 = 3;

/// Opens a cache, and returns once it is loaded. With a timeout of 0, each page of keys has the client's call
/// timeout. answer may be null; otherwise free it. On failure the cache is null; otherwise free it with
/// d_engine_cache_free, before or after the client.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_open(
    client: *const d_engine_client,
    keys: d_engine_keys,
    timeout_ms: u64,
    cache: *mut *mut d_engine_cache,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the arguments are valid for reads, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let cache = out_pointer(cache)?;
            let create = ClientRequest::Cache(keys.to_range()?.into());
            open(client, create, timeout(timeout_ms), cache, d_engine_cache)
        })
    }
}

/// Like d_engine_cache_open, but returns at once, so that an application can start while the cluster is down. The cache
/// loads in the background, and keeps trying. Until then, reads return D_ENGINE_UNAVAILABLE, or an error that needs an
/// operator.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_open_lazy(
    client: *const d_engine_client,
    keys: d_engine_keys,
    cache: *mut *mut d_engine_cache,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_cache_open`.
    unsafe {
        ffi_call(answer, || {
            let cache = out_pointer(cache)?;
            open(client, ClientRequest::LazyCache(keys.to_range()?.into()), None, cache, d_engine_cache)
        })
    }
}

/// Whether a cache has loaded. Once true, it stays true. False if the cache is null or was inherited by a fork.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_is_loaded(cache: *const d_engine_cache) -> bool {
    // SAFETY: the cache was not freed.
    let resource = unsafe { deref(cache) }.ok().and_then(|cache| cache.0.get().ok());
    resource.and_then(Resource::cache).is_some_and(|cache| cache.is_loaded())
}

/// Waits up to timeout_ms until a cache has loaded; otherwise returns D_ENGINE_DEADLINE_EXCEEDED. An error that needs an
/// operator is returned at once, and the cache keeps trying. answer may be null; otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_wait_loaded(
    cache: *const d_engine_cache,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_cache_wait`.
    unsafe { d_engine_cache_wait(cache, 0, timeout_ms, answer) }
}

/// Reads a key from the cache: d_engine_answer_key_value returns null if it does not exist. The answer's revision is
/// that of the cache, which has all changes up to it. Free the response.
///
/// Reads succeed during an outage. After an error such as a revoked permission, and until its cause is gone, they
/// return that error, and no keys. They return D_ENGINE_UNAVAILABLE until the cache has loaded, D_ENGINE_CLOSED after
/// its client was closed, and D_ENGINE_INVALID_ARGUMENT for a key outside its range.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_get(
    cache: *const d_engine_cache,
    key: d_engine_bytes,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the cache was not freed, the key is valid for reads, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let Resource { core, opened } = deref(cache)?.0.get()?;
            let (revision, found) = core.cache_get(opened.handle, key.as_slice()?)?;
            Ok(d_engine_answer::default().with_keys(revision.get(), found.into_iter().map(key_value).collect()))
        })
    }
}

/// Reads a range from the cache, all keys as of one revision; d_engine_answer_key_values returns them. With
/// d_engine_all_keys, it reads all that is cached. Free the answer. Fails like d_engine_cache_get.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_range(
    cache: *const d_engine_cache,
    keys: d_engine_keys,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_cache_get`.
    unsafe {
        ffi_call(answer, || {
            let Resource { core, opened } = deref(cache)?.0.get()?;
            let range = keys.to_range()?;
            range_answer(&core.cache_view(opened.handle, &range)?, &range)
        })
    }
}

pub(crate) fn range_answer(view: &CacheView, range: &KeyRange) -> Fallible {
    Ok(d_engine_answer::default()
        .with_keys(view.revision().get(), view.range(range)?.cloned().map(key_value).collect()))
}

/// Returns the error that has stopped the updates of a cache while its state is D_ENGINE_ENDED, and otherwise
/// D_ENGINE_OK. It never waits. answer may be null; otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_error(cache: *const d_engine_cache, answer: *mut *mut d_engine_answer) -> i32 {
    // SAFETY: the cache was not freed, and `answer` is valid for writes.
    unsafe {
        ffi_call(answer, || {
            let Resource { core, opened } = deref(cache)?.0.get()?;
            Ok(core.cache_error(opened.handle).map_or_else(Box::default, Into::into))
        })
    }
}

/// The revision up to which a cache has all changes. 0 if it has not loaded, is null or was inherited by a fork.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_revision(cache: *const d_engine_cache) -> u64 {
    // SAFETY: the cache was not freed.
    let resource = unsafe { deref(cache) }.ok().and_then(|cache| cache.0.get().ok());
    resource.and_then(Resource::cache).map_or(0, |cache| cache.revision().get())
}

/// D_ENGINE_FRESH, D_ENGINE_STALE or D_ENGINE_ENDED.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_state(cache: *const d_engine_cache) -> i32 {
    // SAFETY: the cache was not freed.
    let resource = unsafe { deref(cache) }.ok().and_then(|cache| cache.0.get().ok());
    match resource.and_then(Resource::cache).map(|cache| cache.state()) {
        Some(CacheState::Fresh) => D_ENGINE_FRESH,
        Some(CacheState::Stale) => D_ENGINE_STALE,
        _ => D_ENGINE_ENDED,
    }
}

/// Waits up to timeout_ms until the cache has all changes up to a revision, such as that of your own write; otherwise
/// returns D_ENGINE_DEADLINE_EXCEEDED. answer may be null; otherwise free it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_wait(
    cache: *const d_engine_cache,
    revision: u64,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the cache was not freed, and `answer` is valid for writes.
    unsafe {
        ffi_call(answer, || {
            let reach = |Handle { handle }| ClientRequest::Reach(Reach { handle, revision });
            deref(cache)?.0.get()?.call(reach, Some(Duration::from_millis(timeout_ms)))
        })
    }
}

/// Follows the changes of a cache. The answer has the cache's current keys, and d_engine_watch_next then returns the
/// later changes, with the previous values. After a compaction, a restore or an error of the cache, and for a slow
/// reader, the changes are the difference between two states. The watch ends only when the cache is freed or its client
/// is closed. This first waits until the cache can be read, without a timeout. answer may be null; otherwise free it. On
/// failure the watch is null; otherwise free it with d_engine_watch_free.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_watch(
    cache: *const d_engine_cache,
    watch: *mut *mut d_engine_watch,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the cache was not freed, and the out-pointers are valid for writes.
    unsafe {
        ffi_call(answer, || {
            let watch = out_pointer(watch)?;
            let Resource { core, opened } = deref(cache)?.0.get()?;
            let follow = ClientRequest::WatchCache(Handle { handle: opened.handle });
            open_in(core, follow, None, watch, d_engine_watch::new)
        })
    }
}

/// Ends and frees a cache that no thread uses any more. Passing null has no effect.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_cache_free(cache: *mut d_engine_cache) {
    // SAFETY: the pointer comes from one of the functions above, and is not used again.
    unsafe { free(cache) };
}
