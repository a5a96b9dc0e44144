//! The engine inside a program.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

mod application;
mod bookkeeping;
mod configuration;
mod connect;
mod faults;
mod host;
mod leadership;
mod lifetimes;
mod list;
#[cfg(target_os = "linux")]
mod open_files;
mod operations;
mod other_hosts;
mod ownership;
mod parts;
mod portable;
mod released_machine;
mod released_programs;
mod replica;
mod replica_control;
mod scheduler;
mod send;
mod staleness;
mod stopping;
