//! The engine inside a program.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

mod application;
mod configuration;
mod connect;
mod faults;
mod host;
mod leadership;
mod lifetimes;
#[cfg(target_os = "linux")]
mod open_files;
mod ownership;
mod parts;
mod portable;
mod released_programs;
mod send;
mod staleness;
mod stopping;
