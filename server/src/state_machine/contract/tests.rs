//! Each check reports a planted violation, and passes without one.

use std::collections::HashSet;
use std::io;
use std::path::Path;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::*;
use crate::state_machine::{AppliedState, CommittedEntry, Context, EntryContent, Machine, StateDigest, StateMachine};
use crate::storage::{LogPosition, StorageError};

/// Breaks the rule whose text contains `mistake`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct List {
    mistake: String,
    items: Vec<u8>,
}

impl Machine for List {
    const NAME: &'static str = "list";
    type Command = u8;
    type Response = Option<Option<u8>>;

    fn apply(&mut self, item: u8, _: &Context) -> Self::Response {
        self.items.push(item);
        match &*self.mistake {
            "deterministic" => Some((0..100).collect::<HashSet<u8>>().into_iter().next()),
            "response must survive" => Some(None),
            _ => None,
        }
    }

    fn save(&self, snapshot: &mut dyn io::Write) -> io::Result<()> {
        if self.mistake == "whole state" { Ok(()) } else { snapshot.write_all(&self.items) }
    }

    fn restore(&mut self, snapshot: &mut dyn io::Read) -> io::Result<()> {
        if self.mistake != "replace" {
            self.items.clear();
        }
        snapshot.read_to_end(&mut self.items).map(drop)
    }

    fn digest(&self) -> Option<StateDigest> {
        (self.mistake == "digests").then_some(StateDigest { version: 1, hash: self.items.as_ptr().addr() as u64 })
    }
}

#[test]
fn mistakes_of_a_machine_are_named() {
    let check = |mistake: &str| check_machine(|| List { mistake: mistake.to_owned(), items: Vec::new() }, 1..=3);
    check("").unwrap();
    for mistake in ["deterministic", "response must survive", "whole state", "replace", "digests"] {
        let violation = check(mistake).unwrap_err().to_string();
        assert!(violation.split("expected").next().unwrap().contains(mistake), "{mistake}: {violation}");
    }
}

/// A state that commands nest ever deeper.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Chain {
    limit: Option<Box<Option<u8>>>,
    next: Option<Box<Chain>>,
}

impl Machine for Chain {
    const NAME: &'static str = "chain";
    /// The number of links, and their limit.
    type Command = (usize, Option<u8>);
    type Response = ();

    fn apply(&mut self, (links, limit): Self::Command, _: &Context) {
        for _ in 0..links {
            *self = Self { limit: Some(Box::new(limit)), next: Some(Box::new(std::mem::take(self))) };
        }
    }
}

#[test]
fn state_that_would_not_be_restored_unchanged_is_named() {
    check_machine(Chain::default, [(1022, Some(1))]).unwrap();
    for (command, cause) in [((1, None), "`limit` has a `Some` of an empty"), ((1023, Some(1)), "`next` is nested")] {
        let violation = check_machine(Chain::default, [(1, Some(1)), command]).unwrap_err().to_string();
        assert!(violation.starts_with("commands[1]: save failed") && violation.contains(cause), "{violation}");
    }
}

/// As [`List`]. It keeps only its position, and its latest snapshot is [`SAVED`].
struct Positions {
    mistake: &'static str,
    applied: Mutex<AppliedState>,
}

static SAVED: Mutex<Option<AppliedState>> = Mutex::new(None);

impl StateMachine for Positions {
    fn applied(&self) -> AppliedState {
        self.applied.lock().clone()
    }

    fn durable(&self) -> Option<LogPosition> {
        self.applied().position.filter(|_| self.mistake == "survive a restart")
    }

    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError> {
        let mut applied = self.applied.lock();
        applied.position = Some(entry.position);
        match &entry.content {
            EntryContent::Membership(members) if self.mistake != "membership" => {
                applied.membership = Some((entry.position, members.clone()));
            }
            EntryContent::Commands { store_time, commands } => {
                applied.store_time = *store_time;
                let response = if self.mistake == "deterministic" { format!("{self:p}") } else { String::new() };
                return Ok(vec![response.into(); if self.mistake == "one response" { 1 } else { commands.len() }]);
            }
            _ => {}
        }
        Ok(Vec::new())
    }

    fn query(&self, query: Bytes) -> Result<Bytes, StorageError> {
        Ok(query)
    }

    fn flush(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn save(&self, _: &Path) -> Result<AppliedState, StorageError> {
        *SAVED.lock() = (self.mistake != "whole state").then(|| self.applied());
        Ok(self.applied())
    }

    fn restore(&self, _: &Path) -> Result<(), StorageError> {
        *self.applied.lock() = SAVED.lock().clone().unwrap_or_default();
        Ok(())
    }
}

#[test]
fn mistakes_of_a_state_machine_are_named() {
    let check = |mistake: &'static str| {
        let open = |_: &Path| Ok(Positions { mistake, applied: Mutex::default() });
        check_state_machine(tempfile::tempdir().unwrap().path(), open, &["a".into(), "b".into(), "c".into()], &[])
    };
    check("").unwrap();
    for mistake in ["membership", "one response", "deterministic", "whole state", "survive a restart"] {
        let violation = check(mistake).unwrap_err().to_string();
        assert!(violation.split("expected").next().unwrap().contains(mistake), "{mistake}: {violation}");
    }
}
