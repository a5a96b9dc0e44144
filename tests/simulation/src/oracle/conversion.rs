//! The server's types as those of the model.

use std::time::Duration;

use d_engine_model::access::Access;
use d_engine_model::{Event, Lease, Session, State};
use d_engine_proto::v1::{self, command_reply::Reply, stored_access::Record};
use d_engine_server::state_machine::kv::Store;
use d_engine_server::storage::versions::{Change, KeyVersion};
use prost::Message;

pub(super) fn decode<M: Message + Default>(bytes: &[u8]) -> M {
    M::decode(bytes).expect("the server has encoded it")
}

/// The model knows that a command fails, but not in which words.
pub(super) fn reply_of(bytes: &[u8]) -> v1::CommandReply {
    let mut reply: v1::CommandReply = decode(bytes);
    if let Some(Reply::Error(error)) = &mut reply.reply {
        error.message.clear();
    }
    reply
}

pub(super) fn event_of(change: &Change) -> Event {
    let (after, before) = (change.after().map(key_value_of), change.before.as_ref().map(key_value_of));
    Event { revision: change.revision().get(), key: change.key().to_vec().into(), after, before }
}

fn key_value_of(version: &KeyVersion) -> v1::KeyValue {
    let (key, value) = version.to_bytes();
    let (create_revision, mod_revision) = (version.create_revision.get(), version.mod_revision.get());
    v1::KeyValue { key, value, create_revision, mod_revision, version: version.version, lease: version.lease.get() }
}

pub(super) fn state_of(store: &Store) -> State {
    let counters = store.state();
    State {
        term: counters.position.map_or(0, |position| position.term.get()),
        keys: store.key_values().into_iter().map(|kv| (kv.key.clone(), kv)).collect(),
        revision: counters.revision.get(),
        compacted: counters.compacted.get(),
        now: counters.store_time,
        leases: store.lease_records().iter().map(|(id, record)| (id.get(), lease_of(record))).collect(),
        last_lease: counters.last_lease.get(),
        sessions: store.session_records().iter().map(|(id, record)| (id.get(), session_of(record))).collect(),
        last_session: counters.last_session.get(),
    }
}

pub(super) fn access_of(store: &Store) -> Access {
    let mut access = Access::default();
    for (id, record) in store.access_records() {
        match decode::<v1::StoredAccess>(&record).record.expect("the server has encoded it") {
            Record::Switch(switch) => access.switch = switch,
            Record::User(user) => drop(access.users.insert(id, user)),
            Record::Role(role) => drop(access.roles.insert(id, role)),
        }
    }
    access
}

fn lease_of(record: &[u8]) -> Lease {
    let v1::StoredLease { ttl_ms, deadline_ns, of_one_key, kept } = decode(record);
    Lease { ttl: Duration::from_millis(ttl_ms), deadline: Duration::from_nanos(deadline_ns), own: of_one_key, kept }
}

fn session_of(record: &[u8]) -> Session {
    let stored: v1::StoredSession = decode(record);
    Session {
        ttl: Duration::from_millis(stored.ttl_ms),
        deadline: Duration::from_nanos(stored.deadline_ns),
        acknowledged: stored.acknowledged_through,
        answers: stored.answers.iter().map(|it| (it.sequence, (it.payload_hash, reply_of(&it.reply)))).collect(),
    }
}
