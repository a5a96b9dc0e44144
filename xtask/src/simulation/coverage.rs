//! Measures which lines of the server and the Rust client the simulation's seeds execute.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use xshell::cmd;

use crate::checkout::Checkout;
use crate::languages::go;
use crate::pgo;

const SOURCES: [&str; 2] = ["server/src", "client-rust/src"];

/// A file belongs to the area with the longest prefix of its path.
const AREAS: &[(&str, &[&str])] = &[
    ("consensus", &["server/src/consensus/"]),
    ("log", &["server/src/consensus/log/"]),
    ("snapshots", &["server/src/consensus/snapshots/"]),
    ("state machines", &["server/src/state_machine/", "server/src/engine/machine/"]),
    (
        "sessions",
        &[
            "server/src/state_machine/kv/session",
            "server/src/state_machine/kv/reply_cache",
            "server/src/engine/write/sessions",
            "client-rust/src/calls/session",
        ],
    ),
    ("leases", &["server/src/state_machine/kv/leases", "server/src/engine/lease/", "client-rust/src/lease/"]),
    ("watches", &["server/src/watch/", "client-rust/src/watch/", "client-rust/src/connection/watches/"]),
    ("authorization", &["server/src/state_machine/kv/access/", "server/src/engine/auth/"]),
    ("recipes", &["client-rust/src/recipes/"]),
    // The simulation has neither.
    ("JWTs and audit log", &["server/src/engine/auth/jwt", "server/src/engine/auth/audit"]),
    ("rest of the server", &["server/src/"]),
    ("rest of the client", &["client-rust/src/"]),
];

/// Whether each line with code was executed, and each function, by the number of its first line.
#[derive(Default)]
struct File {
    lines: BTreeMap<usize, bool>,
    functions: BTreeMap<usize, bool>,
}

impl File {
    /// The first and the last line of each run of lines that were not executed.
    fn missed_regions(&self) -> Vec<(usize, usize)> {
        let lines: Vec<(usize, bool)> = self.lines.iter().map(|(line, is_reached)| (*line, *is_reached)).collect();
        let runs = lines.chunk_by(|earlier, later| earlier.1 == later.1 && !self.functions.contains_key(&later.0));
        runs.filter(|run| !run[0].1).map(|run| (run[0].0, run[run.len() - 1].0)).collect()
    }
}

/// Runs seeds with these `arguments`, and prints what they have missed, also if one of them fails.
pub fn measure(x: &Checkout, arguments: &[String]) -> Result<()> {
    let (tools, directory) = (pgo::llvm_tools(x)?, x.target.join("coverage"));
    let (binary, profile) = (directory.join(super::BINARY), directory.join("merged.profdata"));
    x.remove_path(&directory)?;
    x.create_dir(&directory)?;
    // Moved, so that no other task runs it and leaves profiles in the checkout.
    fs::rename(super::compile(x, "tests/simulation/instrumented")?, &binary)?;
    go::build_checker(x, &directory)?;
    // With `%m`, each process adds its counts to the same file.
    let ran = x.cmd(&binary).args(arguments).env("LLVM_PROFILE_FILE", directory.join("%m.profraw")).run();
    let raw = x.glob(&directory, "*.profraw")?;
    cmd!(x, "{tools}/llvm-profdata merge --sparse --output {profile} {raw...}").run()?;
    let lcov =
        cmd!(x, "{tools}/llvm-cov export --format=lcov --instr-profile {profile} {binary} {SOURCES...}").read()?;
    let files = parse(&lcov, &x.root.canonicalize()?).context("cannot read the output of llvm-cov")?;
    ensure!(!files.is_empty(), "the profile has no file of {}", SOURCES.join(" or "));
    for (path, file) in &files {
        print_missed(path, file, &x.read_file(path)?);
    }
    print_shares(&files);
    Ok(ran?)
}

/// Returns the files by their paths below `root`. A function counts as executed if any of its instantiations was.
fn parse(lcov: &str, root: &Path) -> Result<BTreeMap<String, File>> {
    let mut files = BTreeMap::new();
    for record in lcov.split("end_of_record") {
        let Some(path) = record.lines().find_map(|line| line.strip_prefix("SF:")) else { continue };
        let (mut file, mut first_lines) = (File::default(), BTreeMap::<&str, usize>::new());
        for (kind, values) in record.lines().filter_map(|line| line.split_once(':')) {
            match (kind, values.split_once(',')) {
                ("FN", Some((line, name))) => _ = first_lines.insert(name, line.parse()?),
                ("FNDA", Some((count, name))) => {
                    let line = first_lines.get(name).with_context(|| format!("{name} has no line"))?;
                    *file.functions.entry(*line).or_default() |= count != "0";
                }
                ("DA", Some((line, count))) => _ = file.lines.insert(line.parse()?, count != "0"),
                _ => {}
            }
        }
        files.insert(Path::new(path).strip_prefix(root)?.display().to_string(), file);
    }
    Ok(files)
}

fn print_missed(path: &str, file: &File, source: &str) {
    let source: Vec<&str> = source.lines().collect();
    for (first, last) in file.missed_regions() {
        let kind = if file.functions.get(&first) == Some(&false) { "function" } else { "region" };
        println!("{path}:{first}-{last}: {kind}: {}", source.get(first - 1).map_or("", |line| line.trim()));
    }
}

fn print_shares(files: &BTreeMap<String, File>) {
    println!("\n{:<20}{:>8}{:>9}{:>8}", "area", "lines", "reached", "share");
    for (area, _) in AREAS {
        let files = files.iter().filter(|(path, _)| area_of(path) == Some(area));
        let lines: Vec<bool> = files.flat_map(|(_, file)| file.lines.values().copied()).collect();
        let reached = lines.iter().filter(|is_reached| **is_reached).count();
        let percent = 100.0 * reached as f64 / lines.len() as f64;
        println!("{area:<20}{:>8}{reached:>9}{percent:>6.1} %", lines.len());
    }
}

fn area_of(path: &str) -> Option<&'static str> {
    let prefixes = AREAS.iter().flat_map(|(area, prefixes)| prefixes.iter().map(move |prefix| (*area, *prefix)));
    prefixes.filter(|(_, prefix)| path.starts_with(prefix)).max_by_key(|(_, prefix)| prefix.len()).map(|(area, _)| area)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_no_instantiation_has_executed_is_missed() {
        let lcov = "SF:/root/server/src/a.rs\nFN:1,first\nFN:1,second\nFN:7,third\n\
            FNDA:3,first\nFNDA:0,second\nFNDA:0,third\n\
            DA:1,3\nDA:2,0\nDA:4,0\nDA:7,0\nDA:8,0\nend_of_record\n";
        let file = &parse(lcov, Path::new("/root")).unwrap()["server/src/a.rs"];
        assert_eq!(file.functions, BTreeMap::from([(1, true), (7, false)]));
        assert_eq!(file.missed_regions(), [(2, 4), (7, 8)]);
    }

    #[test]
    fn file_belongs_to_its_most_specific_area() {
        assert_eq!(area_of("server/src/consensus/log/store.rs"), Some("log"));
        assert_eq!(area_of("server/src/consensus/start.rs"), Some("consensus"));
        assert_eq!(area_of("server/src/node.rs"), Some("rest of the server"));
    }
}
