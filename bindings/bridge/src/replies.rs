//! Converts the client's results into messages.

use d_engine_client::{
    Bytes, CacheChange, ElectionLeader, FencingToken, Header, LeaseId, NodeRole, NodeStatus, WatchEvent,
};
use d_engine_proto::v1::{self, watch_event::Kind};

use crate::codes;
use crate::messages::{ClientReply, Leader, Opened, Update, key_value};

pub(crate) fn opened_hold(FencingToken { epoch, revision }: FencingToken, lease: LeaseId, key: Bytes) -> Opened {
    Opened { epoch: epoch.get(), revision: revision.get(), lease: lease.get(), key, ..Opened::default() }
}

pub(crate) fn election_leader(ElectionLeader { value, token }: ElectionLeader) -> Leader {
    Leader { present: true, value, epoch: token.epoch.get(), revision: token.revision.get() }
}

pub(crate) fn header(Header { cluster_id, epoch, revision, node_id, term }: Header) -> v1::ResponseHeader {
    v1::ResponseHeader {
        cluster_id,
        epoch: epoch.get(),
        revision: revision.get(),
        node_id: node_id.get(),
        term: term.get(),
    }
}

pub(crate) fn status(status: NodeStatus) -> v1::StatusResponse {
    let role = match status.role {
        NodeRole::Leader => v1::NodeRole::Leader,
        NodeRole::Follower => v1::NodeRole::Follower,
        NodeRole::Candidate => v1::NodeRole::Candidate,
        NodeRole::Learner => v1::NodeRole::Learner,
        _ => v1::NodeRole::Unspecified,
    };
    v1::StatusResponse {
        header: Some(header(status.header)),
        role: role.into(),
        leader: status.leader.as_ref().map(codes::leader),
        last_log_index: status.last_log_index.get(),
        committed_index: status.committed_index.get(),
        applied_index: status.applied_index.get(),
        keys: status.keys,
        disk_bytes: status.disk_bytes,
        version: status.version,
        ready: status.ready,
        problem: status.problem,
        alarm: status.alarm,
        uptime_ms: u64::try_from(status.uptime.as_millis()).unwrap_or(u64::MAX),
        ..v1::StatusResponse::default()
    }
}

pub(crate) fn cache_update(changes: Vec<CacheChange>) -> ClientReply {
    let revision = changes.last().map_or(0, |change| change.revision.get());
    let events =
        changes.into_iter().map(|CacheChange { key, before: previous, after, revision, merged: _ }| match after {
            Some(kv) => watch_event(&WatchEvent::Put { kv, previous }),
            None => watch_event(&WatchEvent::Delete { key, revision, previous }),
        });
    ClientReply::Update(Update { revision, events: events.collect() })
}

pub(crate) fn watch_event(event: &WatchEvent) -> v1::WatchEvent {
    match event.clone() {
        WatchEvent::Put { kv, previous } => {
            v1::WatchEvent { kind: Kind::Put.into(), kv: Some(key_value(kv)), previous: previous.map(key_value) }
        }
        WatchEvent::Delete { key, revision, previous } => {
            let kv = v1::KeyValue { key, mod_revision: revision.get(), ..v1::KeyValue::default() };
            v1::WatchEvent { kind: Kind::Delete.into(), kv: Some(kv), previous: previous.map(key_value) }
        }
    }
}
