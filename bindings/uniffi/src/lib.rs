//! The interface through which Kotlin and Swift use the client. It is linked into the C library. `generate` writes the
//! bindings for both languages, so an incompatible change here breaks their build.
//!
//! It exposes the bridge's queue: the host calls `submit`, and one of its threads calls `drain`. Every function is
//! synchronous, so that no thread of the library ever calls the host, and a cancelled call still gets an answer with
//! its outcome.
//!
//! No function borrows two buffers: see `generate`. Those that are called often borrow one instead of returning a record
//! or a `Vec<u8>`, whose conversion takes longer than the call.

mod answers;
mod cache;
mod client;
mod error;
mod hold;
mod log;

pub use cache::{NativeCacheState, NativeGenerations};
pub use client::{NativeClient, NativeStats};
pub use error::NativeError;
pub use hold::NativeHoldState;
pub use log::NativeLog;

uniffi::setup_scaffolding!();

/// The version of the library, such as "0.1.0".
#[uniffi::export]
pub fn native_version() -> String {
    env!("CARGO_PKG_VERSION").to_owned()
}
