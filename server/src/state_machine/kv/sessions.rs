//! Sessions of clients, and the answers that they may ask for again (Raft dissertation, section 6.3). Makes sure that a
//! call is applied once, whatever it does.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use d_engine_common::without;
use d_engine_proto::{SessionId, limits, v1};
use imbl::{OrdMap, OrdSet};
use prost::Message;

use super::command::Call;
use super::error::KvError;
use super::invariants::Violation;
use super::reply_cache::{Answer, ReplyCache};
use crate::state_machine::StoreTime;
use crate::storage::versions::{Record, RecordKey, RecordValue};

/// What a session takes of memory besides the answers that it keeps. Measured with 60 000 in a restarted node.
const SESSION_BYTES: usize = 330;

/// All sessions, at most `sessions_max`. As [`Keys`](super::keys::Keys): a copy costs nothing.
#[derive(Clone, Default)]
pub(super) struct Sessions {
    by_id: OrdMap<SessionId, Arc<Session>>,
    /// The deadline of every session.
    deadlines: OrdSet<(StoreTime, SessionId)>,
    /// Memory of all answers that they keep.
    answer_bytes: usize,
    /// The sessions that the entry being applied changes, some more than once; none between two entries.
    dirty: Vec<SessionId>,
}

#[derive(Clone, Default)]
struct Session {
    ttl_ms: u64,
    deadline: StoreTime,
    answers: ReplyCache,
    /// The only user whose commands are applied in it; 0: whoever comes first.
    user: u64,
    /// See [`v1::StoredSession::owner`]. Members may differ in it, so applying a command must never depend on it.
    owner: u64,
}

impl Sessions {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// About how much memory all sessions take. Costs nothing.
    pub(super) fn bytes(&self) -> usize {
        self.by_id.len() * SESSION_BYTES + self.answer_bytes
    }

    /// The session that is due next, with its deadline.
    pub(super) fn next_due(&self) -> Option<(StoreTime, SessionId)> {
        self.deadlines.get_min().copied()
    }

    /// Opens a session under an id that is free. `user` here and below: who sent the command; 0: somebody who may use any
    /// session.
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

    /// Records who has opened a session.
    pub(super) fn set_owner(&mut self, id: SessionId, owner: u64) {
        if let Some(session) = self.by_id.get_mut(&id) {
            Arc::make_mut(session).owner = owner;
        }
    }

    /// Who has opened a session, or else its user; 0 if neither is known. `None`: there is no such session.
    pub(super) fn owner(&self, id: SessionId) -> Option<u64> {
        self.by_id.get(&id).map(|session| if session.owner == 0 { session.user } else { session.owner })
    }

    /// Renews a session for its time to live, and returns that.
    pub(super) fn renew(&mut self, id: SessionId, now: StoreTime, user: u64) -> Result<u64, KvError> {
        self.prolonged(id, now, user).map(|session| session.ttl_ms)
    }

    /// Ends a session, if there is one.
    pub(super) fn close(&mut self, id: SessionId) {
        if let Some(session) = self.by_id.remove(&id) {
            self.deadlines.remove(&(session.deadline, id));
            self.answer_bytes -= session.answers.memory_bytes();
            self.dirty.push(id);
        }
    }

    /// Returns the answer to a call that was applied before. `None`: it is to be applied now, and [`keep`](Self::keep)
    /// then takes its answer.
    pub(super) fn admit(&mut self, call: &Call, now: StoreTime, user: u64) -> Result<Option<Bytes>, KvError> {
        if without!("session-expired") && !self.by_id.contains_key(&call.session) {
            return Ok(None);
        }
        let session = self.prolonged(call.session, now, user)?;
        let before = session.answers.memory_bytes();
        session.answers.acknowledge(call.acknowledged_through);
        let (forgotten, recalled) = (before - session.answers.memory_bytes(), session.recall(call));
        self.answer_bytes -= forgotten;
        recalled
    }

    /// Keeps the answer of a call that was admitted.
    pub(super) fn keep(&mut self, call: &Call, answer: &[u8]) {
        let fits = answer.len() as u64 <= limits::SESSION_ANSWER_BYTES_MAX;
        let kept = if fits { answer } else { &[] };
        if let Some(session) = self.by_id.get_mut(&call.session)
            && !without!("repetition")
        {
            let answers = &mut Arc::make_mut(session).answers;
            let before = answers.memory_bytes();
            answers.insert(call.sequence, call.payload_hash, kept);
            self.answer_bytes += answers.memory_bytes() - before;
        }
    }

    /// Whether a session is that of another user, who must not learn that it exists.
    pub(super) fn is_anothers(&self, id: SessionId, user: u64) -> bool {
        self.by_id.get(&id).is_some_and(|session| session.is_anothers(user))
    }

    fn prolonged(&mut self, id: SessionId, now: StoreTime, user: u64) -> Result<&mut Session, KvError> {
        let session = self.by_id.get_mut(&id).filter(|session| !session.is_anothers(user));
        let session = Arc::make_mut(session.ok_or(KvError::SessionExpired { session: id })?);
        session.user = session.user.max(user);
        let deadline = now.after_ms(session.ttl_ms);
        if session.deadline != deadline {
            self.deadlines.remove(&(session.deadline, id));
            self.deadlines.insert((deadline, id));
            session.deadline = deadline;
        }
        // A client's calls often follow each other.
        if self.dirty.last() != Some(&id) {
            self.dirty.push(id);
        }
        Ok(session)
    }

    /// Takes the records that the entry has changed, in the order of ids.
    pub(super) fn take_records(&mut self) -> impl Iterator<Item = Record> + use<'_> {
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.sort_unstable();
        dirty.dedup();
        dirty.into_iter().map(|id| {
            let value = self.by_id.get(&id).map(|session| Arc::clone(session) as Arc<dyn RecordValue>);
            Record { key: RecordKey::Session(id), value }
        })
    }

    /// What all members have of every session, in the order of ids: its record without the owner.
    pub(super) fn records(&self) -> impl Iterator<Item = (SessionId, Vec<u8>)> + '_ {
        self.by_id.iter().map(|(id, session)| (*id, v1::StoredSession { owner: 0, ..session.stored() }.encode_to_vec()))
    }

    /// Restores a session from its record.
    pub(super) fn restore(&mut self, id: SessionId, record: &Bytes) -> Result<(), Violation> {
        let violation = |message| Violation::Record { key: RecordKey::Session(id), message };
        let stored = v1::StoredSession::decode(record.clone()).map_err(|error| violation(error.to_string()))?;
        let session = Session::restore(stored).map_err(|rule| violation(String::from(rule)))?;
        self.deadlines.insert((session.deadline, id));
        self.answer_bytes += session.answers.memory_bytes();
        self.by_id.insert(id, Arc::new(session));
        Ok(())
    }

    /// Checks what must hold between any two entries; `last` is the last id given.
    pub(super) fn validate(&self, now: StoreTime, last: SessionId) -> Result<(), Violation> {
        let mut answer_bytes = 0;
        for (id, session) in &self.by_id {
            answer_bytes += session.answers.memory_bytes();
            let violation = |rule| Err(Violation::Record { key: RecordKey::Session(*id), message: String::from(rule) });
            if *id == SessionId(0) || *id > last {
                return violation("its id was given");
            }
            if session.deadline > now.after_ms(session.ttl_ms) || !self.deadlines.contains(&(session.deadline, *id)) {
                return violation("it is due when its deadline says, within its time to live");
            }
            let bytes: Vec<_> = session.answers.iter().map(|(_, answer)| answer.bytes()).collect();
            if session.answers.bytes() != bytes.iter().sum::<u64>()
                || session.answers.bytes() > limits::SESSION_ANSWERS_BYTES_MAX
                || bytes.iter().any(|bytes| *bytes > limits::SESSION_ANSWER_BYTES_MAX)
            {
                return violation("the bytes of its answers are counted and bounded");
            }
        }
        let too_many = self.by_id.len() as u64 > limits::SESSIONS_MAX;
        let are_counted = answer_bytes == self.answer_bytes;
        if too_many || self.deadlines.len() != self.by_id.len() || !are_counted || !self.dirty.is_empty() {
            return Err(Violation::SessionMissing);
        }
        Ok(())
    }
}

impl Session {
    fn is_anothers(&self, user: u64) -> bool {
        ![0, self.user].contains(&user) && self.user != 0
    }

    /// The answer that a call was given, `None` if it was never applied.
    fn recall(&self, call: &Call) -> Result<Option<Bytes>, KvError> {
        let (sequence, acknowledged_through) = (call.sequence, self.answers.acknowledged_through());
        if sequence <= acknowledged_through && !without!("late-copy") {
            return Err(KvError::AlreadyAcknowledged { sequence, acknowledged_through });
        }
        match self.answers.get(sequence) {
            Some(answer) if answer.payload_hash != call.payload_hash => Err(KvError::SequenceReused { sequence }),
            Some(answer) => {
                let mut reply = BytesMut::new();
                answer.write(&mut reply);
                if reply.is_empty() { Err(KvError::AnswerNotKept { sequence }) } else { Ok(Some(reply.freeze())) }
            }
            None if sequence > self.answers.window_end() => {
                Err(KvError::BeyondWindow { sequence, acknowledged_through })
            }
            // The answer to this call must fit too, however large it is.
            None if self.answers.bytes() + limits::SESSION_ANSWER_BYTES_MAX > limits::SESSION_ANSWERS_BYTES_MAX => {
                Err(KvError::TooManyAnswers)
            }
            None => Ok(None),
        }
    }

    /// The session as it was recorded, or the rule that the record breaks.
    fn restore(stored: v1::StoredSession) -> Result<Self, &'static str> {
        let mut answers = ReplyCache::after(stored.acknowledged_through);
        for v1::StoredAnswer { sequence, payload_hash, reply } in stored.answers {
            if sequence <= answers.acknowledged_through() || sequence > answers.window_end() {
                return Err("answers are kept within the window above the acknowledged sequence");
            }
            answers.insert(sequence, payload_hash, &reply);
        }
        let deadline = StoreTime::from_nanos(stored.deadline_ns);
        Ok(Self { ttl_ms: stored.ttl_ms, deadline, answers, user: stored.user, owner: stored.owner })
    }

    fn stored(&self) -> v1::StoredSession {
        let mut replies = BytesMut::with_capacity(usize::try_from(self.answers.bytes()).unwrap_or_default());
        let answer = |(sequence, answer): (u64, &Answer)| {
            answer.write(&mut replies);
            let reply = replies.split().freeze();
            v1::StoredAnswer { sequence, payload_hash: answer.payload_hash, reply }
        };
        v1::StoredSession {
            ttl_ms: self.ttl_ms,
            deadline_ns: self.deadline.as_nanos(),
            acknowledged_through: self.answers.acknowledged_through(),
            answers: self.answers.iter().map(answer).collect(),
            user: self.user,
            owner: self.owner,
        }
    }
}

impl RecordValue for Session {
    fn encode(&self) -> Vec<u8> {
        self.stored().encode_to_vec()
    }
}
