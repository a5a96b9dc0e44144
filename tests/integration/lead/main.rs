//! `d-engine-lead`: traffic for the one active replica, and for no other.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

mod agent;
mod controller;
mod kubernetes;
mod machines;
mod never_two;
mod overlapping_faults;
mod proxy;
