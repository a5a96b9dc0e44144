//! The native addon of the client for Node.js: the bridge's queue, behind napi-rs. `node/src/native.ts` declares it.
//!
//! JavaScript submits encoded operations, and never waits. One thread for each client waits for their responses, and
//! posts them to the event loop that created the client. That thread does not keep the process alive.
//!
//! A function that fails throws an error whose `code` is the number of an error code, as text.

mod cache;
mod client;

pub use cache::NativeScan;
pub use client::{NativeClient, NativeLeader, NativeStats};

/// The version of the library, such as "0.4.0".
#[must_use]
#[napi_derive::napi]
pub fn version() -> &'static str {
    env!("CARGO_PKG_VERSION")
}
