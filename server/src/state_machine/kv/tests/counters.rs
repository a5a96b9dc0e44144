//! Increments, by example.

use bytes::Bytes;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{self, command::Command, command_reply::Reply, txn_operation::Operation};

use super::{apply, apply_at, contents, decode, entry, operations, put, txn};
use crate::feature_level::FeatureLevel;
use crate::state_machine::StateMachine;
use crate::state_machine::kv::{KvStateMachine, Store, required_feature_level};

fn by(delta: i64) -> v1::IncrementRequest {
    v1::IncrementRequest { key: Bytes::from_static(b"n"), delta, ..Default::default() }
}

/// Increments a key that holds `stored`. A failure must change nothing.
fn incremented(stored: &[u8], increment: v1::IncrementRequest) -> Result<i64, (ErrorCode, String)> {
    let mut store = Store::default();
    apply(&mut store, Command::Put(put(b"n", stored)));
    let before = contents(&store);
    match apply(&mut store, Command::Increment(increment)).reply.unwrap() {
        Reply::Increment(response) => {
            assert_eq!(store.value(b"n").unwrap(), response.value.to_string());
            Ok(response.value)
        }
        Reply::Error(error) => {
            assert_eq!((contents(&store), store.revision().get()), (before, 1));
            Err((ErrorCode::from_number(error.code.cast_signed()).unwrap(), error.message))
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_number_is_read_as_shells_and_editors_save_it() {
    for stored in ["41", "41\n", "41\r\n", " \t41 ", "+41", "0041", "\u{feff}41\r\n"] {
        assert_eq!(incremented(stored.as_bytes(), by(1)), Ok(42), "{stored:?}");
    }
    assert_eq!(incremented(b"-9223372036854775808", by(i64::MAX)), Ok(-1));
}

/// Sessions cache these texts, and members of different versions compare their sessions: never change them.
#[test]
fn errors_name_their_cause_and_change_nothing() {
    let not_decimal = "is not a decimal integer such as 42 or -7";
    let causes: [(&[u8], &str); 8] = [
        (b"", "is empty"),
        (b"\n", "is empty"),
        (b"1.5", not_decimal),
        (b"1 000", not_decimal),
        (b"\0\0\0\0\0\0\0\xff", not_decimal),
        (b"\xff\xfe4\0", "is UTF-16 text, but must be ASCII or UTF-8"),
        (b"9223372036854775808", "does not fit in a signed 64-bit integer"),
        (&[b'0'; 65], "is too long to be a 64-bit integer"),
    ];
    for (stored, cause) in causes {
        let message = format!("\"n\" is not a counter: its value {cause}");
        assert_eq!(incremented(stored, by(1)), Err((ErrorCode::NotANumber, message)));
    }
    let bounded = |delta, min, max| v1::IncrementRequest { min, max, ..by(delta) };
    for (increment, code, message) in [
        (
            by(i64::MAX),
            ErrorCode::CounterOverflow,
            "\"n\" is 5: adding 9223372036854775807 would overflow a signed 64-bit integer",
        ),
        (
            bounded(2, None, Some(6)),
            ErrorCode::OutOfBounds,
            "\"n\" is 5: adding 2 would make it greater than the maximum of 6",
        ),
        (
            bounded(-6, Some(0), None),
            ErrorCode::OutOfBounds,
            "\"n\" is 5: adding -6 would make it less than the minimum of 0",
        ),
        (
            bounded(1, Some(7), Some(6)),
            ErrorCode::InvalidArgument,
            "min is 7 and max is 6: min must not be greater than max",
        ),
    ] {
        assert_eq!(incremented(b"5", increment), Err((code, message.to_owned())));
    }
    assert_eq!(incremented(b"5", bounded(1, Some(6), Some(6))), Ok(6), "bounds are inclusive");
    assert_eq!(incremented(b"5", bounded(i64::MAX, None, Some(6))).unwrap_err().0, ErrorCode::OutOfBounds);
}

#[test]
fn a_ttl_counts_from_the_increment_that_creates_the_key() {
    let mut store = Store::default();
    let mut value_at = |milliseconds| {
        let increment = Command::Increment(v1::IncrementRequest { ttl_ms: 1000, ..by(1) });
        match decode(&apply_at(&mut store, milliseconds, &[increment.into()]).answers).remove(0).reply {
            Some(Reply::Increment(response)) => response.value,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!([0, 500, 999, 1000, 1999, 2000].map(&mut value_at), [1, 2, 3, 1, 2, 1]);
}

#[test]
fn a_transaction_with_a_failing_increment_changes_nothing() {
    let mut store = Store::default();
    let created = v1::IncrementRequest { key: Bytes::from_static(b"other"), ttl_ms: 1000, ..by(1) };
    let failing = txn(vec![Operation::Increment(v1::IncrementRequest { min: Some(0), ..by(-1) })]);
    let all = txn(vec![Operation::Put(put(b"a", b"v")), Operation::Increment(created), Operation::Txn(failing)]);
    let Some(Reply::Error(error)) = apply(&mut store, Command::Txn(all)).reply else { panic!("it was applied") };
    assert_eq!(error.code.cast_signed(), ErrorCode::OutOfBounds.number());
    assert_eq!((store.key_count(), store.lease_count(), store.revision().get()), (0, 0, 0));
    assert!(store.state().uses_counters, "the log has it all the same");
}

#[test]
fn an_increment_is_found_in_every_branch_and_at_every_depth() {
    let found = |command| required_feature_level(&command) == FeatureLevel::Counters;
    let nest = |inner, _| {
        let otherwise = operations(vec![Operation::Put(put(b"a", b"v")), Operation::Txn(inner)]);
        v1::TxnRequest { otherwise, ..Default::default() }
    };
    let deepest = |operation| (1..d_engine_proto::limits::TXN_DEPTH_MAX).fold(txn(vec![operation]), nest);
    assert!(found(Command::Increment(by(0))) && found(Command::Txn(deepest(Operation::Increment(by(0))))));
    assert!(!found(Command::Put(put(b"a", b"v"))) && !found(Command::Txn(deepest(Operation::Put(put(b"b", b"v"))))));
}

#[test]
fn support_for_counters_survives_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let open = || KvStateMachine::open(&directory.path().join("state")).unwrap();
    let machine = open();
    machine.apply(&entry(1, &[Command::Increment(by(1)).into()])).unwrap();
    machine.flush().unwrap();
    drop(machine);
    assert!(open().current().state().uses_counters);
}
