//! Entries that delete very many keys are recognised before they are applied, and applied like all others.

use std::iter;
use std::time::Duration;

use d_engine_proto::v1::{self, command::Command, command_reply::Reply, plan_step::Step, txn_operation::Operation};

use super::{decode, delete_range, entry, entry_at, put, txn};
use crate::state_machine::kv::{KvStateMachine, Store};
use crate::state_machine::{CommittedEntry, StateMachine};

const KEYS: u32 = 12_000;
const LEASE: u64 = 7;

/// Puts keys of four bytes, each attached to one lease of a minute.
fn fill() -> CommittedEntry {
    let grant = Command::LeaseGrant(v1::LeaseGrantRequest { ttl_ms: 60_000, lease: LEASE, session: None });
    let leased = |number: u32| Command::Put(v1::PutRequest { lease: LEASE, ..put(&number.to_be_bytes(), b"v") });
    let commands: Vec<_> = iter::once(grant).chain((0..KEYS).map(leased)).map(v1::Command::from).collect();
    entry(1, &commands)
}

#[test]
fn an_entry_that_deletes_many_keys_is_told_from_others() {
    let mut store = Store::default();
    store.apply(&fill());
    let is_slow_to_apply = |command: Command| store.is_slow_to_apply(&entry(2, &[v1::Command::from(command)]));
    for (end, is_long) in [(&b""[..], true), (b"\0\0\x01", false)] {
        let deletion = delete_range(b"\0", end);
        let step = Step::Delete(v1::PlanDeletion { range: deletion.range.clone(), return_previous: false });
        let plan = |step| v1::Plan { then: vec![v1::PlanStep { step: Some(step) }], ..Default::default() };
        let nested = txn(vec![Operation::DeleteRange(deletion.clone())]);
        for command in [
            Command::DeleteRange(deletion),
            Command::Txn(nested.clone()),
            Command::Txn(txn(vec![Operation::Txn(nested)])),
            Command::Plan(plan(step.clone())),
            Command::Plan(plan(Step::Plan(plan(step)))),
        ] {
            assert_eq!(is_slow_to_apply(command.clone()), is_long, "{command:?}");
        }
    }
    let review = |renewed_deadline_ns| {
        let reviewed = v1::ReviewedLease { lease: LEASE, deadline_ns: 1, renewed_deadline_ns };
        Command::LeaseReview(v1::LeaseReview { term: 1, leases: vec![reviewed] })
    };
    assert!(is_slow_to_apply(Command::LeaseRevoke(v1::LeaseRevokeRequest { lease: LEASE, session: None })));
    assert_eq!([0, 2].map(|renewed| is_slow_to_apply(review(renewed))), [true, false]);
    assert!(!is_slow_to_apply(Command::Put(put(b"k", b"v"))));
    assert_eq!([59, 61].map(|s| store.is_slow_to_apply(&entry_at(2, Duration::from_secs(s), &[]))), [false, true]);
}

#[test]
fn a_command_costs_extra_for_the_keys_that_it_compares() {
    let directory = tempfile::tempdir().unwrap();
    let machine = KvStateMachine::open(directory.path()).unwrap();
    machine.apply(&fill()).unwrap();
    let cost = |command: Command| machine.extra_cost(&prost::Message::encode_to_vec(&v1::Command::from(command)));
    let comparing = |start: &'static [u8], end: &'static [u8]| {
        let range = Some(v1::KeyRange { start: start.into(), end: end.into() });
        let checks = vec![v1::PlanCheck { range, ..Default::default() }];
        cost(Command::Plan(v1::Plan { checks, ..Default::default() }))
    };
    assert_eq!([cost(Command::Put(put(b"k", b"v"))), comparing(b"k", b"k\0"), comparing(b"k", b"")], [0; 3]);
    let (few, all) = (comparing(b"\0", b"\0\0\x01"), comparing(b"\0", b""));
    assert!(few > 0 && (20 * few..100 * few).contains(&all), "256 keys cost {few}, and {KEYS} cost {all}");
}

#[test]
fn an_entry_that_takes_long_is_applied_as_all_others() {
    let directory = tempfile::tempdir().unwrap();
    let machine = KvStateMachine::open(directory.path()).unwrap();
    machine.apply(&fill()).unwrap();
    let before = machine.current();
    let commands = [Command::Put(put(b"a", b"v")), Command::DeleteRange(delete_range(b"\0", b"a"))];
    let long = entry(2, &commands.map(v1::Command::from));
    assert!(machine.may_block(&long));
    let replies = decode(&machine.apply(&long).unwrap());
    let Some(Reply::DeleteRange(deletion)) = &replies[1].reply else { panic!("{replies:?}") };
    assert_eq!(deletion.deleted, u64::from(KEYS));
    let (store, changes) = (machine.current(), machine.changes_after(before.revision()).unwrap());
    assert_eq!((store.key_count(), before.key_count()), (1, u64::from(KEYS)));
    assert_eq!(changes.iter().map(|changes| changes.len()).sum::<usize>(), 1 + KEYS as usize);
    store.validate().unwrap();
}
