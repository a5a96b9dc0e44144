//! The state that the nodes of a fake cluster share, as if it were replicated: keys, sessions and leases. Time plays no
//! part: they end when a test ends them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use d_engine_proto::{DetailedStatus, ErrorCode, limits, v1};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;

use super::refusal;

pub type Map = BTreeMap<Bytes, v1::KeyValue>;

/// A change of one key.
#[derive(Clone, Debug)]
pub enum Change {
    /// With the value and the lease.
    Put(Bytes, Bytes, u64),
    Delete(Bytes),
}

/// The replicated state. It keeps all events, so that a test can compare what a client saw with what happened.
#[derive(Debug, Default)]
pub struct Store {
    keys: Map,
    /// The events of each revision, from 1 on.
    events: Vec<Vec<v1::WatchEvent>>,
    /// Wakes watches.
    pub changed: watch::Sender<()>,
    /// The oldest revision that can be read.
    pub compacted: u64,
    /// The registered sessions that have not expired.
    pub sessions: BTreeMap<u64, Session>,
    pub registered: u64,
    /// Time to live of new sessions.
    pub session_ttl_ms: u64,
    pub session_renewals: u32,
    /// Leases by id, with their time to live in milliseconds.
    pub leases: BTreeMap<u64, u64>,
    pub granted: u64,
    /// How many of the next grants find that another client has a lease with their ID.
    pub collisions: u32,
    /// Whether its nodes are of a version without the control stream.
    pub lacks_control_stream: bool,
    /// How many repeated calls got the answer kept in their session.
    pub repeats: u32,
    /// Calls that carried a session, in the order of their arrival, copies included.
    pub calls: Vec<v1::SessionCall>,
}

#[derive(Debug, Default)]
pub struct Session {
    acknowledged_through: u64,
    /// By sequence: the request, and its encoded answer.
    answers: BTreeMap<u64, (Vec<u8>, Kept)>,
    /// Total size of the answers.
    answer_bytes: usize,
}

impl Session {
    fn keep(&mut self, sequence: u64, request: Vec<u8>, answer: Kept) {
        self.answer_bytes += size(&answer);
        self.answers.insert(sequence, (request, answer));
    }

    fn acknowledge(&mut self, through: u64) {
        self.acknowledged_through = self.acknowledged_through.max(through);
        while let Some(oldest) = self.answers.first_entry()
            && *oldest.key() <= self.acknowledged_through
        {
            self.answer_bytes -= size(&oldest.remove().1);
        }
    }
}

/// The encoded answer, or the error.
type Kept = Result<Vec<u8>, DetailedStatus>;

fn size(answer: &Kept) -> usize {
    answer.as_ref().map_or(0, Vec::len)
}

pub fn refused(code: ErrorCode) -> DetailedStatus {
    refused_at(code, 0)
}

/// A refusal that names a revision.
pub fn refused_at(code: ErrorCode, revision: u64) -> DetailedStatus {
    let mut status = refusal(code, v1::Outcome::NotApplied, false);
    status.detail.revision = revision;
    status
}

impl Store {
    pub fn new() -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { session_ttl_ms: 60_000, ..Self::default() }))
    }

    /// Applies a mutation as the real store does: only once if it is under a session, otherwise every time it arrives.
    pub fn mutate<R, A>(
        &mut self,
        mut request: R,
        session: impl Fn(&mut R) -> &mut Option<v1::SessionCall>,
        apply: impl FnOnce(&mut Self, R) -> Result<A, DetailedStatus>,
    ) -> Result<A, DetailedStatus>
    where
        R: Message + Default,
        A: Message + Default,
    {
        let Some(call) = session(&mut request).take() else { return apply(self, request) };
        self.calls.push(call);
        let bytes = request.encode_to_vec();
        let kept = self.sessions.get_mut(&call.session).ok_or_else(|| refused(ErrorCode::SessionExpired))?;
        kept.acknowledge(call.acknowledged_through);
        let acknowledged = kept.acknowledged_through;
        if call.sequence <= acknowledged {
            return Err(refusal(ErrorCode::AlreadyAcknowledged, v1::Outcome::Unknown, false));
        }
        if call.sequence > acknowledged + limits::SESSION_WINDOW_CALLS {
            return Err(refused(ErrorCode::ResourceExhausted));
        }
        if let Some((first, answer)) = kept.answers.get(&call.sequence) {
            if *first != bytes {
                return Err(refused(ErrorCode::InvalidArgument));
            }
            self.repeats += 1;
            return answer.clone().map(|answer| A::decode(&answer[..]).unwrap());
        }
        if kept.answer_bytes as u64 + limits::SESSION_ANSWER_BYTES_MAX > limits::SESSION_ANSWERS_BYTES_MAX {
            let mut full = refused(ErrorCode::ResourceExhausted);
            full.detail.backoff_ms = 50;
            return Err(full);
        }
        let answer = apply(self, request);
        let encoded = answer.as_ref().map(Message::encode_to_vec).map_err(Clone::clone);
        self.sessions.get_mut(&call.session).unwrap().keep(call.sequence, bytes, encoded);
        answer
    }

    pub fn revision(&self) -> u64 {
        self.events.len() as u64
    }

    /// Applies changes as one revision, if they change anything.
    pub fn apply(&mut self, changes: &[Change]) -> u64 {
        let revision = self.revision() + 1;
        let mut events = Vec::new();
        for change in changes {
            let (Change::Put(key, ..) | Change::Delete(key)) = change;
            let previous = self.keys.remove(key);
            let mut kv = v1::KeyValue { key: key.clone(), mod_revision: revision, ..v1::KeyValue::default() };
            let kind = match change {
                Change::Put(_, value, lease) => {
                    (kv.value, kv.lease) = (value.clone(), *lease);
                    kv.create_revision = previous.as_ref().map_or(revision, |kv| kv.create_revision);
                    kv.version = previous.as_ref().map_or(1, |kv| kv.version + 1);
                    self.keys.insert(key.clone(), kv.clone());
                    v1::watch_event::Kind::Put
                }
                Change::Delete(_) if previous.is_none() => continue,
                Change::Delete(_) => v1::watch_event::Kind::Delete,
            };
            events.push(v1::WatchEvent { kind: kind.into(), kv: Some(kv), previous });
        }
        if !events.is_empty() {
            self.events.push(events);
            self.changed.send_replace(());
        }
        self.revision()
    }

    pub fn compact(&mut self, revision: u64) {
        self.compacted = revision;
        self.changed.send_replace(());
    }

    /// The keys at a revision.
    fn at(&self, revision: u64) -> Map {
        let mut keys = self.keys.clone();
        for event in self.events[usize::try_from(revision).unwrap()..].iter().flatten().rev() {
            let key = &event.kv.as_ref().unwrap().key;
            match &event.previous {
                Some(previous) => keys.insert(key.clone(), previous.clone()),
                None => keys.remove(key),
            };
        }
        keys
    }

    pub fn list(&self, range: &v1::KeyRange, revision: u64) -> Vec<v1::KeyValue> {
        self.at(revision).into_values().filter(|kv| inside(range, &kv.key)).collect()
    }

    /// The keys that a read shows. The header has the last revision that the node has applied, and gets the one that is
    /// read.
    pub fn read(&self, read: Option<v1::ReadOptions>, header: &mut v1::ResponseHeader) -> Result<Map, DetailedStatus> {
        let read = read.unwrap_or_default();
        if read.min_revision > header.revision {
            return Err(refused_at(ErrorCode::Behind, header.revision));
        }
        if read.revision > header.revision {
            return Err(refused(ErrorCode::FutureRevision));
        }
        if read.revision != 0 && read.revision < self.compacted {
            return Err(refused_at(ErrorCode::Compacted, self.compacted));
        }
        if read.revision != 0 {
            header.revision = read.revision;
        }
        Ok(self.at(header.revision))
    }

    /// The events of a revision that a watch has to deliver.
    pub fn events(&self, create: &v1::WatchCreate, revision: u64) -> Vec<v1::WatchEvent> {
        let range = create.range.as_ref().unwrap();
        let mut events = self.events[usize::try_from(revision).unwrap() - 1].clone();
        events.retain_mut(|event| {
            let left_out = match event.kind() {
                v1::watch_event::Kind::Put => create.no_puts,
                _ => create.no_deletes,
            };
            event.previous = event.previous.take().filter(|_| create.previous);
            !left_out && inside(range, &event.kv.as_ref().unwrap().key)
        });
        events
    }

    pub fn version(&self, key: &str) -> u64 {
        self.keys.get(key.as_bytes()).map_or(0, |kv| kv.version)
    }

    pub fn keys_of(&self, lease: u64) -> Vec<Bytes> {
        self.keys.values().filter(|kv| kv.lease == lease).map(|kv| kv.key.clone()).collect()
    }

    pub fn put(&mut self, put: v1::PutRequest) -> Result<v1::PutResponse, DetailedStatus> {
        if put.lease != 0 && !self.leases.contains_key(&put.lease) {
            return Err(refused(ErrorCode::LeaseNotFound));
        }
        let previous = self.keys.get(&put.key).filter(|_| put.return_previous).cloned();
        self.apply(&[Change::Put(put.key, put.value, put.lease)]);
        Ok(v1::PutResponse { header: None, previous, lease: put.lease })
    }

    pub fn delete(&mut self, delete: v1::DeleteRequest) -> Result<v1::DeleteResponse, DetailedStatus> {
        let previous = self.keys.get(&delete.key).cloned();
        self.apply(&[Change::Delete(delete.key)]);
        let deleted = previous.is_some();
        Ok(v1::DeleteResponse { header: None, deleted, previous: previous.filter(|_| delete.return_previous) })
    }

    pub fn delete_range(&mut self, delete: v1::DeleteRangeRequest) -> Result<v1::DeleteRangeResponse, DetailedStatus> {
        let previous = self.list(&delete.range.unwrap(), self.revision());
        self.apply(&previous.iter().map(|kv| Change::Delete(kv.key.clone())).collect::<Vec<_>>());
        Ok(v1::DeleteRangeResponse { header: None, deleted: previous.len() as u64, previous })
    }

    /// Supports what recipes need: equality, then puts and deletions, then gets and whole ranges.
    pub fn txn(&mut self, txn: v1::TxnRequest) -> Result<v1::TxnResponse, DetailedStatus> {
        use v1::compare::Target::{CreateRevision, Lease, ModRevision, Value};
        use v1::txn_operation::Operation;
        use v1::txn_result::Result as Response;

        let succeeded = txn.compare.iter().all(|compare| {
            let kv = self.keys.get(&compare.key).cloned().unwrap_or_default();
            let targets =
                [CreateRevision(kv.create_revision), ModRevision(kv.mod_revision), Lease(kv.lease), Value(kv.value)];
            targets.map(Some).contains(&compare.target)
        });
        let operations = if succeeded { txn.then } else { txn.otherwise }.into_iter().map(|it| it.operation.unwrap());
        let mut changes = Vec::new();
        for operation in operations.clone() {
            match operation {
                Operation::Put(put) if put.lease != 0 && !self.leases.contains_key(&put.lease) => {
                    return Err(refused(ErrorCode::LeaseNotFound));
                }
                Operation::Put(put) => changes.push(Change::Put(put.key, put.value, put.lease)),
                Operation::Delete(delete) => changes.push(Change::Delete(delete.key)),
                _ => {}
            }
        }
        let revision = self.apply(&changes);
        let results = operations.map(|operation| match operation {
            Operation::Put(_) => Response::Put(v1::PutResponse::default()),
            Operation::Delete(_) => Response::Delete(v1::DeleteResponse::default()),
            Operation::Get(get) => {
                Response::Get(v1::GetResponse { header: None, kv: self.keys.get(&get.key).cloned() })
            }
            Operation::Range(list) => Response::Range(v1::RangeResponse {
                kvs: self.list(&list.range.unwrap(), revision),
                ..Default::default()
            }),
            other => panic!("{other:?}"),
        });
        let results = results.map(|result| v1::TxnResult { result: Some(result) }).collect();
        Ok(v1::TxnResponse { header: None, succeeded, results })
    }

    pub fn grant(&mut self, grant: v1::LeaseGrantRequest) -> Result<v1::LeaseGrantResponse, DetailedStatus> {
        self.granted += 1;
        let lease = if grant.lease == 0 { self.granted } else { grant.lease };
        if self.collisions > 0 {
            self.collisions -= 1;
            self.leases.insert(lease, grant.ttl_ms);
        }
        if self.leases.contains_key(&lease) {
            return Err(refused(ErrorCode::LeaseExists));
        }
        self.leases.insert(lease, grant.ttl_ms);
        Ok(v1::LeaseGrantResponse { header: None, lease, ttl_ms: grant.ttl_ms })
    }

    /// Ends a lease and deletes its keys.
    pub fn revoke(&mut self, revoke: v1::LeaseRevokeRequest) -> Result<v1::LeaseRevokeResponse, DetailedStatus> {
        self.leases.remove(&revoke.lease).ok_or_else(|| refused(ErrorCode::LeaseNotFound))?;
        let keys: Vec<_> = self.keys_of(revoke.lease).into_iter().map(Change::Delete).collect();
        self.apply(&keys);
        Ok(v1::LeaseRevokeResponse { header: None, deleted: keys.len() as u64 })
    }
}

pub fn inside(range: &v1::KeyRange, key: &Bytes) -> bool {
    *key >= range.start && (range.end.is_empty() || *key < range.end)
}
