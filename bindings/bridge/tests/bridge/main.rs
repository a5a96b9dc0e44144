//! The bridge through its public interface, as the language bindings use it.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

mod blocks;
mod host_cache;
mod options;
mod queue;
mod resources;
mod runtime;
