//! A whole cluster and its clients in one thread, in virtual time, decided by a seed: see `tests/simulation/README.md`.
//!
//! ```text
//! arguments  search  seed     the command line, many seeds, and one seed
//! run  settings  released     the rounds of a run, and how it begins
//! scenarios                   scripted runs
//! liveness  progress          a round whose faults never end, and what it demands
//! stability                   a round of short pauses, which must cause no election
//! typed                       a run of an application's own state machine, with an upgrade
//! generator  actions  focus   what happens in a round, and when
//! workload  oracle            clients that share keys and leases, and what they may be told
//! recovery  restore           how a round ends
//! fault_model                 what a run may demand after its faults
//! invariants                  what must hold at every step
//! replacement  deposed        the same for self-replacements, and for former leaders
//! copies  quorums             the same for the copies of a member, and for linearizable reads
//! promises                    the same for the votes and commit positions that lease reads rely on
//! ledger  configuration       what clients were told, and which members a node knows
//! cluster  machine            all machines, and one of them
//! process  host  network      what nodes and clients run on
//! disk  clock  trace          the log's disk, the time, and what has happened
//! ```

mod actions;
mod arguments;
mod clock;
mod cluster;
mod configuration;
mod copies;
mod deposed;
mod disk;
mod fault_model;
mod focus;
mod generator;
mod host;
mod invariants;
mod ledger;
mod liveness;
mod machine;
mod network;
mod oracle;
mod process;
mod progress;
mod promises;
mod quorums;
mod recovery;
mod released;
mod replacement;
mod restore;
mod run;
mod scenarios;
mod search;
mod seed;
mod settings;
mod stability;
mod trace;
mod typed;
mod workload;

use arguments::{Arguments, Task};

/// As in the server.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    let arguments = Arguments::read();
    match (&arguments.task, arguments.seed) {
        (Some(Task::Guards { names }), _) => search::for_guards(&arguments, names),
        (Some(Task::Scenarios), _) => search::run_scenarios(&arguments),
        (None, Some(seed)) => seed::run(seed, &arguments),
        (None, None) => search::for_bugs(&arguments),
    }
}
