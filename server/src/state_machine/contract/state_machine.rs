//! A conformance test for an application's own [`StateMachine`]: it checks determinism, the applied state, snapshots
//! and durability.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{STEP_MS, Violation, expect_equal, expect_ok};
use crate::state_machine::{AppliedState, CommittedEntry, EntryContent, StateDigest, StateMachine, StoreTime};
use crate::storage::{LogPosition, StorageError};

/// Builds a log from `commands`, adds membership entries and blank entries, and applies it to several state machines.
/// Checks that:
///
/// - `apply` returns one response for each command, and `applied` and `save` report the position, store time and
///   membership of the log;
/// - all state machines give the same responses, results of `queries`, and state hashes (`state_digest`);
/// - a snapshot restores the state, both into an empty state machine and over an older state, and can then be deleted;
/// - after reopening, with or without `flush`, the state is exactly the state after some entry of the log, and is no
///   older than `durable` reported.
///
/// `open` opens the state machine in a directory, which the check creates below the empty directory `scratch`.
///
/// # Errors
/// The first contract violation.
pub fn check_state_machine<S: StateMachine>(
    scratch: &Path,
    open: impl Fn(&Path) -> Result<S, StorageError>,
    commands: &[Bytes],
    queries: &[Bytes],
) -> Result<(), Violation> {
    let mut check =
        Check { scratch, open: &open, queries, log: log_of(commands), responses: Vec::new(), states: Vec::new() };
    let reference = check.open("first")?;
    expect_equal("an empty state machine must have applied nothing", &AppliedState::default(), &reference.applied())?;
    check.states.push(check.observe(&reference)?);
    // Each of these is compared with `reference`. `copy` only applies the entries. `lagging` has each snapshot restored
    // over its older state. `reopened` is closed and opened after each entry. `restored` is a new state machine that
    // was restored from the previous entry's snapshot.
    let (copy, mut lagging, mut reopened) = (check.open("copy")?, check.open("lagging")?, check.open("reopened")?);
    let mut restored = None;
    for index in 0..check.log.len() {
        let add_location = |violation: Violation| violation.with_location(&format!("log entry {index}"));
        check.apply_next_entry(&reference).map_err(add_location)?;
        check.replay_log("apply must be deterministic", &copy).map_err(add_location)?;
        if let Some(restored) = restored.take() {
            check
                .replay_log("a restored state machine must behave like the original", &restored)
                .map_err(add_location)?;
        }
        let empty = check.open(&format!("restored-{index}"))?;
        check.restore(&reference, &empty, &lagging).map_err(add_location)?;
        restored = Some(empty);
        lagging = check.reopen(lagging, "lagging").map_err(add_location)?;

        check.replay_log("a reopened state machine must behave like the original", &reopened).map_err(add_location)?;
        if index.is_multiple_of(2) {
            expect_ok("flush", reopened.flush()).map_err(add_location)?;
        }
        reopened = check.reopen(reopened, "reopened").map_err(add_location)?;
        // An in-memory state machine is empty after reopening. `lagging` replays the log, so that the next snapshot has
        // an older state to replace.
        check.replay_log("a reopened state machine must behave like the original", &lagging).map_err(add_location)?;
    }
    Ok(())
}

/// A log with every kind of entry, and batches of 0, 1 and 2 commands.
fn log_of(commands: &[Bytes]) -> Vec<CommittedEntry> {
    // A state machine must treat a membership as opaque bytes, so any bytes will do.
    let mut contents = vec![EntryContent::Membership(Bytes::from_static(b"\xff\0first")), EntryContent::Blank];
    let mut store_time = StoreTime::from_nanos(1);
    // Every three commands become a batch of one and a batch of two. An empty batch comes last.
    let batches = commands.chunks(3).flat_map(|three| [&three[..1], &three[1..]]);
    for batch in batches.chain([&commands[..0]]) {
        store_time = store_time.after_ms(STEP_MS);
        contents.push(EntryContent::Commands { store_time, commands: batch.to_vec() });
    }
    contents.extend([EntryContent::Blank, EntryContent::Membership(Bytes::from_static(b"\xff\0second"))]);
    let mut term = 0;
    let entry = |(index, content): (u64, EntryContent)| {
        term += u64::from(content == EntryContent::Blank);
        CommittedEntry { position: LogPosition { term: term.into(), index: index.into() }, content }
    };
    (0..).zip(contents).map(entry).collect()
}

#[derive(Debug, PartialEq)]
struct State {
    applied: AppliedState,
    results: Vec<Bytes>,
    digest: Option<StateDigest>,
}

struct Check<'a, S> {
    scratch: &'a Path,
    open: &'a dyn Fn(&Path) -> Result<S, StorageError>,
    queries: &'a [Bytes],
    log: Vec<CommittedEntry>,
    responses: Vec<Vec<Bytes>>,
    /// The states of the reference state machine, indexed by the number of entries applied.
    states: Vec<State>,
}

impl<S: StateMachine> Check<'_, S> {
    fn directory(&self, name: &str) -> Result<PathBuf, Violation> {
        let directory = self.scratch.join(name);
        expect_ok("creating a scratch directory", fs::create_dir_all(&directory)).map(|()| directory)
    }

    fn open(&self, name: &str) -> Result<S, Violation> {
        expect_ok("open", (self.open)(&self.directory(name)?))
    }

    fn observe(&self, machine: &S) -> Result<State, Violation> {
        let (durable, applied) = (machine.durable(), machine.applied());
        expect_equal("durable must not be ahead of applied", &durable.min(applied.position), &durable)?;
        let results: Result<_, _> = self.queries.iter().map(|query| machine.query(query.clone())).collect();
        let results = expect_ok("query", results)?;
        Ok(State { applied, results, digest: machine.state_digest() })
    }

    fn apply_next_entry(&mut self, reference: &S) -> Result<(), Violation> {
        let entry = &self.log[self.responses.len()];
        let (mut expected, mut command_count) =
            (AppliedState { position: Some(entry.position), ..reference.applied() }, 0);
        match &entry.content {
            EntryContent::Blank => {}
            EntryContent::Commands { store_time, commands } => {
                (expected.store_time, command_count) = (*store_time, commands.len());
            }
            EntryContent::Membership(membership) => expected.membership = Some((entry.position, membership.clone())),
        }
        let responses = expect_ok("apply", reference.apply(entry))?;
        expect_equal("apply must return one response for each command", &command_count, &responses.len())?;
        let found = reference.applied();
        expect_equal("applied must report the last position, store time and membership", &expected, &found)?;
        self.responses.push(responses);
        self.states.push(self.observe(reference)?);
        Ok(())
    }

    /// How many entries a state machine claims to have applied; 0 if the reference never had its position.
    fn applied_count(&self, machine: &S) -> usize {
        let position = machine.applied().position;
        self.states.iter().position(|state| state.applied.position == position).unwrap_or(0)
    }

    /// Applies the entries that `machine` lacks, and compares each response and state with those of the reference.
    /// `rule` is the rule that a difference violates.
    fn replay_log(&self, rule: &str, machine: &S) -> Result<(), Violation> {
        for index in self.applied_count(machine)..self.responses.len() {
            expect_equal(rule, &self.responses[index], &expect_ok("apply", machine.apply(&self.log[index]))?)?;
            expect_equal(rule, &self.states[index + 1], &self.observe(machine)?)?;
        }
        Ok(())
    }

    /// Saves a snapshot of `reference`, restores it into `empty` and `lagging`, and checks their states.
    fn restore(&self, reference: &S, empty: &S, lagging: &S) -> Result<(), Violation> {
        let (snapshot, state) = (self.directory("snapshot")?, &self.states[self.responses.len()]);
        let saved = expect_ok("save", reference.save(&snapshot))?;
        expect_equal("save must return what it has saved", &state.applied, &saved)?;
        expect_ok("restore", empty.restore(&snapshot))?;
        expect_ok("a second restore of the same snapshot", lagging.restore(&snapshot))?;
        expect_ok("deleting the snapshot", fs::remove_dir_all(&snapshot))?;
        expect_equal("a snapshot must contain the whole state", state, &self.observe(empty)?)?;
        expect_equal("restore must replace the previous state", state, &self.observe(lagging)?)
    }

    fn reopen(&self, machine: S, name: &str) -> Result<S, Violation> {
        let durable = machine.durable();
        drop(machine);
        let machine = self.open(name)?;
        let found = self.observe(&machine)?;
        expect_equal("what durable reports must survive a restart", &durable, &found.applied.position.min(durable))?;
        let expected = &self.states[self.applied_count(&machine)];
        expect_equal("the state and its position must be stored together", expected, &found)?;
        Ok(machine)
    }
}
