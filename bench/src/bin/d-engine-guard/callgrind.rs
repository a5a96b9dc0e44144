//! Runs this program under callgrind, which counts the instructions of [`counted`] on the thread that runs it. What
//! other threads do meanwhile, and what system calls do in the kernel, is not counted.

use std::fs;
use std::hint::black_box;
use std::process::Command;

use crate::kept::Count;

/// Callgrind counts while the first function runs, and writes its counts down after [`dumped`]; one function cannot be
/// both. The names may end with a hash.
const COUNTED: &str = "d_engine_guard::callgrind::counted*";
const DUMPED: &str = "d_engine_guard::callgrind::dumped*";

/// The C library chooses its copying functions by the processor. Valgrind shows it one and the same on all machines with
/// AVX2, but others elsewhere. With this setting it chooses what all processors can do, so that all machines count the
/// same.
const SAME_PROCESSOR: &str =
    "glibc.cpu.hwcaps=-AVX512F,-AVX512VL,-AVX512BW,-AVX2,-AVX,-AVX_Fast_Unaligned_Load,-ERMS,-FSRM,-RTM,-SSSE3";

/// How often a path is counted, which percentile of the counts is its result, and how much that may exceed the kept
/// number.
pub(crate) struct Way {
    counts: usize,
    percentile: usize,
    /// In percent.
    allowed: u32,
}

/// For paths on one thread: twice the greatest difference seen between runs (0.9 %), and less than one more copy of
/// every value adds to the longest of these paths (3.7 %).
pub(crate) const ALONE: Way = Way { counts: 1, percentile: 50, allowed: 2 };
/// For paths through a running node, whose own tasks interfere now and then: three runs differed by 2.6 %.
pub(crate) const IN_A_NODE: Way = Way { counts: 5, percentile: 50, allowed: 6 };
/// For paths with a socket: the number of reads per answer varies.
pub(crate) const OVER_A_SOCKET: Way = Way { counts: 15, percentile: 50, allowed: 8 };
/// For paths through a cluster. On a busy machine, its timers add to most counts, and raise the median by a tenth. The
/// low counts depend only on when the disk threads finish: five runs differed by 3.5 %.
pub(crate) const IN_A_CLUSTER: Way = Way { counts: 101, percentile: 10, allowed: 6 };

/// Counts the instructions of `work`, which does something `operations` times. The caller has to run it once before, so
/// that one-time work is not counted.
pub(crate) fn count(path: &str, operations: usize, way: &Way, mut work: impl FnMut()) {
    println!("{path}\t{operations}\t{}\t{}\t{}", way.counts, way.percentile, way.allowed);
    (0..way.counts).for_each(|_| dumped(&mut work));
}

#[inline(never)]
fn dumped(work: &mut dyn FnMut()) {
    counted(work);
    black_box(());
}

#[inline(never)]
fn counted(work: &mut dyn FnMut()) {
    work();
    // Prevents a tail call, which would replace this function.
    black_box(());
}

/// Instructions per operation of every path, in the order of [`count`].
pub(crate) fn run() -> Vec<Count> {
    let directory = tempfile::tempdir().expect("a directory");
    let dumps = directory.path().join("counts");
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--dump-line=no", "--collect-atstart=no"])
        .args([format!("--toggle-collect={COUNTED}"), format!("--dump-after={DUMPED}")])
        .arg(format!("--callgrind-out-file={}", dumps.display()))
        .arg(std::env::current_exe().expect("a running program has a path"))
        .arg("--paths")
        .env("GLIBC_TUNABLES", SAME_PROCESSOR)
        .output()
        .unwrap_or_else(|error| panic!("valgrind does not start: {error}; scripts/xtask setup guard installs it"));
    let (paths, log) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "the paths do not come to their end: {}\n{paths}{log}", output.status);
    let mut totals = (1..).map(|dump: u32| {
        let dump = fs::read_to_string(dumps.with_extension(dump.to_string()));
        let dump = dump.unwrap_or_else(|error| panic!("callgrind has not counted a path: {error}\n{paths}{log}"));
        let total = dump.lines().rev().find_map(|line| line.strip_prefix("totals: "));
        total.and_then(|total| total.trim().parse::<u64>().ok()).expect("a dump has its total")
    });
    let counts = paths.lines().map(|line| {
        let mut columns = line.split('\t');
        let path = columns.next().expect("a path").to_owned();
        let mut number = || columns.next().and_then(|column| column.parse::<u32>().ok()).expect("a number");
        let (operations, counts, percentile, allowed) =
            (u64::from(number()), number() as usize, number() as usize, number());
        let mut counts: Vec<_> = totals.by_ref().take(counts).collect();
        counts.sort_unstable();
        let total = counts[counts.len() * percentile / 100];
        assert!(total > operations, "{path:?} took {total} instructions for {operations} operations");
        Count { path, instructions: total.div_ceil(operations), allowed }
    });
    counts.collect()
}

/// The versions of the tools, on which the numbers depend, too.
pub(crate) fn tools() -> String {
    let version = |program: &str, argument: &str, words: usize| {
        let output = Command::new(program).arg(argument).output();
        let output = output.unwrap_or_else(|error| panic!("{program} does not start: {error}"));
        let text = String::from_utf8_lossy(&output.stdout);
        text.split_whitespace().take(words).collect::<Vec<_>>().join(" ")
    };
    let compiler = version("rustc", "--version", 2);
    format!("{compiler}, {}, {}", version("getconf", "GNU_LIBC_VERSION", 2), version("valgrind", "--version", 1))
}
