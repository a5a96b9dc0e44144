//! Blocking calls for keys.

use std::ffi::c_char;
use std::time::Instant;

use d_engine_bridge::messages::{ClientReply, ClientRequest, RangePage, Reply, WriteIf};
use d_engine_proto::v1::{self, operation};

use crate::answer::d_engine_answer;
use crate::bytes::{InvalidBytes, copy_all, d_engine_bytes, d_engine_keys};
use crate::client::{call, call_blocking, d_engine_client, timeout};
use crate::ffi::{deref, ffi_call, read_options, text};

/// Returns the latest committed value, without relying on clocks.
pub const D_ENGINE_LINEARIZABLE: i32 = 1;
/// Returns the latest committed value, as long as clocks run at about the same rate; the leader responds without
/// contacting the other members.
pub const D_ENGINE_LEASE: i32 = 2;
/// Returns a committed value from the nearest node, which may be stale.
pub const D_ENGINE_EVENTUAL: i32 = 3;

// These are the numbers of the protocol.
const _: () = assert!(
    D_ENGINE_LINEARIZABLE == v1::Consistency::Linearizable as i32
        && D_ENGINE_LEASE == v1::Consistency::Lease as i32
        && D_ENGINE_EVENTUAL == v1::Consistency::Eventual as i32
);

/// Options of a put.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_put_options {
    /// sizeof(d_engine_put_options); 0 is rejected
    pub size: usize,
    /// The timeout of the request. 0 means the client's call timeout.
    pub timeout_ms: u64,
    /// Lease that the key is attached to, and deleted with, or 0 for none.
    pub lease: u64,
    /// The TTL after which the key is deleted, or 0 for none. It cannot be combined with a lease.
    pub ttl_ms: u64,
    /// Whether the response has the previous value.
    pub return_previous: bool,
}

impl d_engine_put_options {
    /// # Safety
    /// As [`d_engine_bytes::as_slice`].
    pub(crate) unsafe fn request(
        self,
        key: d_engine_bytes,
        value: d_engine_bytes,
    ) -> Result<v1::PutRequest, InvalidBytes> {
        let Self { lease, ttl_ms, return_previous, .. } = self;
        // SAFETY: guaranteed by the caller.
        let (key, value) = unsafe { (key.to_bytes()?, value.to_bytes()?) };
        Ok(v1::PutRequest { key, value, lease, ttl_ms, return_previous, session: None })
    }
}

/// Options of a get.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_get_options {
    /// sizeof(d_engine_get_options); 0 is rejected
    pub size: usize,
    /// The timeout of the request. 0 means the client's call timeout.
    pub timeout_ms: u64,
    /// Read as of this past revision. 0 means the current revision.
    pub revision: u64,
    /// Read only from a node that has applied this revision. 0 means any node.
    pub min_revision: u64,
    /// D_ENGINE_LINEARIZABLE, D_ENGINE_LEASE or D_ENGINE_EVENTUAL. 0 means the server's default.
    pub consistency: i32,
}

impl d_engine_get_options {
    fn read(self) -> Option<v1::ReadOptions> {
        let Self { consistency, min_revision, revision, .. } = self;
        Some(v1::ReadOptions { consistency, min_revision, revision })
    }
}

/// Options of a range.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_range_options {
    /// sizeof(d_engine_range_options); 0 is rejected
    pub size: usize,
    /// Timeout of the whole request. With 0, each page of keys has the client's call timeout.
    pub timeout_ms: u64,
    /// Read as of this past revision. 0 means the current revision.
    pub revision: u64,
    /// Read only from a node that has applied this revision. 0 means any node.
    pub min_revision: u64,
    /// Maximum number of keys to return. 0 means no limit.
    pub limit: u64,
    /// As in d_engine_get_options.
    pub consistency: i32,
    /// Return the keys in descending order.
    pub descending: bool,
    /// Omit the values.
    pub keys_only: bool,
    /// If true, a read whose revision is compacted between two pages continues at the current revision, so its keys are no
    /// longer one snapshot. It is not a bool, because that would lie in the padding of the struct of older programs.
    pub through_compaction: u64,
}

impl d_engine_range_options {
    /// # Safety
    /// As [`d_engine_keys::to_range`].
    pub(crate) unsafe fn request(self, keys: d_engine_keys) -> Result<v1::RangeRequest, InvalidBytes> {
        let Self { revision, min_revision, limit, consistency, descending, keys_only, .. } = self;
        let order = if descending { v1::RangeOrder::Descending } else { v1::RangeOrder::Ascending };
        Ok(v1::RangeRequest {
            // SAFETY: guaranteed by the caller.
            range: Some(unsafe { keys.to_range() }?.into()),
            read: Some(v1::ReadOptions { consistency, min_revision, revision }),
            limit,
            order: order.into(),
            keys_only,
            count_only: false,
        })
    }

    /// The request for the first page.
    ///
    /// # Safety
    /// As [`d_engine_keys::to_range`].
    unsafe fn page(self, keys: d_engine_keys) -> Result<RangePage, InvalidBytes> {
        // SAFETY: guaranteed by the caller.
        let request = Some(unsafe { self.request(keys) }?);
        Ok(RangePage { request, through_compaction: self.through_compaction != 0, ..RangePage::default() })
    }
}

/// Options of a deletion.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_delete_options {
    /// sizeof(d_engine_delete_options); 0 is rejected
    pub size: usize,
    /// The timeout of the request. 0 means the client's call timeout.
    pub timeout_ms: u64,
    /// Whether the response has the deleted keys and values.
    pub return_previous: bool,
}

/// Options of a compare-and-swap.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct d_engine_swap_options {
    /// sizeof(d_engine_swap_options); 0 is rejected
    pub size: usize,
    /// The timeout of the request. 0 means the client's call timeout.
    pub timeout_ms: u64,
    /// Lease that the key is attached to, and deleted with, or 0 for none.
    pub lease: u64,
    /// The TTL after which the key is deleted, or 0 for none. It cannot be combined with a lease.
    pub ttl_ms: u64,
}

/// Writes a key, and returns once the write is durable. options and answer may be null; free the response.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_put(
    client: *const d_engine_client,
    key: d_engine_bytes,
    value: d_engine_bytes,
    options: *const d_engine_put_options,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: the arguments are valid for reads, the options for their stated size, and the out-pointers for writes.
    unsafe {
        ffi_call(answer, || {
            let options = read_options(options)?;
            call(client, operation::Request::Put(options.request(key, value)?), options.timeout_ms)
        })
    }
}

/// Reads a key. If it does not exist, that is not an error, and d_engine_answer_key_value returns null. options may
/// be null. Free the response.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_get(
    client: *const d_engine_client,
    key: d_engine_bytes,
    options: *const d_engine_get_options,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_put`.
    unsafe {
        ffi_call(answer, || {
            let options = read_options(options)?;
            let get = v1::GetRequest { key: key.to_bytes()?, read: options.read() };
            call(client, operation::Request::Get(get), options.timeout_ms)
        })
    }
}

/// Reads several keys, up to 1024, all as of one revision. d_engine_answer_key_values returns one entry for each, in
/// the same order. An entry is all zero, including its version, if the key does not exist. options may be null. Free
/// the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_get_many(
    client: *const d_engine_client,
    keys: *const d_engine_bytes,
    count: usize,
    options: *const d_engine_get_options,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_put`; `keys` is valid for reads of `count` elements.
    unsafe {
        ffi_call(answer, || {
            let options = read_options(options)?;
            let get = v1::GetManyRequest { keys: copy_all(keys, count)?, read: options.read() };
            call(client, ClientRequest::GetValues(get), options.timeout_ms)
        })
    }
}

/// Reads all keys in a range, as of one revision; d_engine_answer_key_values returns them. If that takes longer than
/// servers keep the revision, usually ten minutes, it returns D_ENGINE_COMPACTED, unless through_compaction is set.
/// options may be null. Free the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_range(
    client: *const d_engine_client,
    keys: d_engine_keys,
    options: *const d_engine_range_options,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_put`.
    unsafe {
        ffi_call(answer, || {
            let (core, options) = (deref(client)?.0.get()?, read_options(options)?);
            let deadline = timeout(options.timeout_ms).and_then(|timeout| Instant::now().checked_add(timeout));
            let (mut request, mut kvs) = (options.page(keys)?, Vec::new());
            loop {
                let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
                let reply = call_blocking(core, ClientRequest::RangePage(request.clone()), left)?;
                // The request has no other kind of reply.
                let Reply::Client(ClientReply::Page(page)) = reply else { return Err(d_engine_answer::panicked()) };
                kvs.extend(page.kvs);
                if page.cursor.is_empty() {
                    return Ok(d_engine_answer::default().with_keys(page.header.unwrap_or_default().revision, kvs));
                }
                request.cursor = page.cursor.into();
            }
        })
    }
}

/// Reads one page of a range: up to the limit in the options, and at most 10000 keys and 1 MiB, or one larger key. cursor
/// is null for the first page. For the next, pass the same keys and options, and d_engine_answer_cursor of this page. All
/// pages are as of the revision of the first. Returns D_ENGINE_COMPACTED once the servers no longer keep that, unless
/// through_compaction is set, and D_ENGINE_INVALID_ARGUMENT for a cursor that is not of this range. options may be null.
/// Free the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_range_page(
    client: *const d_engine_client,
    keys: d_engine_keys,
    cursor: *const c_char,
    options: *const d_engine_range_options,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_put`; the cursor is null or NUL-terminated.
    unsafe {
        ffi_call(answer, || {
            let (core, options) = (deref(client)?.0.get()?, read_options(options)?);
            let request = RangePage { cursor: text(cursor).into(), limit_per_page: true, ..options.page(keys)? };
            Ok(call_blocking(core, ClientRequest::RangePage(request), timeout(options.timeout_ms))?.into())
        })
    }
}

/// Deletes a key; d_engine_answer_deleted says whether it existed. options and answer may be null; free the
/// response.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_delete(
    client: *const d_engine_client,
    key: d_engine_bytes,
    options: *const d_engine_delete_options,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_put`.
    unsafe {
        ffi_call(answer, || {
            let options = read_options(options)?;
            let return_previous = options.return_previous;
            let delete = v1::DeleteRequest { key: key.to_bytes()?, return_previous, session: None };
            call(client, operation::Request::Delete(delete), options.timeout_ms)
        })
    }
}

/// Atomically deletes the keys in a range; d_engine_answer_deleted returns their number. An empty prefix or bound,
/// as from an unset variable, returns D_ENGINE_INVALID_ARGUMENT: for an open range, use d_engine_keys_from or
/// d_engine_all_keys. options and answer may be null; free the answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_delete_range(
    client: *const d_engine_client,
    keys: d_engine_keys,
    options: *const d_engine_delete_options,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_put`.
    unsafe {
        ffi_call(answer, || {
            let options = read_options(options)?;
            let (range, return_previous) = (Some(keys.to_deletion()?), options.return_previous);
            let delete = v1::DeleteRangeRequest { range, return_previous, session: None };
            call(client, operation::Request::DeleteRange(delete), options.timeout_ms)
        })
    }
}

/// Sets key to value if it holds expected; a null expected means that the key must not exist. Otherwise it returns
/// D_ENGINE_MISMATCH, and d_engine_answer_key_value returns the current value. options and answer may be null; free the
/// answer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_compare_and_swap(
    client: *const d_engine_client,
    key: d_engine_bytes,
    expected: *const d_engine_bytes,
    value: d_engine_bytes,
    options: *const d_engine_swap_options,
    answer: *mut *mut d_engine_answer,
) -> i32 {
    // SAFETY: as for `d_engine_put`.
    unsafe {
        ffi_call(answer, || {
            let d_engine_swap_options { timeout_ms, lease, ttl_ms, .. } = read_options(options)?;
            let (key, value) = (key.to_bytes()?, value.to_bytes()?);
            let expected = expected.as_ref().map(|expected| expected.to_bytes()).transpose()?;
            if ttl_ms == 0 {
                let swap = v1::CompareAndSwapRequest { key, expected, value, lease, session: None };
                return call(client, operation::Request::CompareAndSwap(swap), timeout_ms);
            }
            // The protocol's compare-and-swap has no TTL.
            let (if_absent, value) = (expected.is_none(), Some(value));
            let write = WriteIf { key, if_revision: None, if_absent, if_value: expected, value, lease, ttl_ms };
            call(client, ClientRequest::WriteIf(write), timeout_ms)
        })
    }
}
