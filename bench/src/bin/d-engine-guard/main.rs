//! Counts the instructions of the hot paths and compares them with the numbers that are kept in the repository. So
//! `scripts/xtask test guard` notices what makes a path longer, on any machine and however busy that is.
//!
//! ```text
//! this program ── runs itself under callgrind ──► paths ──► instructions of each
//!              ── compares them with ──► bench/instructions.txt
//! ```
//!
//! Instructions are not time: a path that waits, or misses the cache, takes longer without more of them.
//!
//! Keys have 8 bytes and values 256, the same ones in every run. Each store has 10 000 keys, but the cluster only 64.
//!
//! | path | an operation is | from, to |
//! | --- | --- | --- |
//! | `entry of 64 puts: encode one for a follower` | a put | the commands, the bytes of the append request |
//! | `entry of 64 puts: decode one on a follower` | a put | those bytes, what the state machine is given |
//! | `entry of 64 puts: apply one` | a put | a committed entry, the answers |
//! | `event for 100 watchers: deliver to one` | an event taken by one of 100 watches of a key | the change that another thread applied, its encoded delivery |
//! | `embedded: … get` | a get | the call, the value |
//! | `node, frame to frame: … get` | one of 64 gets in a frame | the bytes of the request's body, those of the answer's, without HTTP/2 below |
//! | `client, 64 at a time: …` | one of 64 calls that begin together | the call, its answer; with HTTP/2 and the socket, against a node in the same process |
//! | `… of a user` | the same | the same, with users switched on: each call is checked |
//! | `three nodes, …: forwarded etcd put` | a put of etcd's API that a follower receives | the request in the socket, the response in the socket; with the tasks of all nodes, but without the client and the disk threads |
//! | `… outside a history rule` | the same | the same, while a history rule exists for other keys |
//! | `mutual TLS, both ends: connect` | a connection with P-256 certificates | the client's options, the server's first bytes of HTTP/2 |
//! | `mutual TLS, both ends, …: eventual get` | one of 64 calls that begin together | the call, its answer; with the client and the node |
//!
//! The allocator is the C library's: the server's own, jemalloc, maintains its thread caches by the clock, and two runs
//! with it differed by 2.5 % on a short path. `gungraun`, the harness made for this, is not used: it keeps its numbers
//! below `target/`, and needs a program of exactly its version to be installed.

#![expect(
    clippy::expect_used,
    clippy::panic,
    reason = "a count that cannot go on is worth nothing: a panic is its error message"
)]

mod callgrind;
mod cluster;
mod data;
mod kept;
mod node;
mod store;
mod tls;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

use kept::Kept;

/// Counts the instructions of the hot paths and compares them with those that are kept.
#[derive(Parser)]
struct Arguments {
    /// Where the numbers are kept.
    #[arg(long, default_value = "bench/instructions.txt")]
    kept: PathBuf,
    /// Keeps what is counted, instead of comparing it.
    #[arg(long)]
    update: bool,
    /// Runs the paths, under callgrind.
    #[arg(long, hide = true)]
    paths: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.paths {
        store::count();
        node::count();
        cluster::count();
        tls::count();
        return ExitCode::SUCCESS;
    }
    let (tools, counts) = (callgrind::tools(), callgrind::run());
    let kept = std::fs::read_to_string(&arguments.kept)
        .unwrap_or_else(|error| panic!("{}: {error}; run this in the repository", arguments.kept.display()));
    let report = kept::compare(&Kept::parse(&kept), &tools, &counts);
    print!("{report}");
    if arguments.update {
        let now = Kept::of(tools, &counts);
        std::fs::write(&arguments.kept, now.to_string()).expect("the file that was read is written");
        println!("What is counted now is kept in {}.", arguments.kept.display());
        return ExitCode::SUCCESS;
    }
    print!("{}", report.advice());
    if report.passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
