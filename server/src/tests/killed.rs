//! Runs a test in a process of its own, which writes until it is killed, as by a crash.

use std::env;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::storage::LogPosition;

const DIRECTORY: &str = "D_ENGINE_TEST_CRASH_DIRECTORY";
const SEED: &str = "D_ENGINE_TEST_CRASH_SEED";

/// The last entries that the child process reported as written and as durable.
#[derive(Debug, Default)]
pub(crate) struct Reached {
    pub(crate) written: u64,
    pub(crate) durable: u64,
}

/// Runs the ignored test `child` of a module, given by its path, until it has written the entry `target`, and kills it
/// then.
pub(crate) fn run_and_kill(module: &str, directory: &Path, seed: u64, target: u64) -> Reached {
    let (_, module) = module.split_once("::").unwrap();
    let mut process = Command::new(env::current_exe().unwrap())
        .args(["--exact", &format!("{module}::child"), "--ignored", "--nocapture"])
        .env(DIRECTORY, directory)
        .env(SEED, seed.to_string())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut reached = Reached::default();
    for line in BufReader::new(process.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        if let Some((written, durable)) = line.strip_prefix("written ").and_then(|rest| rest.split_once(" durable ")) {
            reached = Reached { written: written.parse().unwrap(), durable: durable.parse().unwrap() };
        }
        if reached.written >= target {
            break;
        }
    }
    process.kill().unwrap();
    process.wait().unwrap();
    assert!(reached.written >= target, "the child ended by itself");
    reached
}

/// The directory and the seed that the child is to use.
pub(crate) fn task() -> (PathBuf, u64) {
    let directory = env::var(DIRECTORY).expect("started by the test that kills it");
    (directory.into(), env::var(SEED).unwrap().parse().unwrap())
}

/// Reports the child's progress to the parent.
pub(crate) fn tell(written: Option<LogPosition>, durable: Option<LogPosition>) {
    println!("written {} durable {}", index_of(written), index_of(durable));
}

pub(crate) fn index_of(position: Option<LogPosition>) -> u64 {
    position.map_or(0, |position| position.index.get())
}
