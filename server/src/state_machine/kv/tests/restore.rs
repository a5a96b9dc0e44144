//! Restoring a store from its records, and the revisions and IDs that a store issues after a restore from a backup.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1::{self, command::Command, command_reply::Reply};
use d_engine_proto::{LeaseId, SessionId};

use super::{apply_at, decode, entry, position, put};
use crate::state_machine::StateMachine;
use crate::state_machine::kv::apply::ApplyOutput;
use crate::state_machine::kv::invariants::InvariantViolation;
use crate::state_machine::kv::{KvStateMachine, REVISION_GAP, Store};
use crate::storage::versions::{KeyVersion, RecordKey, StoreState};

/// The contents of the disk if every change were written immediately.
#[derive(Default)]
pub(super) struct Recorded {
    versions: BTreeMap<Bytes, KeyVersion>,
    records: BTreeMap<RecordKey, Bytes>,
    state: StoreState,
}

impl Recorded {
    pub(super) fn take(&mut self, effects: ApplyOutput, state: &StoreState) {
        assert!(effects.records.windows(2).all(|pair| pair[0].key < pair[1].key), "each once");
        for record in effects.records {
            match record.value {
                Some(value) => self.records.insert(record.key, value.encode().into()),
                None => self.records.remove(&record.key),
            };
        }
        for change in effects.changes {
            match change.after() {
                Some(version) => self.versions.insert(version.to_bytes().0, version.clone()),
                None => self.versions.remove(change.key()),
            };
        }
        self.state = state.clone();
    }

    pub(super) fn restore(&self) -> Result<Store, InvariantViolation> {
        let records: Vec<_> = self.records.iter().map(|(key, record)| (*key, record.clone())).collect();
        let mut store = Store::restore(self.state.clone(), &records)?;
        self.versions.values().for_each(|version| store.restore_key(version.clone()));
        store.validate().map(|()| store)
    }
}

fn recorded() -> Recorded {
    let (mut store, mut recorded) = (Store::default(), Recorded::default());
    let grant = v1::LeaseGrantRequest { ttl_ms: 100, ..Default::default() };
    let commands = [
        Command::LeaseGrant(grant),
        Command::SessionRegister(v1::SessionRegisterRequest::default()),
        Command::Put(v1::PutRequest { lease: 1, ..put(b"granted", b"") }),
        Command::Put(v1::PutRequest { ttl_ms: 100, ..put(b"own", b"") }),
    ];
    let effects = apply_at(&mut store, 0, &commands.map(v1::Command::from));
    recorded.take(effects, store.state());
    recorded
}

#[test]
fn a_store_made_anew_knows_its_leases_and_their_keys() {
    let store = recorded().restore().unwrap();
    let keys = |lease| store.lease(LeaseId(lease)).unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!((keys(1), keys(2)), (vec![Bytes::from("granted")], vec![Bytes::from("own")]));
    assert_eq!((store.lease_count(), store.session_count()), (2, 1));
}

#[test]
fn records_that_contradict_each_other_are_found_out() {
    let (lease, session) = (RecordKey::Lease(LeaseId(1)), RecordKey::Session(SessionId(1)));
    type Corruption = fn(&mut Recorded);
    let corruptions: [(&str, Corruption); 6] = [
        ("not a lease", |recorded| {
            recorded.records.insert(RecordKey::Lease(LeaseId(1)), Bytes::from_static(b"\xff"));
        }),
        ("not a session", |recorded| {
            recorded.records.insert(RecordKey::Session(SessionId(1)), Bytes::from_static(b"\xff"));
        }),
        ("a key without its lease", |recorded| {
            recorded.records.remove(&RecordKey::Lease(LeaseId(1)));
        }),
        ("a lease of one key without a key", |recorded| {
            recorded.versions.remove(&b"own"[..]);
        }),
        ("a lease never given", |recorded| recorded.state.last_lease = LeaseId(0)),
        ("a session never given", |recorded| recorded.state.last_session = SessionId(0)),
    ];
    for (what, corrupt) in corruptions {
        let mut recorded = recorded();
        assert!(recorded.records.contains_key(&lease) && recorded.records.contains_key(&session));
        corrupt(&mut recorded);
        assert!(recorded.restore().is_err(), "{what}");
    }
}

#[test]
fn a_copy_that_is_installed_brings_its_size() {
    let directory = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| KvStateMachine::open(&directory.path().join(name)).unwrap());
    from.apply(&entry(1, &[v1::Command::from(Command::Put(put(b"key", b"value")))])).unwrap();
    let copy = tempfile::tempdir().unwrap();
    from.save(copy.path()).unwrap();
    to.restore(copy.path()).unwrap();
    assert_eq!((from.bytes(), to.bytes()), (108, 108));
}

/// Clients of etcd's API go on using their lease, whichever cluster answers.
#[test]
fn after_a_restore_no_lease_and_no_session_has_an_id_that_was_given_after_the_backup() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [lost, restored] = directories.each_ref().map(|directory| KvStateMachine::open(directory.path()).unwrap());
    let give = |machine: &KvStateMachine, index| {
        let grant = v1::LeaseGrantRequest { ttl_ms: 10_000, ..Default::default() };
        let register = v1::SessionRegisterRequest { ttl_ms: 10_000 };
        let commands = [Command::LeaseGrant(grant), Command::SessionRegister(register)].map(v1::Command::from);
        let replies = decode(&machine.apply(&entry(index, &commands)).unwrap());
        match (&replies[0].reply, &replies[1].reply) {
            (Some(Reply::LeaseGrant(lease)), Some(Reply::SessionRegister(session))) => (lease.lease, session.session),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(give(&lost, 1), give(&restored, 1), "the backup");
    restored.begin_epoch(Duration::ZERO, d_engine_proto::Revision(0), position(2), Bytes::new()).unwrap();
    let (lease, session) = give(&restored, 3);
    for index in 2..10 {
        let given = give(&lost, index);
        assert!(given.0 != lease && given.1 != session, "{given:?} is given again");
    }
}

/// Restores a store that has had `puts` writes and a lease with this ID, at each of these times in seconds since 1970.
/// Returns its revision, and the IDs after which it assigns leases and sessions.
fn counters_after_restores(puts: u64, lease: u64, times: &[u64]) -> [u64; 3] {
    let directory = tempfile::tempdir().unwrap();
    let machine = KvStateMachine::open(directory.path()).unwrap();
    let grant = Command::LeaseGrant(v1::LeaseGrantRequest { ttl_ms: 10_000, lease, session: None });
    let commands = (0..puts).map(|_| Command::Put(put(b"key", b""))).chain([grant]).map(v1::Command::from);
    machine.apply(&entry(1, &commands.collect::<Vec<_>>())).unwrap();
    for time in times {
        machine
            .begin_epoch(Duration::from_secs(*time), d_engine_proto::Revision(0), position(1), Bytes::new())
            .unwrap();
    }
    let state = machine.current().state().clone();
    [state.revision.get(), state.last_lease.get(), state.last_session.get()]
}

const NOW: u64 = 1_800_000_000;

#[test]
fn later_restore_outranks_an_earlier_one_of_a_newer_backup() {
    // The second is a lease ID of etcd.
    for lease in [1, 0x694d_8000_0000_0007] {
        let older = counters_after_restores(1, lease, &[NOW + 60]);
        for times in [&[NOW][..], &[NOW - 3600, NOW]] {
            let newer = counters_after_restores(20, lease + 20, times);
            assert!(older[0] > newer[0] + 1_000_000 && older[0] < 1 << 53, "{older:?} after {newer:?}");
            assert!((1..3).all(|id| older[id].abs_diff(newer[id]) > 1_000_000), "{older:?} after {newer:?}");
        }
    }
}

#[test]
fn restore_jumps_although_the_clock_is_behind() {
    let before = counters_after_restores(1, 1, &[NOW]);
    for time in [5, NOW - 1] {
        let after = counters_after_restores(1, 1, &[NOW, time]);
        assert_eq!(after, before.map(|counter| counter + REVISION_GAP));
    }
    assert!(counters_after_restores(1, 1, &[5])[0] > REVISION_GAP);
}
