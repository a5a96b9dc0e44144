//! The adapter and its encoding, without a node.

mod recording;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use d_engine_proto::{ErrorCode, v1};
use futures_util::FutureExt;
use prost::Message;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::format::{Reply, Request, SESSION_TTL_MS};
use super::{Context, Machine, MachineAdapter, codec};
use crate::state_machine::{CommittedEntry, EntryContent, StateMachine, StoreTime, contract};
use crate::storage::{LogPosition, StorageError};

#[derive(Default, Serialize, Deserialize)]
struct Counter {
    total: u64,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Add { amount: u64 },
    Panic,
}

impl Machine for Counter {
    const NAME: &'static str = "counter";
    const VERSION: u32 = 3;
    type Command = Command;
    type Response = u64;

    fn apply(&mut self, command: Command, _: &Context) -> u64 {
        let Command::Add { amount } = command else { panic!("as ordered") };
        self.total += amount;
        self.total
    }
}

fn open() -> Bytes {
    Request::default().to_bytes()
}

fn request(sequence: u64, acknowledged_through: u64, command: &impl Serialize) -> Bytes {
    let call = Some(v1::SessionCall { session: 1, sequence, acknowledged_through });
    Request { call, command: codec::encode(command).unwrap().into(), version: 0 }.to_bytes()
}

fn add(sequence: u64, acknowledged_through: u64) -> Bytes {
    request(sequence, acknowledged_through, &Command::Add { amount: 100 })
}

fn append(adapter: &MachineAdapter<Counter>, content: EntryContent) -> Result<Vec<Bytes>, StorageError> {
    let index = adapter.applied().position.map_or(1, |position| position.index.get() + 1);
    adapter.apply(&CommittedEntry { position: LogPosition { term: 7.into(), index: index.into() }, content })
}

/// Returns the reply to the last command.
fn apply(adapter: &MachineAdapter<Counter>, time_ms: u64, commands: &[Bytes]) -> Result<Reply, StorageError> {
    let content =
        EntryContent::Commands { store_time: StoreTime::default().after_ms(time_ms), commands: commands.into() };
    Ok(Reply::decode(append(adapter, content)?.pop().unwrap()).unwrap())
}

fn total(adapter: &MachineAdapter<Counter>) -> Option<u64> {
    adapter.read(|counter| counter.total).now_or_never()
}

#[test]
fn adapter_keeps_the_contract_of_a_state_machine() {
    let (scratch, commands) =
        (tempfile::tempdir().unwrap(), [open(), add(1, 0), add(2, 0), add(1, 0), open(), add(3, 2)]);
    contract::check_state_machine(scratch.path(), |_| Ok(MachineAdapter::new(Counter::default())), &commands, &[])
        .unwrap();
}

#[test]
fn late_copy_is_rejected_after_an_acknowledgement_or_the_end_of_its_session() {
    let adapter = MachineAdapter::new(Counter::default());
    let code =
        |time_ms, commands: &[Bytes]| apply(&adapter, time_ms, commands).unwrap().error.unwrap().detail.unwrap().code;
    assert_eq!(code(0, &[open(), add(1, 0), add(2, 1), add(1, 0)]), ErrorCode::AlreadyAcknowledged.number());
    assert_eq!(code(SESSION_TTL_MS, &[open(), add(2, 1)]), ErrorCode::SessionExpired.number());
    assert_eq!(total(&adapter), Some(200));
}

#[test]
fn a_request_without_effect_only_advances_the_time_and_has_format_1() {
    let adapter = MachineAdapter::new(Counter::default());
    let request = Request::no_op(codec::encode(&Command::Panic).unwrap().into()).to_bytes();
    assert_eq!(request[..2], [0xc1, 1]);
    apply(&adapter, 5, &[open(), request]).unwrap();
    assert_eq!((adapter.applied().store_time, total(&adapter)), (StoreTime::default().after_ms(5), Some(0)));
}

#[test]
fn undecodable_command_fails_its_whole_entry() {
    for (command, reason) in [
        (request(2, 0, &json!({"Double": {}})), "unknown variant `Double`"),
        (request(2, 0, &json!({"Add": {"amount": 1, "fee": 2}})), "unknown field `fee`"),
        (Request::agree_on_version(4).to_bytes(), "needs version 4 of the machine, but this node has version 3"),
        (Bytes::from_static(b"\xc1\x03"), "format 3"),
        (Bytes::new(), "not written by a Replica"),
    ] {
        let adapter = MachineAdapter::new(Counter::default());
        let error = apply(&adapter, 0, &[open(), add(1, 0), command]).unwrap_err().to_string();
        assert!(error.contains(reason) && error.contains("log entry 1"), "{error}");
        assert_eq!((adapter.applied().position, total(&adapter)), (None, Some(0)));
    }
}

#[test]
fn state_is_neither_read_nor_saved_after_a_panic() {
    let adapter = MachineAdapter::new(Counter::default());
    catch_unwind(AssertUnwindSafe(|| apply(&adapter, 0, &[open(), add(1, 0), request(2, 0, &Command::Panic)])))
        .unwrap_err();
    assert_eq!(total(&adapter), None);
    adapter.save(tempfile::tempdir().unwrap().path()).unwrap_err();
}

#[test]
fn newer_version_reads_an_older_snapshot_and_an_older_version_rejects_new_fields() {
    #[derive(Serialize, Deserialize)]
    struct Newer {
        #[serde(default)]
        limit: u64,
        total: u64,
    }
    let newer: Newer = codec::read(&codec::encode(&Counter { total: 5 }).unwrap()[..]).unwrap();
    assert_eq!((newer.limit, newer.total), (0, 5));
    let error = Counter::default().restore(&mut &codec::encode(&newer).unwrap()[..]).unwrap_err();
    assert_eq!(error.to_string(), "unknown field `limit`");
}

#[test]
fn values_that_json_would_change_or_reject_are_kept() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Host { address: IpAddr },
    }
    let value = (
        f64::INFINITY,
        u128::MAX,
        BTreeMap::from([((1_u8, 2_u8), ())]),
        Tagged::Host { address: [127, 0, 0, 1].into() },
    );
    assert_eq!(value, codec::read(&codec::encode(&value).unwrap()[..]).unwrap());
}

#[test]
fn command_that_would_lose_a_some_is_rejected() {
    #[derive(Serialize, Deserialize)]
    struct Patch {
        email: Option<Option<String>>,
    }
    codec::encode_command(&Patch { email: None }).unwrap();
    let error = codec::encode_command(&Patch { email: Some(None) }).unwrap_err().to_string();
    assert!(error.starts_with("the field `email` has a `Some` of an empty value"), "{error}");
}
