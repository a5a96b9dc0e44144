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
#![cfg_attr(simulation, expect(clippy::expect_used, reason = "a failed step ends the run with a message"))]

#[cfg(simulation)]
mod clock;
#[cfg(simulation)]
mod cluster;
#[cfg(simulation)]
mod disk;
#[cfg(simulation)]
mod invariants;
#[cfg(simulation)]
mod machine;
#[cfg(simulation)]
mod neighbours;
#[cfg(simulation)]
mod nemesis;
#[cfg(simulation)]
mod operator;
#[cfg(simulation)]
mod released;
#[cfg(simulation)]
mod replacement;
#[cfg(simulation)]
mod run;
#[cfg(simulation)]
mod seeds;
#[cfg(simulation)]
mod settings;
#[cfg(simulation)]
mod stale_reads;
#[cfg(simulation)]
mod trace;

/// As in the server.
#[cfg(simulation)]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[cfg(simulation)]
fn main() -> std::process::ExitCode {
    seeds::main()
}

#[cfg(not(simulation))]
fn main() {
    eprintln!("this program is built without the simulation: use `make simulate`");
}
