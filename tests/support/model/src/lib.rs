//! The store as slowly and plainly as it can be written: maps, a list of everything that ever happened, and no types of
//! its own. It shares no code with the real one.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a failed step ends the test")]
#![allow(missing_docs, missing_debug_implementations, reason = "only tests use this crate")]

pub mod access;
pub mod etcd;
mod history;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1::{self, command::Command, command_reply::Reply, compare, txn_operation::Operation, txn_result};
use d_engine_proto::{ErrorCode, limits};
use prost::Message;

pub use history::{Journal, Rule};

pub type Keys = BTreeMap<Bytes, v1::KeyValue>;

#[derive(Clone, Default)]
pub struct Model {
    pub state: State,
    /// An erasure takes a revision with an event of the empty key, which no client sees.
    pub history: Vec<Event>,
    pub journal: Journal,
}

/// The state that is rolled back when a command is rejected.
#[derive(Clone, Default)]
pub struct State {
    pub term: u64,
    pub keys: Keys,
    pub revision: u64,
    pub compacted: u64,
    pub now: Duration,
    pub leases: BTreeMap<u64, Lease>,
    pub last_lease: u64,
    pub sessions: BTreeMap<u64, Session>,
    pub last_session: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    pub revision: u64,
    pub key: Bytes,
    pub after: Option<v1::KeyValue>,
    pub before: Option<v1::KeyValue>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Lease {
    pub ttl: Duration,
    pub deadline: Duration,
    /// Made by a put.
    pub own: bool,
    /// Expires only through a lease review by the leader.
    pub kept: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Session {
    pub ttl: Duration,
    pub deadline: Duration,
    pub acknowledged: u64,
    pub answers: BTreeMap<u64, (u64, v1::CommandReply)>,
}

type Refusal = (ErrorCode, v1::Outcome);

fn refuse<T>(code: ErrorCode) -> Result<T, Refusal> {
    Err((code, v1::Outcome::Unspecified))
}

impl Model {
    /// Begins an entry with commands.
    pub fn advance(&mut self, term: u64, store_time: Duration) {
        self.state.term = term;
        self.state.now = self.state.now.max(store_time);
        let first_event = self.history.len();
        for _ in 0..1000 {
            match self.ends_next().filter(|(deadline, ..)| *deadline <= self.state.now) {
                Some((_, 0, lease)) => drop(self.one_revision(|step| step.revoke(lease))),
                Some((_, _, session)) => drop(self.state.sessions.remove(&session)),
                None => break,
            }
        }
        self.keep(first_event, None);
    }

    /// The earliest deadline of any lease or session.
    pub fn due(&self) -> Option<Duration> {
        let kept = self.state.leases.values().filter(|lease| lease.kept).map(|lease| lease.deadline);
        kept.chain(self.ends_next().map(|(deadline, ..)| deadline)).min()
    }

    /// The next lease or session that expires without a review: ordered by deadline, then leases first, then by ID.
    fn ends_next(&self) -> Option<(Duration, u32, u64)> {
        let leases = self.state.leases.iter().filter(|(_, lease)| !lease.kept);
        let leases = leases.map(|(id, lease)| (lease.deadline, 0, *id));
        let sessions = self.state.sessions.iter().map(|(id, session)| (session.deadline, 1, *id));
        leases.chain(sessions).min()
    }

    pub fn answer(&mut self, command: &v1::Command) -> v1::CommandReply {
        let reply = match self.known_answer(command) {
            Ok(Some(answer)) => return answer,
            Ok(None) => self.execute(command),
            Err((code, outcome)) => return self.reply(Err((code, outcome))),
        };
        let reply = self.reply(reply);
        if let Some(call) = command.session {
            let session = self.state.sessions.get_mut(&call.session).unwrap();
            session.answers.insert(call.sequence, (command.payload_hash, reply.clone()));
        }
        reply
    }

    fn execute(&mut self, command: &v1::Command) -> Result<Reply, Refusal> {
        let first_event = self.history.len();
        match command.command.as_ref().unwrap() {
            Command::ChangeHistory(request) => {
                return self.change_history(request.change.as_ref().unwrap()).map(Reply::ChangeHistory);
            }
            Command::LeaseReview(review) => self.review(review),
            Command::Forget(forget) if forget.raise && forget.before > self.state.revision => {
                self.skip_to(forget.before);
                self.state.compacted = forget.before;
            }
            Command::Plan(_) if self.state.revision == 0 => self.skip_to(1),
            _ => {}
        }
        self.keep(first_event, None);
        let first_event = self.history.len();
        let reply = self.one_revision(|step| step.command(command.command.as_ref().unwrap()));
        self.keep(first_event, Some(command.stamp.as_ref().map_or("", |stamp| &stamp.author)));
        reply
    }

    /// The history shows the new revision as a deletion of the empty key.
    fn skip_to(&mut self, revision: u64) {
        self.state.revision = revision;
        self.history.push(Event { revision, key: Bytes::new(), after: None, before: None });
    }

    fn review(&mut self, review: &v1::LeaseReview) {
        if review.term != self.state.term {
            return;
        }
        for reviewed in &review.leases {
            let Some(lease) = self.state.leases.get_mut(&reviewed.lease) else { continue };
            if !lease.kept || lease.deadline != Duration::from_nanos(reviewed.deadline_ns) {
                continue;
            }
            match reviewed.renewed_deadline_ns {
                0 => drop(self.one_revision(|step| step.revoke(reviewed.lease))),
                deadline => lease.deadline = Duration::from_nanos(deadline).min(self.state.now + lease.ttl),
            }
        }
    }

    fn reply(&self, reply: Result<Reply, Refusal>) -> v1::CommandReply {
        let reply = reply.unwrap_or_else(|(code, outcome)| {
            let code = code.number().unsigned_abs();
            Reply::Error(v1::CommandError { code, outcome: outcome.into(), ..Default::default() })
        });
        v1::CommandReply { revision: self.state.revision, reply: Some(reply) }
    }

    fn known_answer(&mut self, command: &v1::Command) -> Result<Option<v1::CommandReply>, Refusal> {
        if !valid(command) {
            return refuse(ErrorCode::InvalidArgument);
        }
        match &command.stamp {
            Some(stamp) => self.apply_stamp(stamp),
            None if self.needs_stamp(command.command.as_ref().unwrap()) => return refuse(ErrorCode::Unavailable),
            None => {}
        }
        self.session_answer(command)
    }

    fn session_answer(&mut self, command: &v1::Command) -> Result<Option<v1::CommandReply>, Refusal> {
        let Some(call) = command.session else { return Ok(None) };
        let Some(session) = self.state.sessions.get_mut(&call.session) else {
            return refuse(ErrorCode::SessionExpired);
        };
        session.deadline = self.state.now + session.ttl;
        session.acknowledged = session.acknowledged.max(call.acknowledged_through);
        session.answers.retain(|sequence, _| *sequence > session.acknowledged);
        if call.sequence <= session.acknowledged {
            return Err((ErrorCode::AlreadyAcknowledged, v1::Outcome::Unknown));
        }
        let kept = |reply: &v1::CommandReply| reply.encoded_len() as u64 <= limits::SESSION_ANSWER_BYTES_MAX;
        if let Some((hash, reply)) = session.answers.get(&call.sequence) {
            return match reply {
                _ if *hash != command.payload_hash => refuse(ErrorCode::InvalidArgument),
                reply if kept(reply) => Ok(Some(reply.clone())),
                _ if has_comparison(command) => Err((ErrorCode::AlreadyAcknowledged, v1::Outcome::Unknown)),
                _ => Err((ErrorCode::AlreadyAcknowledged, v1::Outcome::Applied)),
            };
        }
        let bytes: usize = session
            .answers
            .values()
            .map(|(_, reply)| reply)
            .filter(|reply| kept(reply))
            .map(Message::encoded_len)
            .sum();
        if call.sequence > session.acknowledged + limits::SESSION_WINDOW_CALLS
            || bytes as u64 + limits::SESSION_ANSWER_BYTES_MAX > limits::SESSION_ANSWERS_BYTES_MAX
        {
            return refuse(ErrorCode::ResourceExhausted);
        }
        Ok(None)
    }

    fn one_revision<T>(&mut self, change: impl FnOnce(&mut Step<'_>) -> Result<T, Refusal>) -> Result<T, Refusal> {
        let mut state = self.state.clone();
        let mut touched = Vec::new();
        let revision = state.revision + 1;
        let reply = change(&mut Step::new(&mut state, &mut touched, revision))?;
        touched.sort();
        touched.dedup();
        for key in touched {
            state.revision = revision;
            let (before, after) = (self.state.keys.get(&key).cloned(), state.keys.get(&key).cloned());
            self.history.push(Event { revision, key, after, before });
        }
        self.state = state;
        Ok(reply)
    }

    /// The keys at a past revision.
    pub fn at(&self, revision: u64) -> Keys {
        let mut keys = self.state.keys.clone();
        for event in self.history.iter().rev().take_while(|event| event.revision > revision) {
            match &event.before {
                Some(kv) => keys.insert(event.key.clone(), kv.clone()),
                None => keys.remove(&event.key),
            };
        }
        keys
    }
}

impl State {
    pub fn keys_of(&self, lease: u64) -> Vec<Bytes> {
        self.keys.values().filter(|kv| kv.lease == lease).map(|kv| kv.key.clone()).collect()
    }
}

pub fn get(keys: &Keys, get: &v1::GetRequest) -> v1::GetResponse {
    v1::GetResponse { header: None, kv: keys.get(&get.key).cloned() }
}

/// `None`: the answer would be too large.
pub fn get_many(keys: &Keys, get: &v1::GetManyRequest) -> Option<v1::GetManyResponse> {
    let kvs: Vec<_> = get.keys.iter().filter_map(|key| keys.get(key).cloned()).collect();
    (bytes_of_kvs(&kvs) <= limits::ANSWER_BYTES_MAX).then_some(v1::GetManyResponse { header: None, kvs })
}

fn bytes_of_kvs(kvs: &[v1::KeyValue]) -> u64 {
    v1::GetManyResponse { header: None, kvs: kvs.to_vec() }.encoded_len() as u64
}

/// The bytes that the ranges of a request have returned so far. Tests have too few keys to reach a page's key limit.
#[derive(Default)]
pub struct Page(u64);

impl Page {
    fn takes(&mut self, kv: &v1::KeyValue) -> bool {
        let bytes = self.0 + bytes_of_kvs(std::slice::from_ref(kv));
        let takes = self.0 == 0 || bytes <= limits::RANGE_PAGE_BYTES_MAX;
        if takes {
            self.0 = bytes;
        }
        takes
    }
}

pub fn range(keys: &Keys, request: &v1::RangeRequest, page: &mut Page) -> v1::RangeResponse {
    let bounds = request.range.clone().unwrap();
    let mut kvs: Vec<_> = keys.values().filter(|kv| within(&bounds, &kv.key)).cloned().collect();
    let descending = request.order() == v1::RangeOrder::Descending;
    if descending {
        kvs.reverse();
    }
    let count = kvs.len();
    if request.count_only {
        return v1::RangeResponse { count: Some(count as u64), ..Default::default() };
    }
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
    }
    let mut taken = 0;
    while taken < count && (request.limit == 0 || (taken as u64) < request.limit) && page.takes(&kvs[taken]) {
        taken += 1;
    }
    let more = taken < count;
    let next = match (more, taken) {
        (false, _) => Bytes::new(),
        (true, 0) if descending => bounds.end,
        (true, _) if descending => kvs[taken - 1].key.clone(),
        (true, _) => kvs[taken].key.clone(),
    };
    kvs.truncate(taken);
    v1::RangeResponse { header: None, kvs, count: (!more).then_some(count as u64), more, next }
}

/// `None`: the answer would be too large.
pub fn read_txn(keys: &Keys, txn: &v1::TxnRequest) -> Option<v1::TxnResponse> {
    let mut state = State { keys: keys.clone(), ..Default::default() };
    let mut touched = Vec::new();
    let answer = Step::new(&mut state, &mut touched, 0).txn(txn).ok();
    assert!(touched.is_empty());
    answer
}

struct Step<'a> {
    state: &'a mut State,
    touched: &'a mut Vec<Bytes>,
    revision: u64,
    page: Page,
    /// Bytes of keys and values that the answer may still hold.
    answer_bytes_left: u64,
}

impl<'a> Step<'a> {
    fn new(state: &'a mut State, touched: &'a mut Vec<Bytes>, revision: u64) -> Self {
        Self { state, touched, revision, page: Page::default(), answer_bytes_left: limits::ANSWER_BYTES_MAX }
    }

    /// Counts keys and values against the size limit of the answer.
    fn take(&mut self, bytes: u64) -> Result<(), Refusal> {
        let left = self.answer_bytes_left.checked_sub(bytes);
        self.answer_bytes_left = left.ok_or((ErrorCode::InvalidArgument, v1::Outcome::Unspecified))?;
        Ok(())
    }

    fn command(&mut self, command: &Command) -> Result<Reply, Refusal> {
        Ok(match command {
            Command::Put(put) => Reply::Put(self.put(put)?),
            Command::Delete(delete) => Reply::Delete(self.delete(delete)?),
            Command::DeleteRange(delete) => Reply::DeleteRange(self.delete_range(delete)?),
            Command::CompareAndSwap(swap) => {
                let held = self.state.keys.get(&swap.key).cloned();
                let succeeded = held.as_ref().map(|held| held.value.clone()) == swap.expected;
                if succeeded {
                    let v1::CompareAndSwapRequest { key, value, lease, .. } = swap.clone();
                    self.put(&v1::PutRequest { key, value, lease, ..Default::default() })?;
                }
                let current = if succeeded { None } else { held };
                Reply::CompareAndSwap(v1::CompareAndSwapResponse { header: None, succeeded, current })
            }
            Command::Increment(increment) => Reply::Increment(self.increment(increment)?),
            Command::Txn(txn) => Reply::Txn(self.txn(txn)?),
            Command::LeaseGrant(grant) => {
                if self.state.leases.contains_key(&grant.lease) {
                    return refuse(ErrorCode::LeaseExists);
                }
                let lease = self.open_lease(grant.lease, grant.ttl_ms, false);
                Reply::LeaseGrant(v1::LeaseGrantResponse { header: None, lease, ttl_ms: grant.ttl_ms })
            }
            Command::LeaseRevoke(revoke) => {
                let deleted = self.revoke(revoke.lease)?;
                Reply::LeaseRevoke(v1::LeaseRevokeResponse { header: None, deleted })
            }
            Command::LeaseRenewals(renewals) => {
                let now = self.state.now;
                let renew = |lease| {
                    let Some(lease) = self.state.leases.get_mut(lease) else { return 0 };
                    lease.deadline = now + lease.ttl;
                    lease.kept |= renewals.kept && !lease.own;
                    millis(lease.ttl)
                };
                Reply::LeaseRenewed(v1::LeaseRenewed { ttl_ms: renewals.leases.iter().map(renew).collect() })
            }
            Command::SessionRegister(register) => {
                let ttl_ms = if register.ttl_ms == 0 { 60_000 } else { register.ttl_ms };
                let ttl = Duration::from_millis(ttl_ms);
                self.state.last_session += 1;
                let session = self.state.last_session;
                let deadline = self.state.now + ttl;
                let opened = Session { ttl, deadline, acknowledged: 0, answers: BTreeMap::new() };
                self.state.sessions.insert(session, opened);
                Reply::SessionRegister(v1::SessionRegisterResponse { header: None, session, ttl_ms })
            }
            Command::SessionRenew(renew) => {
                let now = self.state.now;
                let Some(session) = self.state.sessions.get_mut(&renew.session) else {
                    return refuse(ErrorCode::SessionExpired);
                };
                session.deadline = now + session.ttl;
                Reply::SessionRenew(v1::SessionRenewResponse { header: None, ttl_ms: millis(session.ttl) })
            }
            Command::SessionClose(close) => {
                self.state.sessions.remove(&close.session);
                Reply::SessionClose(v1::SessionCloseResponse::default())
            }
            Command::Compact(compact) => {
                let Some(v1::compact_request::Target::Revision(revision)) = compact.target else { panic!() };
                self.compact(revision)?
            }
            Command::Forget(forget) if forget.raise => self.compact(self.state.compacted)?,
            Command::Forget(forget) if forget.before == self.state.compacted => return refuse(ErrorCode::Compacted),
            Command::Forget(forget) => self.compact(forget.before)?,
            Command::Plan(plan) => Reply::Plan(self.plan(plan)?),
            Command::LeaseReview(_) | Command::Tick(_) | Command::StateCheck(_) => Reply::Ticked(v1::Ticked {}),
            Command::Access(_) => panic!("only `answer_with` knows users"),
            Command::ChangeHistory(_) => panic!("it is not a step"),
        })
    }

    fn compact(&mut self, revision: u64) -> Result<Reply, Refusal> {
        if revision < self.state.compacted {
            return refuse(ErrorCode::Compacted);
        }
        if revision > self.state.revision {
            return refuse(ErrorCode::FutureRevision);
        }
        self.state.compacted = revision;
        Ok(Reply::Compact(v1::CompactResponse { header: None, compacted_revision: revision }))
    }

    fn put(&mut self, put: &v1::PutRequest) -> Result<v1::PutResponse, Refusal> {
        let held = self.state.keys.get(&put.key).cloned();
        let previous = held.clone().filter(|_| put.return_previous);
        self.take(bytes_of_kvs(previous.as_slice()))?;
        let mut lease = put.lease;
        if lease != 0 && self.state.leases.get(&lease).is_none_or(|lease| lease.own) {
            return refuse(ErrorCode::LeaseNotFound);
        }
        if put.ttl_ms != 0 {
            lease = self.open_lease(0, put.ttl_ms, true);
        }
        self.touched.push(put.key.clone());
        let kv = v1::KeyValue {
            key: put.key.clone(),
            value: put.value.clone(),
            create_revision: held.as_ref().map_or(self.revision, |held| held.create_revision),
            mod_revision: self.revision,
            version: held.as_ref().map_or(0, |held| held.version) + 1,
            lease,
        };
        self.state.keys.insert(put.key.clone(), kv);
        self.end_own_leases();
        Ok(v1::PutResponse { header: None, previous, lease })
    }

    fn increment(&mut self, increment: &v1::IncrementRequest) -> Result<v1::IncrementResponse, Refusal> {
        let v1::IncrementRequest { key, delta, min, max, ttl_ms, .. } = increment.clone();
        let bounds = min.map_or(i128::MIN, i128::from)..=max.map_or(i128::MAX, i128::from);
        if bounds.is_empty() {
            return refuse(ErrorCode::InvalidArgument);
        }
        let text = self.state.keys.get(&key).map_or("0".into(), |held| String::from_utf8_lossy(&held.value));
        let number = text.trim().parse::<i64>().ok().filter(|_| text.len() <= 64);
        let Some(current) = number else { return refuse(ErrorCode::NotANumber) };
        let sum = i128::from(current) + i128::from(delta);
        if !bounds.contains(&sum) {
            return refuse(ErrorCode::OutOfBounds);
        }
        let Ok(value) = i64::try_from(sum) else { return refuse(ErrorCode::CounterOverflow) };
        let text = Bytes::from(value.to_string());
        match self.state.keys.get_mut(&key) {
            Some(held) => {
                (held.value, held.mod_revision, held.version) = (text, self.revision, held.version + 1);
                self.touched.push(key);
            }
            None => drop(self.put(&v1::PutRequest { key, value: text, ttl_ms, ..Default::default() })?),
        }
        Ok(v1::IncrementResponse { header: None, value, remaining_ms: None })
    }

    fn delete(&mut self, delete: &v1::DeleteRequest) -> Result<v1::DeleteResponse, Refusal> {
        let held = self.state.keys.remove(&delete.key);
        let deleted = held.is_some();
        if deleted {
            self.touched.push(delete.key.clone());
        }
        self.end_own_leases();
        let previous = held.filter(|_| delete.return_previous);
        self.take(bytes_of_kvs(previous.as_slice()))?;
        Ok(v1::DeleteResponse { header: None, deleted, previous })
    }

    fn delete_range(&mut self, delete: &v1::DeleteRangeRequest) -> Result<v1::DeleteRangeResponse, Refusal> {
        let bounds = delete.range.clone().unwrap();
        let held: Vec<_> = self.state.keys.values().filter(|kv| within(&bounds, &kv.key)).cloned().collect();
        for kv in &held {
            self.state.keys.remove(&kv.key);
            self.touched.push(kv.key.clone());
        }
        self.end_own_leases();
        let deleted = held.len() as u64;
        let previous = if delete.return_previous { held } else { Vec::new() };
        self.take(bytes_of_kvs(&previous))?;
        Ok(v1::DeleteRangeResponse { header: None, deleted, previous })
    }

    fn txn(&mut self, txn: &v1::TxnRequest) -> Result<v1::TxnResponse, Refusal> {
        let succeeded = txn.compare.iter().all(|compare| holds(compare, self.state.keys.get(&compare.key)));
        let mut results = Vec::new();
        for operation in if succeeded { &txn.then } else { &txn.otherwise } {
            let result = match operation.operation.as_ref().unwrap() {
                Operation::Put(put) => txn_result::Result::Put(self.put(put)?),
                Operation::Get(request) => {
                    let answer = get(&self.state.keys, request);
                    self.take(bytes_of_kvs(answer.kv.as_slice()))?;
                    txn_result::Result::Get(answer)
                }
                Operation::Range(request) => {
                    let answer = range(&self.state.keys, request, &mut self.page);
                    self.take(bytes_of_kvs(&answer.kvs) + answer.next.len() as u64)?;
                    txn_result::Result::Range(answer)
                }
                Operation::Delete(delete) => txn_result::Result::Delete(self.delete(delete)?),
                Operation::DeleteRange(delete) => txn_result::Result::DeleteRange(self.delete_range(delete)?),
                Operation::Increment(increment) => txn_result::Result::Increment(self.increment(increment)?),
                Operation::Txn(nested) => txn_result::Result::Txn(self.txn(nested)?),
            };
            results.push(v1::TxnResult { result: Some(result) });
        }
        Ok(v1::TxnResponse { header: None, succeeded, results })
    }

    fn open_lease(&mut self, chosen: u64, ttl_ms: u64, own: bool) -> u64 {
        let id = if chosen == 0 { self.state.last_lease + 1 } else { chosen };
        self.state.last_lease = self.state.last_lease.max(id);
        let ttl = Duration::from_millis(ttl_ms);
        self.state.leases.insert(id, Lease { ttl, deadline: self.state.now + ttl, own, kept: false });
        id
    }

    fn revoke(&mut self, lease: u64) -> Result<u64, Refusal> {
        if self.state.leases.remove(&lease).is_none() {
            return refuse(ErrorCode::LeaseNotFound);
        }
        let keys = self.state.keys_of(lease);
        for key in &keys {
            self.state.keys.remove(key);
            self.touched.push(key.clone());
        }
        Ok(keys.len() as u64)
    }

    /// Leases made by a put end with the key's next put or deletion.
    fn end_own_leases(&mut self) {
        let State { leases, keys, .. } = self.state;
        leases.retain(|id, lease| !lease.own || keys.values().any(|kv| kv.lease == *id));
    }
}

fn has_comparison(command: &v1::Command) -> bool {
    fn at_any_depth(txn: &v1::TxnRequest) -> bool {
        let mut operations = txn.then.iter().chain(&txn.otherwise).filter_map(|it| it.operation.as_ref());
        !txn.compare.is_empty()
            || operations.any(|it| matches!(it, v1::txn_operation::Operation::Txn(nested) if at_any_depth(nested)))
    }
    match command.command.as_ref().unwrap() {
        Command::Txn(txn) => at_any_depth(txn),
        other => matches!(other, Command::CompareAndSwap(_)),
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap()
}

fn holds(compare: &v1::Compare, held: Option<&v1::KeyValue>) -> bool {
    let nothing = v1::KeyValue::default();
    let numbers = held.unwrap_or(&nothing);
    let (left, right) = match compare.target.as_ref().unwrap() {
        compare::Target::Value(value) => match held {
            Some(held) => (held.value.to_vec(), value.to_vec()),
            None => return compare.relation() == compare::Relation::NotEqual,
        },
        compare::Target::Version(number) => (bytes_of(numbers.version), bytes_of(*number)),
        compare::Target::CreateRevision(number) => (bytes_of(numbers.create_revision), bytes_of(*number)),
        compare::Target::ModRevision(number) => (bytes_of(numbers.mod_revision), bytes_of(*number)),
        compare::Target::Lease(number) => (bytes_of(numbers.lease), bytes_of(*number)),
    };
    match compare.relation() {
        compare::Relation::Equal => left == right,
        compare::Relation::NotEqual => left != right,
        compare::Relation::Less => left < right,
        compare::Relation::Greater => left > right,
    }
}

fn bytes_of(number: u64) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

fn within(range: &v1::KeyRange, key: &Bytes) -> bool {
    *key >= range.start && (range.end.is_empty() || *key < range.end)
}

/// The rules that concern a command alone.
fn valid(command: &v1::Command) -> bool {
    let may_have_session = match command.command.as_ref().unwrap() {
        Command::Put(put) if valid_put(put) => true,
        Command::Delete(delete) if valid_key(&delete.key) => true,
        Command::DeleteRange(delete) if valid_range(&delete.range) => true,
        Command::CompareAndSwap(swap) if valid_key(&swap.key) => true,
        Command::Increment(increment) if valid_increment(increment) => true,
        Command::Txn(txn) if valid_txn(txn) => true,
        Command::LeaseGrant(grant) if valid_ttl(grant.ttl_ms) && grant.lease < 1 << 63 => true,
        Command::LeaseRevoke(revoke) if revoke.lease != 0 => true,
        Command::LeaseRenewals(_) | Command::LeaseReview(_) | Command::Tick(_) | Command::StateCheck(_) => false,
        Command::SessionRegister(register) if matches!(register.ttl_ms, 0 | 1000..=3_600_000) => false,
        Command::SessionRenew(renew) if renew.session != 0 => false,
        Command::SessionClose(close) if close.session != 0 => false,
        Command::Compact(v1::CompactRequest { target: Some(v1::compact_request::Target::Revision(_)) }) => false,
        Command::Plan(_) | Command::Forget(_) | Command::Access(_) => false,
        Command::ChangeHistory(v1::ChangeHistoryRequest { change: Some(change) }) if history::valid_change(change) => {
            false
        }
        _ => return false,
    };
    command.session.is_none_or(|call| may_have_session && call.session != 0 && call.sequence != 0)
}

fn valid_put(put: &v1::PutRequest) -> bool {
    let attachments = u32::from(put.lease != 0) + u32::from(put.ttl_ms != 0);
    valid_key(&put.key) && attachments < 2 && (put.ttl_ms == 0 || valid_ttl(put.ttl_ms))
}

fn valid_increment(increment: &v1::IncrementRequest) -> bool {
    valid_key(&increment.key) && (increment.ttl_ms == 0 || valid_ttl(increment.ttl_ms))
}

fn valid_ttl(ttl_ms: u64) -> bool {
    (100..=365 * 24 * 3_600_000).contains(&ttl_ms)
}

fn valid_key(key: &Bytes) -> bool {
    !key.is_empty()
}

fn valid_range(range: &Option<v1::KeyRange>) -> bool {
    range.as_ref().is_some_and(|range| range.end.is_empty() || range.start < range.end)
}

/// Which branch of which transaction, from the outside in.
type Path = Vec<(usize, bool)>;

fn valid_txn(txn: &v1::TxnRequest) -> bool {
    let mut puts = Vec::new();
    if !collect_puts(txn, &mut 0, &mut Vec::new(), &mut puts) {
        return false;
    }
    // Two puts of one key are fine only if some transaction on the way takes them different ways.
    puts.iter().enumerate().all(|(index, (key, path))| {
        puts[index + 1..].iter().all(|(other_key, other_path)| {
            let part_ways = path.iter().any(|(txn, branch)| other_path.contains(&(*txn, !*branch)));
            key != other_key || part_ways
        })
    })
}

fn collect_puts(txn: &v1::TxnRequest, txns: &mut usize, path: &mut Path, puts: &mut Vec<(Bytes, Path)>) -> bool {
    let this = *txns;
    *txns += 1;
    if txn.compare.iter().any(|compare| !valid_key(&compare.key)) {
        return false;
    }
    for (branch, operations) in [(true, &txn.then), (false, &txn.otherwise)] {
        path.push((this, branch));
        for operation in operations {
            let valid = match operation.operation.as_ref().unwrap() {
                Operation::Put(put) => {
                    puts.push((put.key.clone(), path.clone()));
                    valid_put(put)
                }
                Operation::Increment(increment) => {
                    puts.push((increment.key.clone(), path.clone()));
                    valid_increment(increment)
                }
                Operation::Get(get) => valid_key(&get.key),
                Operation::Range(range) => valid_range(&range.range),
                Operation::Delete(delete) => valid_key(&delete.key),
                Operation::DeleteRange(delete) => valid_range(&delete.range),
                Operation::Txn(nested) => collect_puts(nested, txns, path, puts),
            };
            if !valid {
                return false;
            }
        }
        path.pop();
    }
    true
}
