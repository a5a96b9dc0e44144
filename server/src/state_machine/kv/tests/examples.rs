//! Cases that the model does not cover: undecodable commands, snapshots that readers hold, and past revisions.

use bytes::Bytes;
use d_engine_proto::v1::{self, command::Command, command_reply::Reply};
use d_engine_proto::{ErrorCode, Revision};
use prost::Message;

use super::{apply, decode, delete, delete_range, entry, get, position, put};
use crate::state_machine::kv::{KvError, KvStateMachine, ReadError, ReadPoint, Store};
use crate::state_machine::{CommittedEntry, EntryContent, StateMachine};

fn held(store: &Store, key: &[u8]) -> Option<v1::KeyValue> {
    store.get(&get(key)).unwrap().kv
}

#[test]
fn commands_of_an_entry_fail_independently_and_bytes_that_are_no_command_are_answered() {
    let mut store = Store::default();
    let mut entry = entry(
        1,
        &[
            v1::Command::from(Command::Put(put(b"a", b"1"))),
            v1::Command::from(Command::Put(put(b"", b"1"))),
            v1::Command::default(),
            v1::Command::from(Command::Put(put(b"b", b"2"))),
        ],
    );
    if let EntryContent::Commands { commands, .. } = &mut entry.content {
        commands.insert(1, Bytes::from_static(b"\xff\xff\xff"));
    }
    let replies = decode(&store.apply(&entry).answers);
    assert_eq!(replies.iter().map(|reply| reply.revision).collect::<Vec<_>>(), [1, 1, 1, 1, 2]);
    let rejected: Vec<_> = replies.iter().map(|reply| matches!(&reply.reply, Some(Reply::Error(_)))).collect();
    assert_eq!(rejected, [false, true, true, true, false]);
    for reply in &replies[1..4] {
        let Some(Reply::Error(error)) = &reply.reply else { panic!("{reply:?}") };
        assert_eq!(error.code, ErrorCode::InvalidArgument.number().unsigned_abs());
    }
    assert_eq!(store.key_count(), 2);
}

#[test]
fn commands_that_change_nothing_keep_no_memory() {
    let mut store = Store::default();
    let put = |number: u32| v1::Command::from(Command::Put(put(&number.to_be_bytes(), b"")));
    let puts: Vec<_> = (0..1000).map(put).collect();
    assert_eq!(store.apply(&entry(1, &puts)).changes.len(), 1000);
    let mut idle = vec![v1::Command::from(Command::Delete(delete(b"absent"))); 1000];
    idle.push(put(0));
    let changes = store.apply(&entry(2, &idle)).changes;
    assert!(changes.len() == 1 && changes.capacity() < 100, "room for {}", changes.capacity());
}

#[test]
fn store_time_does_not_go_back() {
    let mut store = Store::default();
    store.apply(&entry(7, &[]));
    let late = store.state().store_time;
    store.apply(&CommittedEntry { position: position(8), content: entry(1, &[]).content });
    assert_eq!(store.state().store_time, late);
}

#[test]
fn the_state_that_a_reader_holds_does_not_change() {
    let directory = tempfile::tempdir().unwrap();
    let machine = KvStateMachine::open(directory.path()).unwrap();
    let put_one = |value: &[u8]| v1::Command::from(Command::Put(put(b"k", value)));
    machine.apply(&entry(1, &[put_one(b"1")])).unwrap();
    let before = machine.current();
    machine.apply(&entry(2, &[put_one(b"2")])).unwrap();
    assert_eq!(held(&before, b"k").unwrap().value, "1");
    assert_eq!(held(&machine.current(), b"k").unwrap().value, "2");
}

#[test]
fn revisions_that_cannot_be_read_are_told_apart() {
    let directory = tempfile::tempdir().unwrap();
    let machine = KvStateMachine::open(directory.path()).unwrap();
    assert!(matches!(machine.at(Revision(0)), Ok(ReadPoint::Current(_))));
    let future = |requested, current| KvError::FutureRevision { requested: Revision(requested), current };
    assert_eq!(machine.at(Revision(1)).err(), Some(future(1, Revision(0))));

    let command = v1::Command::from(Command::Put(put(b"k", b"1")));
    machine.apply(&entry(1, &[command.clone(), command])).unwrap();
    assert!(matches!(machine.at(Revision(2)), Ok(ReadPoint::Current(_))));
    assert!(matches!(machine.at(Revision(1)), Ok(ReadPoint::Past(_))));
    let rejected = machine.at(Revision(3)).err().unwrap();
    assert_eq!(rejected, future(3, Revision(2)));
    assert_eq!((rejected.code(), rejected.revision()), (ErrorCode::FutureRevision, Some(Revision(2))));
}

#[test]
fn a_past_transaction_that_writes_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let machine = KvStateMachine::open(directory.path()).unwrap();
    let command = v1::Command::from(Command::Put(put(b"k", b"1")));
    machine.apply(&entry(1, &[command.clone(), command])).unwrap();
    machine.flush().unwrap();
    let Ok(ReadPoint::Past(past)) = machine.at(Revision(1)) else { panic!("revision 1 is past") };
    let past = past.wait(std::time::Duration::ZERO).unwrap();
    let writes = super::txn(vec![v1::txn_operation::Operation::Delete(delete(b"k"))]);
    assert!(matches!(past.txn(&writes), Err(ReadError::Refused(KvError::NotReadOnly))));
    assert_eq!(machine.current().txn(&writes), Err(KvError::NotReadOnly));
}

#[test]
fn opaque_queries_are_answered_as_unsupported() {
    let directory = tempfile::tempdir().unwrap();
    let machine = KvStateMachine::open(directory.path()).unwrap();
    let reply = v1::CommandReply::decode(machine.query(Bytes::from_static(b"?")).unwrap()).unwrap();
    let Some(Reply::Error(error)) = reply.reply else { panic!("{reply:?}") };
    assert_eq!(error.code, ErrorCode::Unsupported.number().unsigned_abs());
}

#[test]
fn an_unset_range_does_not_delete_the_store() {
    let mut store = Store::default();
    apply(&mut store, Command::Put(put(b"k", b"1")));
    let reply = apply(&mut store, Command::DeleteRange(v1::DeleteRangeRequest::default()));
    assert!(matches!(reply.reply, Some(Reply::Error(_))));
    assert_eq!(store.key_count(), 1);
    let all = delete_range(b"", b"");
    apply(&mut store, Command::DeleteRange(all));
    assert_eq!(store.key_count(), 0);
}
