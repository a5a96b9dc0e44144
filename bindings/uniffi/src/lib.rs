//! The interface through which Kotlin and Swift use the client. `generate` writes in both languages what calls it, so a
//! change here that one of them does not follow fails when that is compiled. The C library contains it.
//!
//! It carries the bridge's queue: operations go in by `submit`, and one thread of the host takes their answers by
//! `drain`. Every function is synchronous, so that no thread of the library ever calls the host, and a cancelled call
//! still has its answer, which says what became of it.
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
#[must_use]
#[uniffi::export]
pub fn native_version() -> String {
    env!("CARGO_PKG_VERSION").to_owned()
}
