//! Tries one seed after the other, each in a process of its own: tokio numbers its runtimes for the whole process, and
//! seeds them by that.

use std::collections::BTreeMap;
use std::process::{Command, ExitCode};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use d_engine_common::simulation;
use parking_lot::Mutex;

use crate::arguments::Arguments;
use crate::scenarios::{self, SCENARIOS};
use crate::seed::{HAPPENED, LEFT, REACHED, TRACE, list};

/// A scenario may pass without its guard by luck, but not so many times.
const SEEDS_WITHOUT_GUARD: usize = 5;

/// Searches until a seed fails or the time is over.
pub(crate) fn for_bugs(arguments: &Arguments) -> ExitCode {
    let first = arguments.from.unwrap_or_else(|| fastrand::u64(..1_000_000_000));
    println!("seeds from {first} on, {} simulated seconds each, for {} min", arguments.seconds, arguments.minutes);
    let (start, mut first_trace, mut passed) = (Instant::now(), None, 0);
    let (mut happened, mut reached) = (BTreeMap::new(), BTreeMap::new());
    // The first seed runs twice: a failure is worth little if it cannot be repeated.
    let failed = find(arguments, std::iter::once(first).chain(first..), |run| {
        if !run.has_passed {
            return true;
        }
        if run.seed == first
            && let Some(trace) = first_trace.replace(run.line(TRACE).to_owned())
        {
            return trace != run.line(TRACE);
        }
        passed += 1;
        add(&mut happened, run.line(HAPPENED));
        add(&mut reached, run.line(REACHED));
        false
    });
    if let Some(Run { seed, has_passed, output }) = failed {
        println!("{output}");
        if has_passed {
            println!("seed {seed} had another trace when it was run again: compare the files of --trace");
        }
        println!("{passed} seeds passed, and seed {seed} failed after {} s", start.elapsed().as_secs());
        return ExitCode::FAILURE;
    }
    println!("{passed} seeds passed: {}", list(happened));
    let missed: Vec<_> = reached.iter().filter(|(_, times)| **times == 0).map(|(mark, _)| mark.as_str()).collect();
    println!("no seed reached {} of {} marks: {}", missed.len(), reached.len(), missed.join(", "));
    ExitCode::SUCCESS
}

/// Runs every scenario, or the one that the command line names.
pub(crate) fn run_scenarios(arguments: &Arguments) -> ExitCode {
    let (seed, mut code) = (arguments.from.unwrap_or(1), ExitCode::SUCCESS);
    for scenario in arguments.scenario.map_or(SCENARIOS, std::slice::from_ref) {
        let arguments = Arguments { scenario: Some(scenario), ..arguments.clone() };
        let passes_without = |guard: &str| {
            // Otherwise a misspelt name would count as a failed run.
            assert!(simulation::guards().contains(&guard), "there is no guard {guard}");
            let without = Arguments { without: vec![guard.to_owned()], ..arguments.clone() };
            (seed..).take(SEEDS_WITHOUT_GUARD).all(|seed| Run::of(seed, &without).has_passed)
        };
        let run = Run::of(seed, &arguments);
        if !run.has_passed {
            println!("{}{}: FAILED", run.output, scenario.name);
            code = ExitCode::FAILURE;
        } else if let Some(guard) = scenario.guards.iter().find(|guard| passes_without(guard)) {
            println!("{}: FAILED: it also passes without the guard {guard}", scenario.name);
            code = ExitCode::FAILURE;
        } else {
            println!("{}: ok", scenario.name);
        }
    }
    code
}

/// Searches for each guard a seed that fails without it and passes with it.
pub(crate) fn for_guards(arguments: &Arguments, names: &[String]) -> ExitCode {
    let names: Vec<&str> = match names {
        [] => simulation::guards().into_iter().filter(|name| !focus_of(name).is_empty()).collect(),
        names => names.iter().map(String::as_str).collect(),
    };
    let missed: Vec<_> = names.into_iter().filter(|name| !finds_guard(arguments, name)).collect();
    if missed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("the simulation found no bug without: {}", missed.join(" "));
    ExitCode::FAILURE
}

fn finds_guard(arguments: &Arguments, name: &str) -> bool {
    let arguments = &with_focus_of(name, arguments.clone());
    let (mut without, mut tried) = (arguments.clone(), 0);
    without.without.push(name.to_owned());
    let failed = find(&without, arguments.from.unwrap_or(1).., |run| {
        tried += 1;
        !run.has_passed
    });
    let Some(run) = failed else {
        println!("{name:<20} NOT FOUND in {tried} seeds");
        return false;
    };
    run.remove_files();
    let (seed, is_found) = (run.seed, Run::of(run.seed, arguments).has_passed);
    if is_found {
        println!("{name:<20} seed {seed}: {:.120}", run.line(&format!("seed {seed} fails: ")));
    } else {
        println!("{name:<20} NOT FOUND: seed {seed} fails with the guard, too");
    }
    is_found
}

/// Unless the command line has a focus or a scenario, adds that of the guard.
fn with_focus_of(guard: &str, arguments: Arguments) -> Arguments {
    if !arguments.focus.is_empty() || arguments.scenario.is_some() {
        return arguments;
    }
    let focus = focus_of(guard);
    match scenarios::named(&focus.concat()) {
        Ok(scenario) => Arguments { scenario: Some(scenario), ..arguments },
        Err(_) => Arguments { focus, ..arguments },
    }
}

/// The last column of the guard's row.
fn focus_of(guard: &str) -> Vec<String> {
    let start = format!("| `{guard}` |");
    let row = include_str!("../guards.md").lines().find(|line| line.starts_with(&start));
    let cell = row.and_then(|row| row.strip_suffix("` |")?.rsplit('`').next());
    cell.into_iter().flat_map(|names| names.split(',')).map(str::to_owned).collect()
}

/// Runs as many seeds at a time as there are cores, until one `is_wanted` or the time is over.
fn find(
    arguments: &Arguments,
    seeds: impl Iterator<Item = u64> + Send,
    is_wanted: impl FnMut(&Run) -> bool,
) -> Option<Run> {
    let (seeds, end) = (Mutex::new(seeds), Instant::now() + Duration::from_secs_f64(arguments.minutes * 60.0));
    let (ended, runs) = mpsc::sync_channel(0);
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            let (ended, next) = (ended.clone(), || seeds.lock().next().filter(|_| Instant::now() < end));
            scope.spawn(move || {
                if let Err(unwanted) =
                    std::iter::from_fn(next).try_for_each(|seed| ended.send(Run::of(seed, arguments)))
                {
                    unwanted.0.remove_files();
                }
            });
        }
        drop(ended);
        runs.into_iter().find(is_wanted)
    })
}

/// A run that has ended.
struct Run {
    seed: u64,
    has_passed: bool,
    output: String,
}

impl Run {
    fn of(seed: u64, arguments: &Arguments) -> Self {
        // This very binary, also if another build has replaced its file.
        let ended =
            Command::new("/proc/self/exe").args(arguments.for_seed(seed)).output().expect("a run can be started");
        let output = String::from_utf8_lossy(&[ended.stderr, ended.stdout].concat()).into_owned();
        Self { seed, has_passed: ended.status.success(), output }
    }

    /// The rest of the line that begins like that.
    fn line(&self, begin: &str) -> &str {
        self.output.lines().find_map(|line| line.strip_prefix(begin)).unwrap_or_default()
    }

    fn remove_files(&self) {
        // Most runs leave none.
        let _ = std::fs::remove_dir_all(self.line(LEFT));
    }
}

/// Adds the counts of a [`list`].
fn add(total: &mut BTreeMap<String, u64>, list: &str) {
    for (what, times) in list.split(", ").filter_map(|one| one.rsplit_once(' ')) {
        *total.entry(what.to_owned()).or_default() += times.parse::<u64>().unwrap_or(0);
    }
}
