//! Users and roles, and their effect on later commands in the log.

use d_engine_proto::v1::access_change::Change;
use d_engine_proto::v1::command::Command;
use d_engine_proto::v1::{AccessMode, Denial, command_reply::Reply, password::Form};
use d_engine_proto::{ErrorCode, SessionId};

use super::*;
use crate::state_machine::kv::access::AccessError;
use crate::storage::versions::{Record, RecordKey};

const ROOT: &str = "root";

fn change(store: &mut Store, change: Change) -> Result<(), v1::CommandError> {
    change_by(store, 1, change)
}

fn change_by(store: &mut Store, author: u64, change: Change) -> Result<(), v1::CommandError> {
    rejection(run(store, author, None, Command::Access(v1::AccessChange { change: Some(change) })))
}

/// Applies a command of an author, as an entry of its own.
fn run(store: &mut Store, author: u64, session: Option<v1::SessionCall>, command: Command) -> v1::CommandReply {
    let index = store.state().position.map_or(1, |position| position.index.get() + 1);
    let command = v1::Command { author, session, ..v1::Command::from(command) };
    let effects = store.apply(&entry(index, &[command]));
    store.validate().unwrap();
    decode(&effects.answers).remove(0)
}

fn rejection(reply: v1::CommandReply) -> Result<(), v1::CommandError> {
    match reply.reply {
        Some(Reply::Error(error)) => Err(error),
        _ => Ok(()),
    }
}

#[track_caller]
fn assert_denied(reply: v1::CommandReply, denial: Denial) {
    assert_eq!(rejection(reply).unwrap_err().denial(), denial);
}

fn password() -> v1::Password {
    v1::Password { form: Some(Form::Stored(v1::StoredPassword::default())) }
}

fn user(name: &str, password: Option<v1::Password>) -> v1::UserPassword {
    v1::UserPassword { user: name.to_owned(), password, keep_old: false }
}

fn role_of(user: &str, role: &str) -> v1::UserRole {
    v1::UserRole { user: user.to_owned(), role: role.to_owned() }
}

fn grant(role: &str, start: &'static str, end: &'static str, read: bool, write: bool) -> v1::RoleGrant {
    let range = Some(v1::KeyRange { start: start.into(), end: end.into() });
    v1::RoleGrant { role: role.to_owned(), grant: Some(v1::Grant { range, read, write }) }
}

/// A store with authentication enabled, and two users: `root`, and `app`, which may read and write the keys that begin
/// with `a/`. Also returns the number of the password of `app`.
fn with_app() -> (Store, u64) {
    let mut store = Store::default();
    for change in [
        Change::AddUser(user(ROOT, Some(password()))),
        Change::GiveRole(role_of(ROOT, ROOT)),
        Change::AddUser(user("app", Some(password()))),
        Change::AddRole("a".to_owned()),
        Change::Grant(grant("a", "a/", "a0", true, true)),
        Change::GiveRole(role_of("app", "a")),
        Change::SetMode(AccessMode::On.into()),
    ] {
        self::change(&mut store, change).unwrap();
    }
    let number = store.auth_store().user("app").unwrap().passwords[0].number;
    (store, number)
}

#[test]
fn a_command_is_authorized_by_the_permissions_at_its_log_position() {
    let (mut store, app) = with_app();
    let write = |store: &mut Store, author, key| run(store, author, None, Command::Put(put(key, b"v")));
    assert_eq!(rejection(write(&mut store, app, b"a/1")), Ok(()));
    assert_denied(write(&mut store, app, b"b/1"), Denial::Right);
    assert_denied(write(&mut store, 0, b"a/1"), Denial::Nobody);
    assert_denied(write(&mut store, 99, b"a/1"), Denial::Token);
    assert_eq!(rejection(write(&mut store, 1, b"b/1")), Ok(()), "somebody who may do everything");

    change(&mut store, Change::Revoke(grant("a", "a/", "a0", false, false))).unwrap();
    assert_denied(write(&mut store, app, b"a/1"), Denial::Right);
    change(&mut store, Change::GiveRole(role_of("app", ROOT))).unwrap();
    assert_eq!(rejection(write(&mut store, app, b"b/1")), Ok(()));
    change(&mut store, Change::SetPassword(user("app", Some(password())))).unwrap();
    assert_denied(write(&mut store, app, b"a/1"), Denial::Token);
    change(&mut store, Change::SetMode(AccessMode::Off.into())).unwrap();
    assert_eq!(rejection(write(&mut store, 0, b"a/1")), Ok(()));
}

#[test]
fn every_way_to_other_keys_takes_a_right_to_them() {
    let (mut store, app) = with_app();
    change(&mut store, Change::AddRole("blind".to_owned())).unwrap();
    change(&mut store, Change::Grant(grant("blind", "w/", "w0", false, true))).unwrap();
    change(&mut store, Change::GiveRole(role_of("app", "blind"))).unwrap();
    run(&mut store, 1, None, Command::LeaseGrant(v1::LeaseGrantRequest { lease: 7, ttl_ms: 60_000, session: None }));
    run(&mut store, 1, None, Command::Put(v1::PutRequest { lease: 7, ..put(b"b/1", b"secret") }));
    let previous = |put| v1::PutRequest { return_previous: true, ..put };
    let get_b = txn_operation::Operation::Get(get(b"b/1"));
    let compare =
        v1::Compare { key: "b/1".into(), target: Some(v1::compare::Target::Version(1)), ..Default::default() };
    let nested = txn(vec![txn_operation::Operation::Txn(v1::TxnRequest {
        otherwise: operations(vec![txn_operation::Operation::Put(put(b"b/1", b""))]),
        ..Default::default()
    })]);
    let swap = |key: &'static str| v1::CompareAndSwapRequest { key: key.into(), ..Default::default() };
    let step = |step| v1::PlanStep { step: Some(step) };
    let look = v1::Selection { range: Some(key_range(b"", b"")), ..Default::default() };
    let plan = v1::Plan { otherwise: vec![step(v1::plan_step::Step::Select(look))], ..Default::default() };
    for (what, command) in [
        ("a deletion of more than its keys", Command::DeleteRange(delete_range(b"a/", b"b"))),
        ("a lease with another key", Command::Put(v1::PutRequest { lease: 7, ..put(b"a/1", b"") })),
        ("the end of that lease", Command::LeaseRevoke(v1::LeaseRevokeRequest { lease: 7, session: None })),
        ("the value that it replaces blindly", Command::Put(previous(put(b"w/1", b"")))),
        ("the value that differs", Command::CompareAndSwap(swap("w/1"))),
        ("a read in a transaction", Command::Txn(txn(vec![txn_operation::Operation::Put(put(b"a/1", b"")), get_b]))),
        ("a comparison", Command::Txn(v1::TxnRequest { compare: vec![compare], ..txn(vec![]) })),
        ("a write in a branch of a nested one", Command::Txn(nested)),
        ("a read in a plan", Command::Plan(plan)),
        ("a compaction", Command::Compact(v1::CompactRequest::default())),
    ] {
        let before = store.hash_keys();
        // An invalid command fails validation instead.
        let reply = rejection(run(&mut store, app, None, command)).unwrap_err();
        assert!(reply.denial() == Denial::Right || what == "a compaction", "{what}: {reply:?}");
        assert_eq!(store.hash_keys(), before, "{what}");
    }
    assert_eq!(rejection(run(&mut store, app, None, Command::Put(put(b"w/1", b"")))), Ok(()));
    assert!(change_by(&mut store, app, Change::AddRole("mine".to_owned())).is_err());
}

#[test]
fn a_session_is_its_users_and_a_denial_comes_before_its_cached_response() {
    let (mut store, app) = with_app();
    change(&mut store, Change::AddUser(user("other", Some(password())))).unwrap();
    change(&mut store, Change::GiveRole(role_of("other", "a"))).unwrap();
    let other = store.auth_store().user("other").unwrap().passwords[0].number;
    run(&mut store, app, None, Command::SessionRegister(v1::SessionRegisterRequest { ttl_ms: 60_000 }));
    let session = store.state().last_session;
    let call = |sequence| Some(v1::SessionCall { session: session.get(), sequence, acknowledged_through: 0 });
    let write = |store: &mut Store, author, sequence| {
        run(store, author, call(sequence), Command::Put(v1::PutRequest { return_previous: true, ..put(b"a/1", b"v") }))
    };
    let first = write(&mut store, app, 1);
    assert_eq!(rejection(first.clone()), Ok(()));
    let expired = rejection(write(&mut store, other, 1)).unwrap_err();
    assert_eq!(expired.code, ErrorCode::SessionExpired.number().unsigned_abs(), "it is another user's");
    run(&mut store, other, None, Command::SessionClose(v1::SessionCloseRequest { session: session.get() }));

    change(&mut store, Change::TakeRole(role_of("app", "a"))).unwrap();
    assert_denied(write(&mut store, app, 1), Denial::Right);
    assert_denied(write(&mut store, app, 2), Denial::Right);
    change(&mut store, Change::GiveRole(role_of("app", "a"))).unwrap();
    assert_eq!(write(&mut store, app, 1), first);
    assert_denied(write(&mut store, app, 2), Denial::Right);
    assert_eq!(rejection(write(&mut store, app, 3)), Ok(()));
    assert_eq!(session, SessionId(1));
}

/// A member whose stored session lacks the field must have the same hash.
#[test]
fn the_owner_of_a_session_is_stored_but_not_hashed() {
    let register = |session_owner| {
        let mut store = Store::default();
        let register = Command::SessionRegister(v1::SessionRegisterRequest { ttl_ms: 60_000 });
        let effects = store.apply(&entry(1, &[v1::Command { session_owner, ..v1::Command::from(register) }]));
        (store, effects)
    };
    let ((store, effects), (older, _)) = (register(7), register(0));
    assert_eq!(store.hash(), older.hash());
    let mut restored = Store::default();
    let record = effects.records[0].value.as_ref().unwrap().encode();
    restored.sessions.restore(SessionId(1), &record.into()).unwrap();
    assert_eq!(restored.session_owner(SessionId(1)), Some(7));
}

#[test]
fn root_stays_while_authentication_is_enabled() {
    let mut store = Store::default();
    let mut rejected = |wanted| change(&mut store, wanted).err().map(|error| error.message);
    let text = |error: AccessError| Some(error.to_string());
    let on = || Change::SetMode(AccessMode::On.into());
    assert_eq!(rejected(on()), text(AccessError::NoRoot));
    assert_eq!(rejected(Change::AddUser(user(ROOT, None))), None);
    assert_eq!(rejected(on()), text(AccessError::PowerlessRoot));
    assert_eq!(rejected(Change::GiveRole(role_of(ROOT, ROOT))), None);
    assert_eq!(rejected(on()), None);
    for forbidden in [
        Change::DeleteUser(ROOT.to_owned()),
        Change::DeleteRole(ROOT.to_owned()),
        Change::TakeRole(role_of(ROOT, ROOT)),
    ] {
        assert_eq!(rejected(forbidden), text(AccessError::Invalid));
    }
}

/// Members that restart, or get a snapshot, restore users from their records.
#[test]
fn users_are_the_same_after_a_restart() {
    let mut rng = fastrand::Rng::with_seed(crate::seed::seed());
    let (mut store, mut records) = (Store::default(), std::collections::BTreeMap::new());
    for index in 1..=400 {
        let names = ["root", "b", "c", "d"];
        let (name, role) = (names[rng.usize(..4)], names[rng.usize(..4)]);
        let keys = ["a", "b", "c", ""];
        let grant = grant(role, keys[rng.usize(..3)], keys[rng.usize(..4)], rng.bool(), rng.bool());
        let change = match rng.u32(..12) {
            0 | 1 => Change::AddUser(user(name, rng.bool().then(password))),
            2 => Change::DeleteUser(name.to_owned()),
            3 => Change::SetPassword(v1::UserPassword { keep_old: rng.bool(), ..user(name, Some(password())) }),
            4 | 5 => Change::GiveRole(role_of(name, role)),
            6 => Change::TakeRole(role_of(name, role)),
            7 => Change::AddRole(role.to_owned()),
            8 => Change::DeleteRole(role.to_owned()),
            9 => Change::Revoke(grant),
            10 => Change::SetMode(rng.i32(..3)),
            _ => Change::Grant(grant),
        };
        let command = Command::Access(v1::AccessChange { change: Some(change) });
        let effects = store.apply(&entry(index, &[v1::Command { author: 1, ..v1::Command::from(command) }]));
        store.validate().unwrap();
        for Record { key, value } in effects.records {
            match value {
                Some(value) => drop(records.insert(key, Bytes::from(value.encode()))),
                None => drop(records.remove(&key)),
            }
        }
        let stored: Vec<(RecordKey, Bytes)> = records.iter().map(|(key, record)| (*key, record.clone())).collect();
        let restored = Store::restore(store.state().clone(), &stored).unwrap();
        restored.validate().unwrap();
        assert_eq!(restored.hash(), store.hash());
    }
    assert!(
        store.auth_store().mode() != AccessMode::Off || store.auth_store().user("b").is_some() || !records.is_empty()
    );
}
