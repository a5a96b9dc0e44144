//! A whole cluster and its clients in one thread, in virtual time, decided by a seed: see `tests/simulation/README.md`.
//!
//! ```text
//! seeds                tries one seed after the other, each in a process of its own
//! run                  simulates one seed, step by step
//! nemesis  operator    what goes wrong, and what an operator does meanwhile
//! replacement          what goes wrong in a cluster that replaces its members by itself
//! stale_reads          a leader that is deposed without noticing
//! neighbours           two clients that random ones are no substitute for
//! cluster  invariants  all machines, and what must hold for them at every step
//! machine  disk        one of them
//! settings  released   how a run begins
//! clock  trace         the time of a run, and what has happened in it
//! ```
#![expect(clippy::expect_used, reason = "a failed step ends the run with a message")]

mod clock;
mod cluster;
mod disk;
mod invariants;
mod machine;
mod neighbours;
mod nemesis;
mod operator;
mod released;
mod replacement;
mod run;
mod seeds;
mod settings;
mod stale_reads;
mod trace;

/// As in the server.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    seeds::main()
}
