//! Blocking calls for watches.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ::d_engine_client::Revision;
use d_engine_bridge::ForkGuard;
use d_engine_bridge::messages::{ClientRequest, OpenWatch};

use crate::answer::d_engine_answer;
use crate::bytes::d_engine_keys;
use crate::client::{d_engine_client, timeout};
use crate::ffi::{Fallible, deref, ffi_call, free, out_pointer, read_options};
use crate::resource::{Resource, open};

/// A watch: it delivers each change of the watched keys exactly once, in order. It survives the loss of its node, of
/// the leader and of the whole cluster.
#[derive(Debug)]
pub struct d_engine_watch {
    resource: ForkGuard<Resource>,
    /// The revision of the last update.
    seen: AtomicU64,
}

impl d_engine_watch {
    pub(crate) fn new(resource: ForkGuard<Resource>) -> Self {
        Self { resource, seen: AtomicU64::new(0) }
    }
}

/// Options of a watch.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_watch_options {
    /// sizeof(d_engine_watch_options); 0 is rejected
    pub size: usize,
    /// The timeout for opening the watch. 0 means the client's call timeout.
    pub timeout_ms: u64,
    /// Start with the changes of this revision. 0 means the next change.
    pub from_revision: u64,
    /// Whether events have the previous values.
    pub return_previous: bool,
    /// Omit the values.
    pub keys_only: bool,
}

/// Opens a watch, which delivers every change from then on. options and answer may be null; free the response. On
/// failure the watch is null; otherwise free it with d_engine_watch_free, before or after the client.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_watch_open(
    client: *const d_engine_client,
    keys: d_engine_keys,
    options: *const d_engine_watch_options,
    watch: *mut *mut d_engine_watch,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the arguments are valid for reads, the options for their stated size, and the out-pointers for writes.
    unsafe { ffi_call(answer, || open_watch(client, keys, options, watch, ClientRequest::Watch)) }
}

/// Reads the keys of a range, and opens a watch that begins right after that snapshot, so no change is missed or seen twice.
/// d_engine_answer_key_values returns the keys. The options from_revision and keys_only are rejected. Otherwise as
/// d_engine_watch_open.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_watch_from_snapshot(
    client: *const d_engine_client,
    keys: d_engine_keys,
    options: *const d_engine_watch_options,
    watch: *mut *mut d_engine_watch,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_watch_open`.
    unsafe { ffi_call(answer, || open_watch(client, keys, options, watch, ClientRequest::WatchFromSnapshot)) }
}

/// # Safety
/// As for `d_engine_watch_open`.
unsafe fn open_watch(
    client: *const d_engine_client,
    keys: d_engine_keys,
    options: *const d_engine_watch_options,
    watch: *mut *mut d_engine_watch,
    request: fn(OpenWatch) -> ClientRequest,
) -> Fallible {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let watch = out_pointer(watch)?;
        let options = read_options(options)?;
        let create = OpenWatch {
            range: Some(keys.to_range()?.into()),
            from_revision: options.from_revision,
            previous: options.return_previous,
            keys_only: options.keys_only,
            ..OpenWatch::default()
        };
        open(client, request(create), timeout(options.timeout_ms), watch, d_engine_watch::new)
    }
}

/// Waits up to timeout_ms for the next changes: d_engine_answer_events returns at least one, and
/// d_engine_answer_revision the revision up to which all changes were delivered. D_ENGINE_DEADLINE_EXCEEDED means
/// that there were no changes, and none is lost. Any other error ends the watch. Free the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_watch_next(
    watch: *const d_engine_watch,
    timeout_ms: u64,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the watch was not freed, and `answer` is valid for writes.
    unsafe {
        ffi_call(answer, || {
            let d_engine_watch { resource, seen } = deref(watch)?;
            let answer = resource.get()?.call(ClientRequest::NextUpdate, Some(Duration::from_millis(timeout_ms)))?;
            seen.fetch_max(answer.revision, Ordering::Relaxed);
            Ok(answer)
        })
    }
}

/// The revision up to which a watch has delivered all changes. It also advances while d_engine_watch_next waits and
/// only other keys change. To resume later, even in another process, open a watch with from_revision set to the next
/// revision.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_watch_cursor(watch: *const d_engine_watch) -> u64 {
    // SAFETY: the watch was not freed.
    let Ok(d_engine_watch { resource, seen }) = (unsafe { deref(watch) }) else { return 0 };
    let cursor = resource.get().ok().and_then(Resource::cursor).map_or(0, Revision::get);
    cursor.max(seen.load(Ordering::Relaxed))
}

/// Ends and frees a watch that no thread uses any more. Passing null has no effect.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_watch_free(watch: *mut d_engine_watch) {
    // SAFETY: the pointer comes from `d_engine_watch_open`, and is not used again.
    unsafe { free(watch) };
}
