//! Reads arguments from C and returns results, without letting a panic unwind into C.

use std::ffi::{CStr, c_char};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;

use crate::answer::d_engine_answer;

/// An error is an answer too.
pub(crate) type Fallible<T = Box<d_engine_answer>> = Result<T, Box<d_engine_answer>>;

/// A required pointer is null.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NullPointer;

/// Runs the body of an exported function, writes its answer to `out` unless that is null, and returns its code. Panics
/// are caught, because they would abort the host's process.
///
/// # Safety
/// `out` is null or valid for writes.
pub(crate) unsafe fn ffi_call(out: *mut *mut d_engine_answer, call: impl FnOnce() -> Fallible) -> i32 {
    let answer = catch_panic(call).unwrap_or_else(|error| error);
    let code = answer.code();
    if !out.is_null() {
        // SAFETY: guaranteed by the caller.
        unsafe { out.write(Box::into_raw(answer)) };
    }
    code
}

pub(crate) fn catch_panic<T>(call: impl FnOnce() -> Fallible<T>) -> Fallible<T> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| Err(d_engine_answer::panicked()))
}

/// The value behind a handle.
///
/// # Safety
/// `handle` is null or valid for reads during `'a`.
pub(crate) unsafe fn deref<'a, T>(handle: *const T) -> Result<&'a T, NullPointer> {
    // SAFETY: guaranteed by the caller.
    unsafe { handle.as_ref() }.ok_or(NullPointer)
}

/// An out-parameter for a handle. It is set to null first, so that a caller who frees the handle even after a failure
/// never frees an old one.
///
/// # Safety
/// `out` is null or valid for writes during `'a`.
pub(crate) unsafe fn out_pointer<'a, T>(out: *mut *mut T) -> Result<&'a mut *mut T, NullPointer> {
    if out.is_null() {
        return Err(NullPointer);
    }
    // SAFETY: guaranteed by the caller. The pointee may be uninitialized, so it is written before it is borrowed.
    unsafe {
        out.write(ptr::null_mut());
        Ok(&mut *out)
    }
}

/// A C string; empty for a null pointer.
///
/// # Safety
/// `text` is null or NUL-terminated.
pub(crate) unsafe fn text(text: *const c_char) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: guaranteed by the caller.
    unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()
}

/// Reads options whose first field is their size. An older program passes a shorter struct; the fields that it does not
/// know are zero. A newer program passes a longer one, whose further fields must be zero, or they would be ignored.
///
/// # Safety
/// `options` is null, or valid for reads of as many bytes as its first field says. `T` is a C struct for which all
/// zeroes are a valid value.
pub(crate) unsafe fn read_options<T: Default>(options: *const T) -> Fallible<T> {
    let mut read = T::default();
    if !options.is_null() {
        // SAFETY: the size exceeds neither the caller's struct nor `T`.
        unsafe { ptr::copy_nonoverlapping(options.cast::<u8>(), (&raw mut read).cast(), shared_size(options)?) };
        // SAFETY: the offset is below the stated size.
        let is_set = |offset| unsafe { options.cast::<u8>().add(offset).read() } != 0;
        // SAFETY: every version of the struct begins with its size.
        if (size_of::<T>()..unsafe { options.cast::<usize>().read() }).any(is_set) {
            let message = "an option is set that this version of the library does not have: upgrade the library";
            return Err(d_engine_answer::invalid(message.to_owned()));
        }
    }
    Ok(read)
}

/// The number of bytes that the program's version of a struct shares with this library's. Its first field is its size.
///
/// # Safety
/// `sized` points to a C struct that begins with its size.
pub(crate) unsafe fn shared_size<T>(sized: *const T) -> Fallible<usize> {
    // SAFETY: guaranteed by the caller.
    let size = unsafe { sized.cast::<usize>().read() };
    if size <= size_of::<usize>() {
        // Otherwise everything that the program has set would be ignored. No struct was ever as short as a pointer.
        let message = format!(
            "the size field of a struct is {size}: set it to the size of the struct, not of a pointer, as in \
             {{.size = sizeof options}}"
        );
        return Err(d_engine_answer::invalid(message));
    }
    Ok(size.min(size_of::<T>()))
}

/// Frees a value that C owns.
///
/// # Safety
/// `pointer` is null, or comes from `Box::into_raw` and is not used again.
pub(crate) unsafe fn free<T>(pointer: *mut T) {
    if !pointer.is_null() {
        // SAFETY: guaranteed by the caller.
        let value = unsafe { Box::from_raw(pointer) };
        let _ = catch_unwind(AssertUnwindSafe(|| drop(value)));
    }
}
