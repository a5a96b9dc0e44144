//! Keys and values as C sees them.

use std::ffi::{CStr, c_char};
use std::{ptr, slice};

use d_engine_client::{Bytes, KeyRange};
use d_engine_proto::v1;

/// The bytes of a key or a value; may be empty. The struct borrows the bytes and never owns them.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct d_engine_bytes {
    /// The first byte; may be null if len is 0.
    pub data: *const u8,
    /// The number of bytes.
    pub len: usize,
}

/// Why a `d_engine_bytes` is invalid.
#[derive(Clone, Copy, Debug)]
pub(crate) enum InvalidBytes {
    /// The pointer is null, but the length is not 0.
    Missing,
    /// The length exceeds what memory can hold.
    TooMany(usize),
}

impl d_engine_bytes {
    pub(crate) const NONE: Self = Self { data: ptr::null(), len: 0 };
    /// Represents a null string. Empty bytes would be valid and mean something else, such as an unbounded range.
    const MISSING: Self = Self { data: ptr::null(), len: 1 };

    pub(crate) fn of(bytes: &[u8]) -> Self {
        // Rust's pointer to an empty slice dangles, and Go aborts when it finds such a pointer on its stack.
        if bytes.is_empty() { Self::NONE } else { Self { data: bytes.as_ptr(), len: bytes.len() } }
    }

    /// # Safety
    /// `data` is null, or valid for reads of `len` bytes that are not modified during `'a`, unless `len` exceeds
    /// `isize::MAX`.
    pub(crate) unsafe fn as_slice<'a>(self) -> Result<&'a [u8], InvalidBytes> {
        if self.data.is_null() {
            return if self.len == 0 { Ok(&[]) } else { Err(InvalidBytes::Missing) };
        }
        if isize::try_from(self.len).is_err() {
            return Err(InvalidBytes::TooMany(self.len));
        }
        // SAFETY: guaranteed by the caller.
        Ok(unsafe { slice::from_raw_parts(self.data, self.len) })
    }

    /// Copies the bytes.
    ///
    /// # Safety
    /// As [`as_slice`](Self::as_slice).
    pub(crate) unsafe fn to_bytes(self) -> Result<Bytes, InvalidBytes> {
        // SAFETY: guaranteed by the caller.
        unsafe { self.as_slice() }.map(Bytes::copy_from_slice)
    }
}

/// Copies an array of keys.
///
/// # Safety
/// `keys` is null, or valid for reads of `count` elements, unless their size exceeds `isize::MAX`. Each element meets
/// the requirements of [`as_slice`](d_engine_bytes::as_slice).
pub(crate) unsafe fn copy_all(keys: *const d_engine_bytes, count: usize) -> Result<Vec<Bytes>, InvalidBytes> {
    if count == 0 {
        return Ok(Vec::new());
    }
    if keys.is_null() {
        return Err(InvalidBytes::Missing);
    }
    if isize::try_from(count.saturating_mul(size_of::<d_engine_bytes>())).is_err() {
        return Err(InvalidBytes::TooMany(count));
    }
    // SAFETY: guaranteed by the caller.
    unsafe { slice::from_raw_parts(keys, count).iter().map(|key| key.to_bytes()).collect() }
}

/// Wraps a zero-terminated string without copying it; the string must outlive the result. For a null pointer, such as
/// an unset environment variable, every function that gets the result returns D_ENGINE_INVALID_ARGUMENT.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_text(text: *const c_char) -> d_engine_bytes {
    if text.is_null() {
        return d_engine_bytes::MISSING;
    }
    // SAFETY: the string is NUL-terminated.
    d_engine_bytes::of(unsafe { CStr::from_ptr(text) }.to_bytes())
}

/// A range of keys, in byte order. Create it with d_engine_prefix, d_engine_between, d_engine_keys_from or
/// d_engine_all_keys. It does not own the bytes that it refers to. In a read, an empty bound means no bound, and so a
/// zeroed struct means every key. A deletion rejects an empty bound.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct d_engine_keys {
    /// The first key, or the common prefix of all keys.
    pub start: d_engine_bytes,
    /// The end of the range (exclusive).
    pub end: d_engine_bytes,
    /// Whether start is a prefix.
    pub prefix: bool,
}

/// The first possible key, because no key is empty.
const FIRST_KEY: &[u8] = b"\0";

impl d_engine_keys {
    /// # Safety
    /// As [`d_engine_bytes::as_slice`].
    pub(crate) unsafe fn to_range(self) -> Result<KeyRange, InvalidBytes> {
        // SAFETY: guaranteed by the caller.
        let (start, end) = unsafe { (self.start.to_bytes()?, self.end.to_bytes()?) };
        Ok(match (self.prefix, end == KeyRange::OPEN_END) {
            (true, _) => KeyRange::prefix(start),
            (false, true) if start == FIRST_KEY => KeyRange::all(),
            (false, true) => KeyRange::from(start),
            (false, false) => KeyRange::between(start, end),
        })
    }

    /// The bounds of a deletion. Only a range that was explicitly created as unbounded is unbounded.
    ///
    /// # Safety
    /// As [`d_engine_bytes::as_slice`].
    pub(crate) unsafe fn to_deletion(self) -> Result<v1::KeyRange, InvalidBytes> {
        // SAFETY: guaranteed by the caller.
        let (start, end) = unsafe { (self.start.to_bytes()?, self.end.to_bytes()?) };
        if !self.prefix {
            return Ok(v1::KeyRange { start, end });
        }
        if start.is_empty() {
            return Ok(v1::KeyRange::default());
        }
        // No key follows those with a prefix of only 0xff bytes.
        let v1::KeyRange { start, end } = KeyRange::prefix(start).into();
        Ok(v1::KeyRange { start, end: if end.is_empty() { Bytes::from_static(KeyRange::OPEN_END) } else { end } })
    }
}

/// The keys that begin with prefix, whose bytes must outlive the result.
#[unsafe(no_mangle)]
pub extern "C" fn d_engine_prefix(prefix: d_engine_bytes) -> d_engine_keys {
    d_engine_keys { start: prefix, end: d_engine_bytes::NONE, prefix: true }
}

/// The keys from start (inclusive) to end (exclusive). The bytes of both must outlive the result.
#[unsafe(no_mangle)]
pub extern "C" fn d_engine_between(start: d_engine_bytes, end: d_engine_bytes) -> d_engine_keys {
    d_engine_keys { start, end, prefix: false }
}

/// start and all keys after it. Its bytes must outlive the result.
#[unsafe(no_mangle)]
pub extern "C" fn d_engine_keys_from(start: d_engine_bytes) -> d_engine_keys {
    d_engine_between(start, d_engine_bytes::of(KeyRange::OPEN_END))
}

/// Every key. Deleting everything takes this range.
#[unsafe(no_mangle)]
pub extern "C" fn d_engine_all_keys() -> d_engine_keys {
    d_engine_keys_from(d_engine_bytes::of(FIRST_KEY))
}
