//! Checks the protocol models with Spin: see tests/models/README.md.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use xshell::cmd;

use crate::checkout::{Checkout, file_name};
use crate::{setup, simulation};

const DIRECTORY: &str = "tests/models";

/// Only assertions are checked, in at most 2 GiB. Partial order reduction gains nothing, as all state is shared.
const VERIFIER_OPTIONS: [&str; 4] = ["-DSAFETY", "-DNOFAIR", "-DNOREDUCE", "-DMEMLIM=2048"];

#[derive(Args, Default)]
pub struct Options {
    /// Only removes this guard, and prints the counterexample
    #[arg(long, value_name = "GUARD")]
    without: Option<String>,
    /// Files in tests/models, without `.pml`; all by default
    models: Vec<String>,
}

/// One search of a model's states.
#[derive(Clone)]
struct Search {
    model: PathBuf,
    /// Each is `NAME=VALUE`.
    settings: Vec<String>,
    without: Option<String>,
    must_hold: bool,
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Holds { states: String },
    Counterexample,
}

/// The task and the stage `models`.
pub fn run(x: &Checkout, options: &Options) -> Result<()> {
    let mut searches = read_searches(x, &options.models)?;
    if let Some(guard) = &options.without {
        searches.retain(|search| search.without == options.without);
        ensure!(!searches.is_empty(), "none of these models needs a guard `{guard}`");
    }
    let missing: Vec<&str> = ["spin", "gcc"].into_iter().filter(|program| !x.has(program)).collect();
    setup::install_packages(x, &missing)?;

    let mut failures = Vec::new();
    for search in &searches {
        if let Err(error) = search.check(x, options.without.is_some()) {
            failures.push(format!("{search}: {error:#}"));
        }
    }
    ensure!(failures.is_empty(), "{} of {} searches failed:\n{}", failures.len(), searches.len(), failures.join("\n"));
    check_names(x, &searches)
}

/// The stage `model_guards`, which needs no checker.
pub fn check_guards(x: &Checkout) -> Result<()> {
    check_names(x, &read_searches(x, &[])?)
}

fn check_names(x: &Checkout, searches: &[Search]) -> Result<()> {
    let in_code = simulation::guards_in_code(x)?;
    let in_models = searches.iter().filter_map(|search| search.without.as_deref());
    let lost: Vec<&str> = in_models.filter(|guard| !in_code.contains(*guard)).collect();
    ensure!(
        lost.is_empty(),
        "the models need guards that no `guard!` names in the code: {}. Restore them, or update the \
         models: see {DIRECTORY}/README.md",
        lost.join(", ")
    );
    Ok(())
}

fn read_searches(x: &Checkout, names: &[String]) -> Result<Vec<Search>> {
    let models = match names {
        [] => x.glob(DIRECTORY, "*.pml")?,
        _ => names.iter().map(|name| x.path(format!("{DIRECTORY}/{name}.pml"))).collect(),
    };
    ensure!(!models.is_empty(), "{DIRECTORY} has no models");
    let mut searches = Vec::new();
    for model in models {
        searches.extend(parse(&model, &x.read_file(&model)?).with_context(|| file_name(&model))?);
    }
    Ok(searches)
}

/// Reads the lines `holds:`, `needs:` and `fails:` of a model's first comment.
fn parse(model: &Path, text: &str) -> Result<Vec<Search>> {
    let (header, code) = text.split_once("*/").context("it does not begin with a comment")?;
    let lines = header.lines().map(|line| line.trim_start_matches([' ', '*'])).filter(|line| !line.is_empty());
    let mut searches: Vec<Search> = Vec::new();
    for line in lines.skip_while(|line| !line.starts_with("holds:")) {
        let mut words = line.split_whitespace().map(str::to_owned);
        match words.next().as_deref() {
            Some(claim @ ("holds:" | "fails:")) => {
                let must_hold = claim == "holds:";
                searches.push(Search { model: model.to_owned(), settings: words.collect(), without: None, must_hold });
            }
            Some("needs:") => {
                let whole = searches.last().filter(|it| it.must_hold).context("`needs:` must follow `holds:`")?.clone();
                searches.extend(words.map(|guard| Search { without: Some(guard), must_hold: false, ..whole.clone() }));
            }
            _ => bail!("expected `holds:`, `needs:` or `fails:`, but found: {line}"),
        }
    }
    ensure!(!searches.is_empty(), "its first comment has no line `holds:`");
    for (guard, _) in code.split("WITHOUT(").skip(1).filter_map(|rest| rest.split_once(')')) {
        let guard = guard.replace('_', "-");
        let is_removed = searches.iter().any(|search| search.without.as_ref() == Some(&guard));
        ensure!(is_removed, "no line `needs:` names the guard `{guard}`");
    }
    Ok(searches)
}

impl Search {
    /// Prints the verdict, and fails unless it is the expected one.
    fn check(&self, x: &Checkout, prints_steps: bool) -> Result<()> {
        let (directory, started) = (tempfile::tempdir()?, Instant::now());
        // Spin writes its files next to the model.
        let (sources, model) = (x.path(DIRECTORY), file_name(&self.model));
        let x = &x.at(directory.path());
        cmd!(x, "cp -R {sources}/. .").run()?;
        let removed = self.without.iter().map(|guard| format!("-DREMOVED={}", guard.replace('-', "_")));
        let macros: &Vec<String> = &self.settings.iter().map(|it| format!("-D{it}")).chain(removed).collect();
        let generated = cmd!(x, "spin {macros...} -a {model}").ignore_status().output()?;
        let messages = String::from_utf8_lossy(&[generated.stdout, generated.stderr].concat()).into_owned();
        ensure!(generated.status.success() && !messages.contains("Error"), "Spin rejects the model:\n{messages}");
        // Finding a counterexample takes less time than optimising would.
        let optimisation = if self.must_hold { "-O1" } else { "-O0" };
        cmd!(x, "gcc -w {optimisation} {VERIFIER_OPTIONS...} -o pan pan.c").run()?;
        // -E: a run may end anywhere. -m limits the depth, and -w sizes the hash table.
        let verdict = read_verdict(&x.cmd(x.path("pan")).args(["-E", "-n", "-m100000", "-w22"]).read()?)?;

        let seconds = started.elapsed().as_secs_f32();
        if let Verdict::Holds { states } = verdict {
            println!("{self}: holds in {states} states ({seconds:.1} s)");
            ensure!(self.must_hold, "there must be a counterexample, but the invariants hold");
            return Ok(());
        }
        println!("{self}: counterexample ({seconds:.1} s)");
        if self.must_hold || prints_steps {
            cmd!(x, "spin {macros...} -t -T -B {model}").ignore_status().run()?;
        }
        ensure!(!self.must_hold, "an invariant is violated: the steps are printed above");
        Ok(())
    }
}

impl fmt::Display for Search {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.without {
            Some(guard) => write!(f, "{} without {guard}", file_name(&self.model)),
            None => write!(f, "{} {}", file_name(&self.model), self.settings.join(" ")),
        }
    }
}

/// The verifier exits with 0 whatever it finds, and reports "errors: 0" even for a search that it has cut short.
fn read_verdict(report: &str) -> Result<Verdict> {
    if report.contains("assertion violated") && !report.contains("invalid array index") {
        return Ok(Verdict::Counterexample);
    }
    let is_cut_short = ["Search not completed", "too small", "MEMLIM"].iter().any(|sign| report.contains(sign));
    match report.lines().find_map(|line| line.split_once(" states, stored")) {
        Some((states, _)) if report.contains("errors: 0") && !is_cut_short => {
            Ok(Verdict::Holds { states: states.trim().to_owned() })
        }
        _ => bail!("the search did not finish:\n{report}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_search_or_a_violated_invariant_is_a_verdict() {
        let end = "State-vector 52 byte, depth reached 29, errors: 0\n      348 states, stored\n";
        assert_eq!(read_verdict(end).unwrap(), Verdict::Holds { states: "348".to_owned() });
        for sign in ["error: max search depth too small", "pan: reached -DMEMLIM bound"] {
            assert!(read_verdict(&format!("{sign}\n{end}")).is_err(), "{sign}");
        }
        assert_eq!(read_verdict("pan:1: assertion violated (a>=b) (at depth 9)").unwrap(), Verdict::Counterexample);
        assert!(read_verdict("pan:1: assertion violated - invalid array index (at depth 9)").is_err());
    }

    #[test]
    fn every_guard_is_removed_from_a_search_that_holds() {
        let parse = |lines: &str| parse(Path::new("m.pml"), &format!("/* Text.\n * {lines}\n */ WITHOUT(own_vote)"));
        let searches = parse("holds: N=3\n *   needs: own-vote\n * fails: N=2").unwrap();
        let found: Vec<_> = searches.iter().map(|it| (&*it.settings[0], it.without.as_deref(), it.must_hold)).collect();
        assert_eq!(found, [("N=3", None, true), ("N=3", Some("own-vote"), false), ("N=2", None, false)]);
        for wrong in ["", "holds:", "holds:\nfails:\nneeds: own-vote", "holds:\nneeds: own-vote\nfail: N=2"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
