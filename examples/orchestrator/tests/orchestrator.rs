//! Three processes of which one works. The active one is paused in the middle of a step, and another one is killed.
#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::time::Instant;

use d_engine_embedded_tests::Fleet;
use d_engine_example_orchestrator::{Entry, Ledger, Token};
use d_engine_tests::cluster::process::{Process, bound_to_this_thread};
use d_engine_tests::wait::{self, TIMEOUT};

struct Workers {
    fleet: Fleet,
    ledger: Ledger,
    processes: BTreeMap<u32, Process>,
}

impl Workers {
    fn start() -> Self {
        let fleet = Fleet::prepared(3);
        let ledger = Ledger::at(fleet.config(1).with_file_name("ledger"));
        let mut workers = Self { fleet, ledger, processes: BTreeMap::new() };
        for id in 1..=3 {
            workers.run(id);
        }
        workers
    }

    fn run(&mut self, id: u32) {
        let config = self.fleet.config(id);
        let mut command = bound_to_this_thread(Path::new(env!("CARGO_BIN_EXE_d-engine-example-orchestrator")));
        command.arg("--config-path").arg(&config).arg("--ledger").arg(config.with_file_name("ledger"));
        // These tests do not assume that a leader stays, so they need not wait for the fleet's long lease.
        command.env("D_ENGINE__RAFT__READ_CONSISTENCY__LEASE_DURATION_MS", "1000");
        self.processes.insert(id, Process::start(command, &config.with_extension("log")));
    }

    /// Waits until a node works with a token after this one, and returns the last entry.
    async fn works_after(&self, token: Option<Token>) -> Entry {
        wait::until("somebody to work", TIMEOUT, || async {
            self.ledger.entries().unwrap().last().copied().filter(|last| Some(last.token) > token)
        })
        .await
    }

    /// The last token that a node has announced. The ledger may not have it yet.
    fn token_of(&self, node: u32) -> Token {
        let output = self.processes[&node].output();
        let token = output.lines().rev().find_map(|line| line.strip_prefix("leading with token ")).unwrap();
        Token(token.parse().unwrap())
    }

    /// Pauses a node whose step is about to write, and returns its ID. The test holds the ledger's lock meanwhile: a
    /// node that is paused with that lock would block all others for ever.
    async fn pause_during_a_step(&self) -> u32 {
        let path = self.fleet.config(1).with_file_name("ledger").canonicalize().unwrap();
        let ledger = File::open(&path).unwrap();
        ledger.lock().unwrap();
        let waits_for_lock = |process: &Process| {
            let mut descriptors = std::fs::read_dir(format!("/proc/{}/fd", process.id())).unwrap().flatten();
            descriptors.any(|descriptor| descriptor.path().read_link().is_ok_and(|file| file == path))
        };
        let (node, process) = wait::until("a step to open the ledger", TIMEOUT, || async {
            self.processes.iter().find(|(_, process)| waits_for_lock(process))
        })
        .await;
        process.pause();
        ledger.unlock().unwrap();
        *node
    }

    /// No entry has a superseded token, and every token belongs to one node.
    fn check(&self) {
        let entries = self.ledger.entries().unwrap();
        assert!(entries.is_sorted_by_key(|entry| entry.token), "a superseded leader changed the ledger: {entries:?}");
        let mut owners = BTreeMap::new();
        for Entry { token, node } in entries {
            assert_eq!(*owners.entry(token).or_insert(node), node);
        }
    }
}

#[tokio::test]
async fn a_paused_leader_is_refused_by_its_token() {
    let workers = Workers::start();
    workers.works_after(None).await;
    for _ in 0..2 {
        let paused = workers.pause_during_a_step().await;
        let process = &workers.processes[&paused];
        let rejections = || process.output().matches("rejected: superseded").count();
        let before = rejections();
        let successor = workers.works_after(Some(workers.token_of(paused))).await;
        assert_ne!(successor.node, paused);
        process.resume();
        wait::until("the paused step to be rejected", TIMEOUT, || async { (rejections() > before).then_some(()) })
            .await;
        workers.check();
    }
}

#[tokio::test]
async fn another_one_works_when_the_leader_is_killed() {
    let mut workers = Workers::start();
    let mut started_last = None;
    for _ in 0..2 {
        let leader = workers.works_after(None).await;
        workers.processes.get_mut(&leader.node).unwrap().kill();
        let killed = Instant::now();
        let successor = workers.works_after(Some(workers.token_of(leader.node))).await;
        println!("work goes on {:?} after the leader was killed", killed.elapsed());
        assert_ne!(successor.node, leader.node);
        workers.run(leader.node);
        started_last = Some(leader.node);
        workers.check();
    }
    for (id, process) in &mut workers.processes {
        let status = process.stop(TIMEOUT).await;
        // A process that was just started may not handle signals yet.
        let was_too_early = started_last == Some(*id) && status.signal() == Some(15);
        assert!(status.success() || was_too_early, "{status}: {}", process.output());
    }
}
