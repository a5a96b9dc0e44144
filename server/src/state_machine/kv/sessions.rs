//! Client sessions, which deduplicate retries (Raft dissertation, section 6.3). A session caches the response to each
//! request, so that any command is applied exactly once.
//!
//! A client numbers its requests, and *acknowledges* the sequence number up to which it will retry none; those
//! responses are discarded. It may use only a limited *window* of numbers after the acknowledged one.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use d_engine_common::guard;
use d_engine_proto::{SessionId, limits, v1};
use imbl::{OrdMap, OrdSet};
use prost::Message;

use super::command::SessionRequest;
use super::error::KvError;
use super::invariants::InvariantViolation;
use super::reply_cache::{CachedResponse, ReplyCache};
use crate::state_machine::StoreTime;
use crate::storage::versions::{Record, RecordKey, RecordValue};

/// Memory use of a session, without its cached responses. Measured with 60 000 sessions in a restarted node.
const SESSION_BYTES: usize = 330;

/// All sessions, at most `limits::SESSIONS_MAX`. Cloning is cheap, because clones share the trees' nodes.
///
/// In all methods, `user` is the ID of the user who sent the command, or 0 for a caller that may use any session.
#[derive(Clone, Default)]
pub(super) struct Sessions {
    by_id: OrdMap<SessionId, Arc<Session>>,
    deadlines: OrdSet<(StoreTime, SessionId)>,
    response_bytes: usize,
    /// The sessions that the current entry has changed, possibly with duplicates. Empty between entries.
    dirty: Vec<SessionId>,
}

#[derive(Clone, Default)]
struct Session {
    ttl_ms: u64,
    deadline: StoreTime,
    responses: ReplyCache,
    /// The only user who may use the session; 0: the session is bound to the first user who uses it.
    user: u64,
    /// Identifies the caller that opened the session, which may be a client certificate instead of a user; 0: unknown.
    /// Unlike `user`, it is checked only before a command is proposed. A stored session may lack it, so the
    /// value may differ between members, and applying a command must never depend on it.
    owner: u64,
}

impl Sessions {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Approximate memory use of all sessions. Takes constant time.
    pub(super) fn bytes(&self) -> usize {
        self.by_id.len() * SESSION_BYTES + self.response_bytes
    }

    pub(super) fn next_to_expire(&self) -> Option<(StoreTime, SessionId)> {
        self.deadlines.get_min().copied()
    }

    pub(super) fn open(&mut self, id: SessionId, ttl_ms: u64, now: StoreTime, user: u64) -> Result<(), KvError> {
        if self.by_id.len() as u64 >= limits::SESSIONS_MAX {
            return Err(KvError::TooManySessions);
        }
        let deadline = now.after_ms(ttl_ms);
        self.by_id.insert(id, Arc::new(Session { ttl_ms, deadline, user, ..Session::default() }));
        self.deadlines.insert((deadline, id));
        self.dirty.push(id);
        Ok(())
    }

    pub(super) fn set_owner(&mut self, id: SessionId, owner: u64) {
        if let Some(session) = self.by_id.get_mut(&id) {
            Arc::make_mut(session).owner = owner;
        }
    }

    /// The caller that opened a session, or else the session's user; 0 if neither is known. `None` if the session does
    /// not exist.
    pub(super) fn owner(&self, id: SessionId) -> Option<u64> {
        self.by_id.get(&id).map(|session| if session.owner == 0 { session.user } else { session.owner })
    }

    pub(super) fn renew(&mut self, id: SessionId, now: StoreTime, user: u64) -> Result<u64, KvError> {
        self.touch(id, now, user).map(|session| session.ttl_ms)
    }

    pub(super) fn close(&mut self, id: SessionId) {
        if let Some(session) = self.by_id.remove(&id) {
            self.deadlines.remove(&(session.deadline, id));
            self.response_bytes -= session.responses.memory_bytes();
            self.dirty.push(id);
        }
    }

    /// Renews the request's session, discards the responses that it acknowledges, and returns the cached response if
    /// the request is a retry. After `None`, the caller must apply the request, and pass its response to
    /// [`cache_response`](Self::cache_response).
    pub(super) fn admit_or_replay(
        &mut self,
        request: &SessionRequest,
        now: StoreTime,
        user: u64,
    ) -> Result<Option<Bytes>, KvError> {
        if !guard!("session-expired") && !self.by_id.contains_key(&request.session) {
            return Ok(None);
        }
        let session = self.touch(request.session, now, user)?;
        let before = session.responses.memory_bytes();
        session.responses.acknowledge(request.acknowledged_through);
        let (freed, cached) = (before - session.responses.memory_bytes(), session.cached_response(request));
        self.response_bytes -= freed;
        cached
    }

    /// Caches the response to an admitted request. A response that is too large is cached as empty: a retry is then not
    /// applied again, but gets `KvError::AnswerNotKept`.
    pub(super) fn cache_response(&mut self, request: &SessionRequest, response: &[u8]) {
        let fits = response.len() as u64 <= limits::SESSION_ANSWER_BYTES_MAX;
        let cached_bytes = if fits { response } else { &[] };
        if let Some(session) = self.by_id.get_mut(&request.session)
            && guard!("repetition")
        {
            let responses = &mut Arc::make_mut(session).responses;
            let before = responses.memory_bytes();
            responses.insert(request.sequence, request.payload_hash, cached_bytes);
            self.response_bytes += responses.memory_bytes() - before;
        }
    }

    /// Whether the session belongs to another user. The caller must then not learn that it exists.
    pub(super) fn belongs_to_other_user(&self, id: SessionId, user: u64) -> bool {
        self.by_id.get(&id).is_some_and(|session| session.belongs_to_other_user(user))
    }

    /// Renews a session, and binds it to `user` if it has none yet.
    fn touch(&mut self, id: SessionId, now: StoreTime, user: u64) -> Result<&mut Session, KvError> {
        let session = self.by_id.get_mut(&id).filter(|session| !session.belongs_to_other_user(user));
        let session = Arc::make_mut(session.ok_or(KvError::SessionExpired { session: id })?);
        // The two IDs are equal or one is 0, so the maximum is the user, if there is one.
        session.user = session.user.max(user);
        let deadline = now.after_ms(session.ttl_ms);
        if session.deadline != deadline {
            self.deadlines.remove(&(session.deadline, id));
            self.deadlines.insert((deadline, id));
            session.deadline = deadline;
        }
        // Consecutive requests often come from the same session.
        if self.dirty.last() != Some(&id) {
            self.dirty.push(id);
        }
        Ok(session)
    }

    /// Takes the records that the current entry has changed, sorted by ID.
    pub(super) fn take_dirty_records(&mut self) -> impl Iterator<Item = Record> + use<'_> {
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.sort_unstable();
        dirty.dedup();
        dirty.into_iter().map(|id| {
            let value = self.by_id.get(&id).map(|session| Arc::clone(session) as Arc<dyn RecordValue>);
            Record { key: RecordKey::Session(id), value }
        })
    }

    /// The part of each session that is identical on all members, sorted by ID: its record without the owner.
    pub(super) fn records(&self) -> impl Iterator<Item = (SessionId, Vec<u8>)> + '_ {
        self.by_id.iter().map(|(id, session)| (*id, v1::StoredSession { owner: 0, ..session.stored() }.encode_to_vec()))
    }

    pub(super) fn restore(&mut self, id: SessionId, record: &Bytes) -> Result<(), InvariantViolation> {
        let violation = |message| InvariantViolation::Record { key: RecordKey::Session(id), message };
        let stored = v1::StoredSession::decode(record.clone()).map_err(|error| violation(error.to_string()))?;
        let session = Session::restore(stored).map_err(|rule| violation(String::from(rule)))?;
        self.deadlines.insert((session.deadline, id));
        self.response_bytes += session.responses.memory_bytes();
        self.by_id.insert(id, Arc::new(session));
        Ok(())
    }

    /// Checks the invariants that hold between entries; an error states the rule that was broken. `last_id` is the
    /// greatest ID assigned so far.
    pub(super) fn validate(&self, now: StoreTime, last_id: SessionId) -> Result<(), InvariantViolation> {
        let mut response_bytes = 0;
        for (id, session) in &self.by_id {
            response_bytes += session.responses.memory_bytes();
            let violation =
                |rule| Err(InvariantViolation::Record { key: RecordKey::Session(*id), message: String::from(rule) });
            let id_was_never_assigned = *id == SessionId(0) || *id > last_id;
            if id_was_never_assigned {
                return violation("its id was given");
            }
            if session.deadline > now.after_ms(session.ttl_ms) || !self.deadlines.contains(&(session.deadline, *id)) {
                return violation("it is due when its deadline says, within its time to live");
            }
            let sizes: Vec<_> = session.responses.iter().map(|(_, response)| response.bytes()).collect();
            if session.responses.bytes() != sizes.iter().sum::<u64>()
                || session.responses.bytes() > limits::SESSION_ANSWERS_BYTES_MAX
                || sizes.iter().any(|size| *size > limits::SESSION_ANSWER_BYTES_MAX)
            {
                return violation("the bytes of its answers are counted and bounded");
            }
        }
        let too_many = self.by_id.len() as u64 > limits::SESSIONS_MAX;
        let byte_total_matches = response_bytes == self.response_bytes;
        if too_many || self.deadlines.len() != self.by_id.len() || !byte_total_matches || !self.dirty.is_empty() {
            return Err(InvariantViolation::SessionTable);
        }
        Ok(())
    }
}

impl Session {
    fn belongs_to_other_user(&self, user: u64) -> bool {
        user != 0 && user != self.user && self.user != 0
    }

    /// The cached response to a request; `None` if the request was never applied.
    fn cached_response(&self, request: &SessionRequest) -> Result<Option<Bytes>, KvError> {
        let (sequence, acknowledged_through) = (request.sequence, self.responses.acknowledged_through());
        if sequence <= acknowledged_through && guard!("late-copy") {
            return Err(KvError::AlreadyAcknowledged { sequence, acknowledged_through });
        }
        match self.responses.get(sequence) {
            Some(response) if response.payload_hash != request.payload_hash => {
                Err(KvError::SequenceReused { sequence })
            }
            Some(response) => {
                let mut reply = BytesMut::new();
                response.encode_into(&mut reply);
                if reply.is_empty() { Err(KvError::AnswerNotKept { sequence }) } else { Ok(Some(reply.freeze())) }
            }
            None if sequence > self.responses.window_end() => {
                Err(KvError::BeyondWindow { sequence, acknowledged_through })
            }
            // The largest possible response to this request must fit into the cache.
            None if self.responses.bytes() + limits::SESSION_ANSWER_BYTES_MAX > limits::SESSION_ANSWERS_BYTES_MAX => {
                Err(KvError::TooManyAnswers)
            }
            None => Ok(None),
        }
    }

    /// Rebuilds a session from its record, or returns the invariant that the record violates.
    fn restore(stored: v1::StoredSession) -> Result<Self, &'static str> {
        let mut responses = ReplyCache::with_acknowledged(stored.acknowledged_through);
        for v1::StoredAnswer { sequence, payload_hash, reply } in stored.answers {
            if sequence <= responses.acknowledged_through() || sequence > responses.window_end() {
                return Err("answers are kept within the window above the acknowledged sequence");
            }
            responses.insert(sequence, payload_hash, &reply);
        }
        let deadline = StoreTime::from_nanos(stored.deadline_ns);
        Ok(Self { ttl_ms: stored.ttl_ms, deadline, responses, user: stored.user, owner: stored.owner })
    }

    fn stored(&self) -> v1::StoredSession {
        let Self { ttl_ms, deadline, ref responses, user, owner } = *self;
        let mut replies = BytesMut::with_capacity(usize::try_from(responses.bytes()).unwrap_or_default());
        let to_stored = |(sequence, response): (u64, &CachedResponse)| {
            response.encode_into(&mut replies);
            let reply = replies.split().freeze();
            v1::StoredAnswer { sequence, payload_hash: response.payload_hash, reply }
        };
        v1::StoredSession {
            ttl_ms,
            deadline_ns: deadline.as_nanos(),
            acknowledged_through: responses.acknowledged_through(),
            answers: responses.iter().map(to_stored).collect(),
            user,
            owner,
        }
    }
}

impl RecordValue for Session {
    fn encode(&self) -> Vec<u8> {
        self.stored().encode_to_vec()
    }
}
