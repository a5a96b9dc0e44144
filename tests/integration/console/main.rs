//! `d-engine console` as its users see it: in a browser, with real servers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

mod browser;
mod cluster;
mod counters;
mod folders;
mod forms;
mod history;
mod isolation;
mod jobs;
mod keys;
mod lists;
mod locks;
mod semaphores;
mod users;
