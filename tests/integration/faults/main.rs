//! The guarantees of a cluster while a disk fills up, a process is paused, a clock jumps or a client sends malformed
//! data.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

mod bursts;
mod divergence;
mod durability;
mod full_disk;
mod full_memory;
mod gray_network;
mod hostile;
mod leaks;
mod lease_hole;
mod mass_deletion;
mod minority;
mod network;
mod panics;
mod remedies;
mod stepped_clock;
