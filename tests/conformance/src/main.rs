//! `d-engine-conformance`: runs the suite with the drivers that were built beside it, and prints a table.
#![expect(clippy::print_stdout, reason = "the report")]

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use d_engine_conformance::differential::programs;
use d_engine_conformance::suite::{Candidate, check_candidates};
use d_engine_conformance::{languages, scenario};
use d_engine_tests::cluster::process::built;
use d_engine_tests::seed::seed;

/// Runs the scenarios of tests/conformance/spec with the client of every language
#[derive(Parser)]
struct Options {
    /// Only these languages, by their names in languages.yaml, and Rust, with which the random programs are compared
    #[arg(long = "language")]
    languages: Vec<String>,
    /// Only scenarios whose family or name has this in it
    #[arg(long, default_value = "")]
    only: String,
    /// Where languages.yaml and spec/ are
    #[arg(long, default_value = env!("CARGO_MANIFEST_DIR"))]
    directory: PathBuf,
}

// About a thread for each language. The proxies of all clusters run here, and must go on while some threads wait for a
// process to start or to end: a client drops a silent connection, and repeats its requests.
#[tokio::main(worker_threads = 8)]
async fn main() -> ExitCode {
    match run(&Options::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(wrong) => {
            println!("{wrong}");
            ExitCode::FAILURE
        }
    }
}

async fn run(options: &Options) -> Result<(), String> {
    let scenarios = scenario::read_all(&options.directory.join("spec"))?;
    let only = |scenario: &scenario::Scenario| format!("{} {}", scenario.family, scenario.name).contains(&options.only);
    let scenarios: Vec<_> = scenarios.into_iter().filter(only).collect();
    let known = languages::read(Path::new(&options.directory.join("languages.yaml")))?;
    if let Some(unknown) = options.languages.iter().find(|name| !known.contains_key(*name)) {
        return Err(format!("no language is called {unknown}"));
    }
    let programs = if options.only.is_empty() { programs(seed()) } else { Vec::new() };
    let mut asked = options.languages.clone();
    if !asked.is_empty() && !programs.is_empty() {
        // Without Rust, a single language would be compared only with itself.
        asked.push("rust".to_owned());
    }
    let chosen = known.into_iter().filter(|(name, _)| asked.is_empty() || asked.contains(name));
    let candidates: Vec<_> = chosen
        .map(|(name, language)| {
            let name = if language.embedded { "rust" } else { &name };
            let command = vec![built(&format!("d-engine-driver-{name}")).display().to_string()];
            Candidate { language, command, balancer: None }
        })
        .collect();
    if scenarios.is_empty() {
        return Err(format!("no scenario has {:?} in its name", options.only));
    }
    let report = check_candidates(&candidates, &scenarios, &programs).await;
    println!("{report}");
    let failures = report.failures();
    if failures.is_empty() { Ok(()) } else { Err(format!("\n{}", failures.join("\n"))) }
}
