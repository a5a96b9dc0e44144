//! Calls to a real cluster: reads, writes, watches, leases and locks, also over TLS and despite faults.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed step ends the test")]

mod balancers;
mod control;
mod counters;
mod defaults;
mod edge_requests;
mod endpoints;
mod exactly_once;
mod history;
mod leases;
mod locks;
mod once;
mod other_hosts;
mod outages;
mod registrations;
mod retry_matrix;
mod semaphores;
mod tls;
mod tokens;
mod traces;
mod updates;
mod users;
mod watches;
