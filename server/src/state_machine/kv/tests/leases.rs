//! Leases that the leader keeps, and the expiry of many leases at once. The model covers all other behaviour of leases:
//! see [`random_commands_are_answered_as_the_model_answers_them`](super::replay).

use bytes::Bytes;
use d_engine_proto::v1::{self, command::Command, command_reply::Reply, txn_operation::Operation};
use d_engine_proto::{LeaseId, Revision};

use super::{apply, apply_at, decode, get, put, txn};
use crate::limits::EXPIRIES_PER_ENTRY_MAX;
use crate::state_machine::StoreTime;
use crate::state_machine::kv::{KvError, Store};

fn grant(lease: u64, ttl_ms: u64) -> Command {
    Command::LeaseGrant(v1::LeaseGrantRequest { ttl_ms, lease, session: None })
}

fn renew(leases: &[u64]) -> Command {
    Command::LeaseRenewals(v1::LeaseRenewals { leases: leases.to_vec(), kept: false })
}

fn keep(leases: &[u64]) -> Command {
    Command::LeaseRenewals(v1::LeaseRenewals { leases: leases.to_vec(), kept: true })
}

/// A leader's review of lease 1, which was due at `deadline_ms`. It extends the lease to `renewed_ms`, or expires it.
fn review(term: u64, deadline_ms: u64, renewed_ms: Option<u64>) -> Command {
    let nanoseconds = |milliseconds| StoreTime::default().after_ms(milliseconds).as_nanos();
    let (deadline_ns, renewed_deadline_ns) = (nanoseconds(deadline_ms), renewed_ms.map_or(0, nanoseconds));
    let reviewed = v1::ReviewedLease { lease: 1, deadline_ns, renewed_deadline_ns };
    Command::LeaseReview(v1::LeaseReview { term, leases: vec![reviewed] })
}

fn leased(key: &[u8], lease: u64) -> v1::PutRequest {
    v1::PutRequest { lease, ..put(key, b"v") }
}

fn with_ttl(key: &[u8], ttl_ms: u64) -> v1::PutRequest {
    v1::PutRequest { ttl_ms, ..put(key, b"v") }
}

fn lease_of(reply: v1::CommandReply) -> u64 {
    match reply.reply {
        Some(Reply::Put(put)) => put.lease,
        other => panic!("{other:?}"),
    }
}

fn rejection(error: KvError) -> Option<Reply> {
    Some(Reply::Error(error.into()))
}

fn keys_of(store: &Store, lease: u64) -> Vec<Bytes> {
    store.lease(LeaseId(lease)).map(|lease| lease.keys().cloned().collect()).unwrap_or_default()
}

fn exists(store: &Store, key: &[u8]) -> bool {
    store.get(&get(key)).unwrap().kv.is_some()
}

fn tick(store: &mut Store, milliseconds: u64) {
    apply_at(store, milliseconds, &[v1::Command::from(Command::Tick(v1::Tick {}))]);
}

#[test]
fn a_lease_in_the_leaders_care_ends_when_the_leader_says_so_and_not_by_itself() {
    let mut store = Store::default();
    apply_at(&mut store, 0, &[grant(1, 100), keep(&[1]), Command::Put(leased(b"k", 1))].map(v1::Command::from));
    let term = store.state().position.unwrap().term.get();
    let due = |store: &Store| store.due().map(|due| due.0.as_millis());
    tick(&mut store, 500);
    assert!(exists(&store, b"k"));
    assert_eq!(due(&store), Some(100), "who reads waits for the review");

    apply_at(&mut store, 500, &[v1::Command::from(review(term, 100, Some(590)))]);
    assert_eq!(due(&store), Some(590));
    apply_at(&mut store, 600, &[v1::Command::from(review(term, 590, Some(9999)))]);
    assert_eq!(due(&store), Some(700), "no more than its time to live");
    let effects = apply_at(&mut store, 700, &[v1::Command::from(review(term, 700, None))]);
    assert_eq!((effects.changes.len(), effects.expired), (1, 1));
    assert_eq!((exists(&store, b"k"), store.lease_count(), store.due()), (false, 0, None));
}

/// Another leader, or the log, may have renewed the lease since.
#[test]
fn a_review_of_another_term_or_of_another_deadline_has_no_effect() {
    let mut store = Store::default();
    apply_at(&mut store, 0, &[grant(1, 100), keep(&[1])].map(v1::Command::from));
    let term = store.state().position.unwrap().term.get();
    apply_at(&mut store, 50, &[v1::Command::from(renew(&[1]))]);
    for void in [review(term, 100, None), review(term + 1, 150, None), review(term, 100, Some(160))] {
        apply_at(&mut store, 150, &[v1::Command::from(void)]);
        assert_eq!(store.due(), Some(StoreTime::default().after_ms(150)));
    }
    apply_at(&mut store, 150, &[v1::Command::from(review(term, 150, None))]);
    assert_eq!(store.lease_count(), 0);
}

#[test]
fn an_entry_ends_only_so_much_and_the_next_goes_on() {
    let mut store = Store::default();
    let leases = 2 * EXPIRIES_PER_ENTRY_MAX + 500;
    let puts: Vec<_> = (0..leases as u64)
        .map(|number| v1::Command::from(Command::Put(with_ttl(&number.to_be_bytes(), 100))))
        .collect();
    apply_at(&mut store, 0, &puts);
    let mut left = vec![];
    for _ in 0..4 {
        let effects = apply_at(&mut store, 100, &[v1::Command::from(Command::Put(put(b"other", b"")))]);
        assert_eq!(decode(&effects.answers).len(), 1, "commands are applied all the same");
        left.push(store.lease_count());
        assert_eq!(store.due().is_some(), store.lease_count() > 0);
    }
    assert_eq!(left, [1500, 500, 0, 0]);
    assert_eq!(store.revision(), Revision(leases as u64 * 2 + 4));
}

#[test]
fn a_transaction_that_fails_for_its_size_takes_its_leases_back() {
    let mut store = Store::default();
    let large = vec![b'v'; 1_400_000];
    for key in [b"a", b"b", b"c"] {
        apply(&mut store, Command::Put(put(key, &large)));
    }
    apply(&mut store, Command::Put(with_ttl(b"t", 60_000)));
    let operations = vec![
        Operation::Put(put(b"t", b"")),
        Operation::Put(with_ttl(b"u", 100)),
        Operation::Get(get(b"a")),
        Operation::Get(get(b"b")),
        Operation::Get(get(b"c")),
    ];
    assert_eq!(apply(&mut store, Command::Txn(txn(operations))).reply, rejection(KvError::AnswerTooLarge));
    assert_eq!((keys_of(&store, 1), store.lease_count()), (vec![Bytes::from("t")], 1));
    assert_eq!(lease_of(apply(&mut store, Command::Put(with_ttl(b"u", 100)))), 2, "its id is free again");
}
