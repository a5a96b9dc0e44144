//! Runs the scenarios with the drivers of all languages, concurrently where they do not disturb each other, and reports
//! the results.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use comfy_table::{Table, presets};
use d_engine_tests::cluster::balancer::BalancerKind;
use serde_json::Value;
use tokio::sync::{OnceCell, RwLock, Semaphore};
use tokio::task::JoinSet;

use crate::differential::Program;
use crate::driver::Drivers;
use crate::languages::Language;
use crate::run::{disturbs, run, transcript};
use crate::scenario::{FAMILIES, Kind, Scenario};
use crate::stage::Stage;

/// Scenarios of one language that run at the same time, each with its own driver, if they do not need a cluster alone.
const SIDE_BY_SIDE: usize = 4;

/// The name of the random programs in the report.
const PROGRAMS: &str = "random programs";

/// A language that is tested.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// Its entry in the list.
    pub language: Language,
    /// The command that starts its driver.
    pub command: Vec<String>,
    /// The load balancer through which it must reach the clusters. Not for scenarios about endpoints or TLS.
    pub balancer: Option<BalancerKind>,
}

/// The results of one family.
#[derive(Clone, Debug, Default)]
pub struct Cell {
    /// Right.
    pub passed: usize,
    /// Not run, because the language lacks an ability.
    pub impossible: usize,
    /// The failures, with their scenarios.
    pub failed: Vec<String>,
}

/// The results of each language and family.
#[derive(Clone, Debug, Default)]
pub struct Report {
    cells: BTreeMap<(usize, String), Cell>,
    languages: Vec<String>,
    /// The duration of each scenario.
    times: Vec<(Duration, String)>,
}

/// How many of the slowest scenarios are named.
const SLOWEST: usize = 5;

/// Runs the scenarios with each candidate, then the programs, which must have the same results in all languages.
pub async fn check_candidates(candidates: &[Candidate], scenarios: &[Scenario], programs: &[Program]) -> Report {
    let languages = candidates.iter().map(|one| one.language.title.clone()).collect();
    let mut report = Report { languages, ..Report::default() };
    let mut stages = JoinSet::new();
    // All languages share this stage, because its certificates take long to make.
    let tls = Arc::<LazyStage>::default();
    // Unique among all languages, because they may share a stage.
    let mut numbers = 0..;
    // This many languages keep the cores busy. More would only stall each other until leases expire.
    let places = Arc::new(Semaphore::new(2 * std::thread::available_parallelism().map_or(1, usize::from) + 1));
    for (index, candidate) in candidates.iter().enumerate() {
        let place = Arc::new(Arc::clone(&places).acquire_owned().await);
        let drivers = Arc::new(Drivers::new(candidate.command.clone()));
        if let Err(wrong) = candidate.language.check(&drivers).await {
            report.failed(index, &scenarios[0].family, format!("hello: {wrong}"));
            continue;
        }
        let (possible, impossible): (Vec<_>, Vec<_>) = scenarios
            .iter()
            .map(|scenario| candidate.language.adapt(scenario))
            .partition(|scenario| candidate.language.can(scenario));
        for scenario in impossible {
            report.cell(index, &scenario.family).impossible += 1;
        }
        let kinds: BTreeSet<Kind> = possible.iter().map(|scenario| scenario.cluster).collect();
        let turns = Arc::new(Semaphore::new(SIDE_BY_SIDE));
        for kind in kinds {
            let scenarios = possible.iter().filter(|scenario| scenario.cluster == kind).cloned();
            let scenarios: Vec<_> = numbers.by_ref().zip(scenarios).collect();
            let (embedded, turns) = (candidate.language.embedded, Arc::clone(&turns));
            // An embedded driver is a member of one cluster.
            let drivers =
                if embedded { Arc::new(Drivers::new(candidate.command.clone())) } else { Arc::clone(&drivers) };
            let programs = if kind == Kind::Three { programs.to_vec() } else { Vec::new() };
            let stage = if kind == Kind::Tls { Arc::clone(&tls) } else { Arc::default() };
            let place = Arc::clone(&place);
            let start = Stage::start(kind, embedded, candidate.balancer);
            stages.spawn(async move {
                let _place = place;
                (index, on_stage(&stage, start, drivers, turns, scenarios, programs).await)
            });
        }
    }
    let mut transcripts = BTreeMap::new();
    while let Some(ended) = stages.join_next().await {
        // A stage that panicked has no results, which must not count as a pass.
        let (index, (ended, said)) = ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        if !said.is_empty() {
            transcripts.insert(index, said);
        }
        for (scenario, took, result) in ended {
            let language = &report.languages[index];
            report.times.push((took, format!("{language}, {}: {}", scenario.family, scenario.name)));
            match result {
                Ok(()) => report.cell(index, &scenario.family).passed += 1,
                Err(wrong) => report.failed(index, &scenario.family, format!("{}: {wrong}", scenario.name)),
            }
        }
    }
    for (index, wrong) in differences(&transcripts, programs) {
        match wrong {
            None => report.cell(index, PROGRAMS).passed += 1,
            Some(wrong) => report.failed(index, PROGRAMS, wrong),
        }
    }
    report
}

/// The answers of each language to each program.
type Transcripts = BTreeMap<usize, Vec<Result<Vec<Value>, String>>>;

/// For each language and program, the first answer that differs from that of the first language.
fn differences(transcripts: &Transcripts, programs: &[Program]) -> Vec<(usize, Option<String>)> {
    let Some(first) = transcripts.values().next() else { return Vec::new() };
    let mut found = Vec::new();
    for (index, said) in transcripts {
        for (number, (said, first)) in said.iter().zip(first).enumerate() {
            let wrong = match (said, first) {
                (Ok(said), Ok(first)) => said.iter().zip(first).position(|(one, other)| one != other).map(|at| {
                    let operation = programs[number].get(at);
                    format!("program {number}, {operation:?}: {} and not {}", said[at], first[at])
                }),
                (Err(wrong), _) | (_, Err(wrong)) => Some(wrong.clone()),
            };
            found.push((*index, wrong));
        }
    }
    found
}

/// A stage that the first language to need it starts, or why it did not start.
type LazyStage = OnceCell<Result<Arc<RwLock<Stage>>, String>>;

type Ended = Vec<(Scenario, Duration, Result<(), String>)>;

/// Runs the scenarios that need one kind of cluster: first those that can run together, in the order of `turns`, then
/// the others one by one.
async fn on_stage(
    stage: &LazyStage,
    start: impl Future<Output = Result<Stage, String>> + Send + 'static,
    drivers: Arc<Drivers>,
    turns: Arc<Semaphore>,
    scenarios: Vec<(usize, Scenario)>,
    programs: Vec<Program>,
) -> (Ended, Vec<Result<Vec<Value>, String>>) {
    let start = || async {
        match tokio::spawn(start).await {
            Ok(Ok(stage)) => Ok(Arc::new(RwLock::new(stage))),
            failed => Err(format!("there is no cluster: {failed:?}")),
        }
    };
    let stage = match stage.get_or_init(start).await {
        Ok(stage) => Arc::clone(stage),
        Err(wrong) => {
            return (
                scenarios.into_iter().map(|(_, scenario)| (scenario, Duration::ZERO, Err(wrong.clone()))).collect(),
                Vec::new(),
            );
        }
    };
    let (alone, together): (Vec<_>, Vec<_>) = scenarios.into_iter().partition(|(_, one)| disturbs(one));
    let mut running = JoinSet::new();
    for (number, scenario) in together {
        let (turns, drivers, stage) = (Arc::clone(&turns), Arc::clone(&drivers), Arc::clone(&stage));
        running.spawn(async move {
            let _turn = turns.acquire().await;
            one(scenario, drivers, stage, number).await
        });
    }
    let mut ended: Ended = running.join_all().await;
    for (number, scenario) in alone {
        ended.push(one(scenario, Arc::clone(&drivers), Arc::clone(&stage), number).await);
    }
    let mut said = Vec::new();
    for (number, program) in programs.iter().enumerate() {
        said.push(transcript(program, &drivers, &stage, number).await);
    }
    // Before the stage, which deletes the data of embedded drivers.
    drop(drivers);
    (ended, said)
}

async fn one(
    scenario: Scenario,
    drivers: Arc<Drivers>,
    stage: Arc<RwLock<Stage>>,
    number: usize,
) -> (Scenario, Duration, Result<(), String>) {
    let (running, begun) = (scenario.clone(), Instant::now());
    let done = tokio::spawn(async move { run(&running, &drivers, &stage, number).await }).await;
    // The test support panics when a step fails.
    let result = done.unwrap_or_else(|panic| Err(panic.to_string()));
    (scenario, begun.elapsed(), result)
}

impl Report {
    fn cell(&mut self, language: usize, family: &str) -> &mut Cell {
        self.cells.entry((language, family.to_owned())).or_default()
    }

    fn failed(&mut self, language: usize, family: &str, wrong: String) {
        self.cell(language, family).failed.push(wrong);
    }

    /// All failures.
    #[must_use]
    pub fn failures(&self) -> Vec<String> {
        let named = |((language, family), cell): (&(usize, String), &Cell)| {
            let title = &self.languages[*language];
            cell.failed.iter().map(|wrong| format!("{title}, {family}: {wrong}")).collect::<Vec<_>>()
        };
        self.cells.iter().flat_map(named).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new();
        table.load_style(presets::ASCII_MARKDOWN);
        table.set_header(std::iter::once("family").chain(self.languages.iter().map(String::as_str)));
        for family in FAMILIES.into_iter().chain([PROGRAMS]) {
            let cells =
                (0..self.languages.len()).map(|language| match self.cells.get(&(language, family.to_owned())) {
                    None => String::new(),
                    Some(Cell { passed, impossible, failed }) => match (passed, impossible, failed.len()) {
                        (0, 1.., 0) => "–".to_owned(),
                        (passed, 0, 0) => passed.to_string(),
                        (passed, impossible, 0) => format!("{passed}, {impossible} –"),
                        (passed, _, failed) => format!("{passed}, {failed} FAILED"),
                    },
                });
            table.add_row(std::iter::once(family.replace('_', " ")).chain(cells));
        }
        write!(f, "{table}\nthe slowest, in seconds:")?;
        let mut times = self.times.clone();
        times.sort_unstable_by(|one, other| other.cmp(one));
        for (took, name) in times.iter().take(SLOWEST) {
            write!(f, "\n{:7.1}  {name}", took.as_secs_f32())?;
        }
        Ok(())
    }
}
