//! The C library: exported functions over the bridge and the Rust client, and nothing else.
//!
//! `include/d_engine.h` is generated from these sources, so the documentation of exported items is written for C. Rules
//! for every function: inputs come first, results last; a null pointer is an error, never a crash; no panic leaves the
//! function (`ffi`).
#![expect(unsafe_code, reason = "functions are exported under their own names, and read through pointers from C")]
#![expect(non_camel_case_types, reason = "types have the names that they have in C")]
#![expect(
    clippy::missing_safety_doc,
    reason = "the documentation is written for C, which has no section for what callers must ensure"
)]

pub mod answer;
pub mod bytes;
pub mod cache;
pub mod claimants;
pub mod client;
pub mod code;
pub mod counters;
pub mod elections;
mod ffi;
pub mod keys;
pub mod leases;
pub mod locks;
pub mod log;
pub mod once;
/// cbindgen:ignore
pub mod private;
pub mod queue;
pub mod registrations;
mod resource;
pub mod tokens;
pub mod trace;
pub mod txn;
pub mod watches;

use std::ffi::{CStr, c_char};

// The interface for Kotlin and Swift is linked in, so that one installed library serves all languages.
use d_engine_uniffi as _;

const VERSION: &CStr = match CStr::from_bytes_with_nul(concat!(env!("CARGO_PKG_VERSION"), "\0").as_bytes()) {
    Ok(version) => version,
    Err(_) => c"",
};

/// The version of the library, such as "0.1.0". The string is never freed.
#[unsafe(no_mangle)]
pub extern "C" fn d_engine_version() -> *const c_char {
    VERSION.as_ptr()
}
