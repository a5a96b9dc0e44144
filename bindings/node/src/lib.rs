//! The native addon of the client for Node.js: the bridge's queue, behind napi-rs. `node/src/native.ts` declares it.
//!
//! JavaScript submits encoded operations, and never waits. The client's I/O thread posts their responses to the event
//! loop that created the client, without keeping the process alive.
//!
//! A function that fails throws an error whose `code` is the number of an error code, as text. One that returns a
//! buffer also fails if JavaScript has no memory for it.

mod cache;
mod client;

pub use cache::NativeScan;
pub use client::{NativeClient, NativeLeader, NativeStats};

/// The version of the library, such as "0.4.0".
#[napi_derive::napi]
pub fn version() -> &'static str {
    env!("CARGO_PKG_VERSION")
}
