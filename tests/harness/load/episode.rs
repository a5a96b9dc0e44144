//! Clients of every kind that use a cluster during faults, and all checks of what they observed: whether the history
//! is linearizable, whether each of many watches and caches saw exactly the changes of the store, whether leases lasted,
//! locks were exclusive and semaphores kept their limit, and whether all nodes have the same state.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::task::JoinHandle;

use crate::checkers::history::{self, Operation, Outcome};
use crate::checkers::once;
use crate::cluster::endpoints::Endpoints;
use crate::load::contenders::{self, Contenders};
use crate::load::leaseholders::{self, Leaseholders};
use crate::load::watchers::{Findings, Watchers};
use crate::load::workload::{Keys, Work, Worker};
use crate::wait;

/// Permits of the semaphore: fewer than the clients that want it.
const PERMITS: u32 = 2;

/// How many clients of each kind there are.
#[derive(Clone, Copy, Debug)]
pub struct Volume {
    /// Clients with random operations.
    pub workers: usize,
    /// Clients with keys under leases.
    pub leaseholders: usize,
    /// Clients that want the same lock. As many again, and one more, want the same semaphore.
    pub contenders: usize,
    /// How many of some twenty kinds of watches and caches there are, in percent.
    pub watches_percent: u8,
    /// The pause between two operations of a worker.
    pub pace: Duration,
}

/// The running clients of one round of a fault test.
#[derive(Debug)]
pub struct Episode {
    endpoints: Endpoints,
    prefix: String,
    keys: Arc<Keys>,
    rng: Rng,
    start: Instant,
    load: Vec<JoinHandle<Work>>,
    watchers: Watchers,
    leaseholders: Leaseholders,
    contenders: Contenders,
    semaphore: Contenders,
}

/// The observations of all clients in one episode.
#[derive(Debug)]
pub struct History {
    /// The random operations, for the linearizability checker.
    pub operations: Vec<Operation>,
    /// The history of the store, and the results of the watches.
    pub watched: Result<Findings, String>,
    /// How long the clients worked.
    pub time: Duration,
    /// The prefix of the keys that the operations use.
    prefix: String,
    late: Vec<String>,
    leaseholders: Result<leaseholders::Tally, String>,
    contenders: Result<contenders::Tally, String>,
    semaphore: Result<contenders::Tally, String>,
    same: Result<usize, String>,
}

impl Episode {
    /// Starts clients, which work until `end`. Each episode on a cluster has a `number` of its own.
    pub async fn start(endpoints: &Endpoints, volume: Volume, number: usize, end: Instant, mut rng: Rng) -> Self {
        let prefix = format!("episode-{number}");
        let keys = Arc::new(Keys::new(&prefix));
        let watchers = Watchers::start(endpoints, &prefix, &keys.used()[0], volume.watches_percent, &mut rng).await;
        let leaseholders =
            Leaseholders::start(endpoints, volume.leaseholders, &format!("lives-{number}"), end, &mut rng);
        let contenders = Contenders::start(endpoints, volume.contenders, &format!("lock-{number}"), 1, end, &mut rng);
        let sharers = if volume.contenders == 0 { 0 } else { volume.contenders + 1 };
        let semaphore = Contenders::start(endpoints, sharers, &format!("semaphore-{number}"), PERMITS, end, &mut rng);
        let start = Instant::now();
        let endpoints = endpoints.clone();
        let mut episode = Self {
            endpoints,
            prefix,
            keys,
            rng,
            start,
            load: Vec::new(),
            watchers,
            leaseholders,
            contenders,
            semaphore,
        };
        episode.load =
            (0..volume.workers).map(|number| tokio::spawn(episode.worker(number).run(end, volume.pace))).collect();
        episode
    }

    fn worker(&mut self, number: usize) -> Worker {
        Worker::new(number, self.endpoints.clone(), Arc::clone(&self.keys), self.rng.fork(), self.start)
    }

    /// Waits for the workers of a cluster that will not recover, and returns their operations.
    ///
    /// # Panics
    /// When a worker panicked.
    pub async fn abandon(self) -> Vec<Operation> {
        let mut operations = Vec::new();
        for task in self.load {
            operations.extend(task.await.expect("a worker goes on").operations);
        }
        operations
    }

    /// Waits for the end, and reads everything. All nodes must be up by now.
    ///
    /// # Panics
    /// When a client panicked.
    pub async fn finish(mut self) -> History {
        let last = self.worker(self.load.len());
        let (mut operations, mut late) = (Vec::new(), Vec::new());
        for task in self.load {
            let work = task.await.expect("a worker goes on");
            operations.extend(work.operations);
            late.extend(work.late);
        }
        let time = self.start.elapsed();
        let last = last.read_all().await;
        operations.extend(last.operations);
        late.extend(last.late);
        let (leaseholders, contenders) = (self.leaseholders.check().await, self.contenders.check().await);
        let semaphore = self.semaphore.check().await;
        let watched = self.watchers.check().await;
        let same = same_everywhere(&self.endpoints).await;
        History { operations, watched, time, prefix: self.prefix, late, leaseholders, contenders, semaphore, same }
    }
}

impl History {
    /// Checks everything, and prints statistics. The history is left in `directory`, as is a visualization of a
    /// violation.
    /// `checker` is the binary built from `tests/linearizability`.
    ///
    /// # Errors
    /// The first broken promise.
    pub fn check(&self, directory: &Path, checker: &Path) -> Result<(), String> {
        let count = |wanted: Outcome| self.operations.iter().filter(|o| o.outcome == wanted).count();
        let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
        for operation in self.operations.iter().filter(|o| o.outcome == Outcome::Ok) {
            *kinds.entry(operation.kind).or_default() += 1;
        }
        println!("  answered {kinds:?}");
        println!("  not applied {}, unknown {}", count(Outcome::NotApplied), count(Outcome::Unknown));

        let findings = self.watched.as_ref().map_err(|wrong| format!("watches: {wrong}"))?;
        println!(
            "  {} watches saw {} changes and {} bookmarks, resumed {} times; {} caches are as the store",
            findings.watches,
            findings.amount.changes,
            findings.amount.bookmarks,
            findings.amount.resumed,
            findings.caches
        );
        println!("  leases: {:?}", self.leaseholders.clone().map_err(|wrong| format!("leases: {wrong}"))?);
        println!("  locks: {:?}", self.contenders.clone().map_err(|wrong| format!("locks: {wrong}"))?);
        println!("  semaphores: {:?}", self.semaphore.clone().map_err(|wrong| format!("semaphores: {wrong}"))?);
        println!("  all nodes have the same {} keys", self.same.clone().map_err(|wrong| format!("states: {wrong}"))?);
        let told = once::check(&self.operations, &self.prefix, &findings.reference);
        check_linearizable(&self.operations, directory, checker)?;
        told?;
        match self.late.first() {
            Some(late) => Err(format!("{} calls ran past their deadline, such as: {late}", self.late.len())),
            None => Ok(()),
        }
    }
}

/// Runs the linearizability checker `checker`, and leaves its input and output in `directory`.
///
/// # Errors
/// When the operations are not linearizable, or the checker does not run.
pub fn check_linearizable(operations: &[Operation], directory: &Path, checker: &Path) -> Result<(), String> {
    let path = directory.join("history.jsonl");
    history::write(&path, operations).map_err(|error| format!("{}: {error}", path.display()))?;
    let verdict = Command::new(checker)
        .arg("--picture")
        .arg(directory.join("violation.html"))
        .arg(&path)
        .status()
        .map_err(|error| format!("the judge {} does not run: {error}", checker.display()))?;
    if !verdict.success() {
        return Err(format!("the judge says no, see {}", path.display()));
    }
    Ok(())
}

/// Checks that all nodes have the same keys and values at one revision; returns the number of keys.
async fn same_everywhere(endpoints: &Endpoints) -> Result<usize, String> {
    let nodes: Vec<_> = endpoints.nodes.iter().map(|node| (node.id, node.direct(wait::TIMEOUT))).collect();
    let mut revision = 0;
    for (id, node) in &nodes {
        let status = node.status().await.map_err(|status| format!("node {id}: {status}"))?;
        revision = revision.max(status.header.unwrap_or_default().revision);
    }
    let mut first: Option<BTreeMap<_, _>> = None;
    for (id, node) in &nodes {
        let found = node.at(revision).await.map_err(|status| format!("node {id}: {status}"))?;
        let first = first.get_or_insert_with(|| found.clone());
        if let Some((key, value)) = found.iter().find(|(key, value)| first.get(*key) != Some(*value)) {
            return Err(format!("at revision {revision} node {id} has {key:?} = {value:?}, node 1 has not"));
        }
        if found.len() != first.len() {
            return Err(format!("at revision {revision} node {id} has {} keys, node 1 {}", found.len(), first.len()));
        }
    }
    Ok(first.map_or(0, |keys| keys.len()))
}
