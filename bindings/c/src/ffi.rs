//! How exported functions read arguments from C and return results, without letting a panic out.

use std::ffi::{CStr, c_char};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;

use crate::answer::d_engine_answer;

/// A required pointer is null.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NullPointer;

/// Runs the body of an exported function, writes its answer to `place` unless that is null, and returns its code.
/// Panics are caught, as they would end the host's process.
///
/// # Safety
/// `place` is null or points to room for a pointer.
pub(crate) unsafe fn ffi_call(
    place: *mut *mut d_engine_answer,
    call: impl FnOnce() -> Result<Box<d_engine_answer>, Box<d_engine_answer>>,
) -> i32 {
    let answer = caught(call).unwrap_or_else(|error| error);
    let code = answer.code();
    if !place.is_null() {
        // SAFETY: as the caller promises.
        unsafe { place.write(Box::into_raw(answer)) };
    }
    code
}

/// Turns a panic into an error.
pub(crate) fn caught<T>(call: impl FnOnce() -> Result<T, Box<d_engine_answer>>) -> Result<T, Box<d_engine_answer>> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| Err(d_engine_answer::panicked()))
}

/// The value behind a handle.
///
/// # Safety
/// It is null, or was given by this library and lives until the function returns.
pub(crate) unsafe fn deref<'a, T>(handle: *const T) -> Result<&'a T, NullPointer> {
    // SAFETY: as the caller promises.
    unsafe { handle.as_ref() }.ok_or(NullPointer)
}

/// An out-parameter for a handle. It is set to null first, so that a caller who frees the handle even after a failure
/// never frees an old one.
///
/// # Safety
/// `place` is null, or has room for a pointer until the function returns.
pub(crate) unsafe fn out_pointer<'a, T>(place: *mut *mut T) -> Result<&'a mut *mut T, NullPointer> {
    if place.is_null() {
        return Err(NullPointer);
    }
    // SAFETY: as the caller promises; it is written first, since it may be uninitialized.
    unsafe {
        place.write(ptr::null_mut());
        Ok(&mut *place)
    }
}

/// A C string; empty for a null pointer.
///
/// # Safety
/// It is null, or ends with a zero byte.
pub(crate) unsafe fn text(text: *const c_char) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: as the caller promises.
    unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()
}

/// Reads options whose first field is their size. An older program passes a shorter struct; the fields that it does not
/// know are zero. A newer program passes a longer one, whose further fields must be zero, or they would be ignored.
///
/// # Safety
/// It is null, or points to as many bytes as its first field says. `T` is a C struct, for which all zeroes are a valid
/// value.
pub(crate) unsafe fn options<T: Default>(options: *const T) -> Result<T, Box<d_engine_answer>> {
    let mut read = T::default();
    if !options.is_null() {
        // SAFETY: the size is limited to what the caller has passed, and to the room in `read`.
        unsafe { ptr::copy_nonoverlapping(options.cast::<u8>(), (&raw mut read).cast(), shared_size(options)?) };
        // SAFETY: the caller has passed as many bytes as the size says.
        let is_set = |offset| unsafe { options.cast::<u8>().add(offset).read() } != 0;
        // SAFETY: the size is there, however short the struct is.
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
/// It points to a C struct that begins with its size.
pub(crate) unsafe fn shared_size<T>(of: *const T) -> Result<usize, Box<d_engine_answer>> {
    // SAFETY: the size is there, however short the struct is.
    let size = unsafe { of.cast::<usize>().read() };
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

/// Frees a value that was handed out by `Box::into_raw`.
///
/// # Safety
/// It is null, or comes from `Box::into_raw` and is used nowhere any more.
pub(crate) unsafe fn free<T>(pointer: *mut T) {
    if !pointer.is_null() {
        // SAFETY: as the caller promises.
        let value = unsafe { Box::from_raw(pointer) };
        let _ = catch_unwind(AssertUnwindSafe(|| drop(value)));
    }
}
