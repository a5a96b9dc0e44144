//! Checks that an application's own state machine correctly reports its applied state: the last log position, the
//! membership and the store time.
//!
//! A running node hardly reads the applied state, so a mistake would show only after a restart, when the wrong state is
//! already on disk. For example, if `apply` ignores a membership entry, the cluster keeps working. But once that state
//! is flushed, the node restarts without any voters, even if the application has been fixed.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{AppliedState, CommittedEntry, EntryContent, MachineVersions, StateDigest, StateMachine, StoreTime};
use crate::storage::{LogPosition, StorageError};

/// A wrapper whose methods fail with [`StorageError::BrokenContract`] at the state machine's first contract violation.
pub(crate) struct ContractChecked {
    machine: Arc<dyn StateMachine>,
    /// Serializes `save`: a snapshot and a backup may be due at once, and the trait does not require support for
    /// concurrent calls.
    saving: Mutex<()>,
}

impl ContractChecked {
    pub(crate) fn new(machine: Arc<dyn StateMachine>) -> Self {
        Self { machine, saving: Mutex::default() }
    }
}

impl StateMachine for ContractChecked {
    fn state_machine_name(&self) -> &'static str {
        self.machine.state_machine_name()
    }

    fn applied(&self) -> AppliedState {
        self.machine.applied()
    }

    fn durable(&self) -> Option<LogPosition> {
        self.machine.durable()
    }

    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError> {
        let mut expected = AppliedState { position: Some(entry.position), ..self.applied() };
        let time_before = expected.store_time;
        match &entry.content {
            EntryContent::Blank => {}
            EntryContent::Commands { store_time, .. } => expected.store_time = *store_time,
            EntryContent::Membership(members) => expected.membership = Some((entry.position, members.clone())),
        }
        let responses = self.machine.apply(entry)?;
        let found = self.applied();
        // The trait lets a state machine that never uses the store time leave it at zero.
        let ignores_store_time = [time_before, found.store_time] == [StoreTime::default(); 2];
        if ignores_store_time {
            expected.store_time = found.store_time;
        }
        check_applied_state("StateMachine::apply", &found, &expected).map(|()| responses)
    }

    fn machine_versions(&self) -> MachineVersions {
        self.machine.machine_versions()
    }

    fn may_block(&self, entry: &CommittedEntry) -> bool {
        self.machine.may_block(entry)
    }

    fn extra_cost(&self, command: &[u8]) -> u32 {
        self.machine.extra_cost(command)
    }

    fn query(&self, query: Bytes) -> Result<Bytes, StorageError> {
        self.machine.query(query)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.machine.flush()
    }

    fn save(&self, directory: &Path) -> Result<AppliedState, StorageError> {
        let _saving = self.saving.lock();
        let before = self.applied();
        let saved = self.machine.save(directory)?;
        check_not_older("StateMachine::save", &saved, &before).map(|()| saved)
    }

    fn restore(&self, directory: &Path) -> Result<(), StorageError> {
        self.machine.restore(directory)?;
        let missing = match self.applied() {
            AppliedState { position: None, .. } => "position",
            AppliedState { membership: None, .. } => "membership",
            _ => return Ok(()),
        };
        let mistake =
            format!("`applied().{missing}` is `None` afterwards; write it in `save`, and read it in `restore`");
        Err(StorageError::BrokenContract { method: "StateMachine::restore", mistake })
    }

    fn state_digest(&self) -> Option<StateDigest> {
        self.machine.state_digest()
    }
}

/// Checks the state that `applied` reports after a call of `method`.
pub(crate) fn check_applied_state(
    method: &'static str,
    found: &AppliedState,
    expected: &AppliedState,
) -> Result<(), StorageError> {
    let (field, meaning) = if found.position != expected.position {
        ("position", "the position of the last entry, whatever its content")
    } else if found.membership != expected.membership {
        ("membership", "the position and the bytes of the last `EntryContent::Membership`")
    } else if found.store_time != expected.store_time {
        ("store_time", "the time of the last `EntryContent::Commands`")
    } else {
        return Ok(());
    };
    let index = expected.position.map_or(0, |position| position.index.get());
    let mistake = format!("`applied().{field}` is wrong after log entry {index}; it must be {meaning}");
    Err(StorageError::BrokenContract { method, mistake })
}

/// Checks the applied state of a state machine that was just opened. Every log begins with a membership entry, so a
/// state that has a position must also have a membership.
pub(crate) fn check_applied_state_after_open(applied: &AppliedState) -> Result<(), StorageError> {
    let (Some(position), None) = (applied.position, &applied.membership) else { return Ok(()) };
    let mistake = format!(
        "it reports log entry {} but no membership; store the last `EntryContent::Membership` with the state, then \
         move the state machine's own files away, so that the node rebuilds them from its snapshot and log",
        position.index
    );
    Err(StorageError::BrokenContract { method: "StateMachine::applied", mistake })
}

fn check_not_older(method: &'static str, found: &AppliedState, before: &AppliedState) -> Result<(), StorageError> {
    let membership_position = |applied: &AppliedState| applied.membership.as_ref().map(|(position, _)| *position);
    let fields = [
        ("position", found.position < before.position),
        ("membership", membership_position(found) < membership_position(before)),
        ("store_time", found.store_time < before.store_time),
    ];
    let Some((field, _)) = fields.into_iter().find(|(_, is_older)| *is_older) else { return Ok(()) };
    let mistake = format!("the `{field}` that it returns is older than what `applied` reported before the call");
    Err(StorageError::BrokenContract { method, mistake })
}
