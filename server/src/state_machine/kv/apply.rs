//! How an entry changes the store. Pure: the same state and entry give the same state and answers everywhere.

use std::mem;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use d_engine_common::without;
use d_engine_proto::puts::{self, Put};
use d_engine_proto::v1::{self, AccessMode, command_reply::Reply};
use d_engine_proto::{Revision, SessionId, Term, limits};
use prost::Message;

use super::access::{Author, Denied, Need, Right};
use super::budget::{AnswerBudget, EntryBudget};
use super::command::{Attachment, Call, Command, Proposal, Reviewed};
use super::error::KvError;
use super::key_access::Keys;
use super::level::level_of;
use super::read::Source;
use super::revision_writer::RevisionWriter;
use super::rules;
use super::store::Store;
use crate::feature_level::FeatureLevel;
use crate::limits::{ENTRY_ANSWERS_BYTES_MAX, EXPIRIES_PER_ENTRY_MAX, SMALL_ANSWER_BYTES_MAX};
use crate::state_machine::{CommittedEntry, EntryContent, StoreTime};
use crate::storage::versions::{Change, Record, RecordKey};

/// The answers of an entry are encoded into one buffer; most are about this long.
const ANSWER_BYTES_TYPICAL: usize = 16;

/// What applying an entry led to.
#[derive(Default)]
pub(super) struct Effects {
    /// One encoded `CommandReply` for each command.
    pub(super) answers: Vec<Bytes>,
    /// What changed, in the order of revisions; within one, every key once, in byte order.
    pub(super) changes: Vec<Change>,
    /// The leases and sessions that changed, each once.
    pub(super) records: Vec<Record>,
    /// How many leases and sessions came to their deadline.
    pub(super) expired: usize,
    /// The commands whose trace is recorded; hardly ever any.
    pub(super) traced: Vec<Traced>,
}

/// A command that belongs to a trace.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Traced {
    pub(super) context: v1::TraceContext,
    /// The store's revision after the command.
    pub(super) revision: Revision,
}

impl Store {
    /// Applies the next entry of the log.
    pub(super) fn apply(&mut self, entry: &CommittedEntry) -> Effects {
        self.state.position = Some(entry.position);
        match &entry.content {
            EntryContent::Blank => Effects::default(),
            EntryContent::Membership(membership) => {
                self.state.membership = Some((entry.position, membership.clone()));
                Effects::default()
            }
            EntryContent::Commands { store_time, commands } => {
                self.state.store_time = self.state.store_time.max(store_time.0);
                self.apply_commands(commands)
            }
        }
    }

    fn apply_commands(&mut self, commands: &[Bytes]) -> Effects {
        let mut changes = Vec::with_capacity(commands.len());
        self.budget = EntryBudget::default();
        self.answered = 0;
        self.expire(&mut changes);
        let mut answers = Vec::with_capacity(commands.len());
        let mut buffer = BytesMut::with_capacity(commands.len() * ANSWER_BYTES_TYPICAL);
        let mut traced = Vec::new();
        for command in commands {
            let (answer, trace) = self.answer(command, &mut buffer, &mut changes);
            answers.push(answer);
            if let Some(context) = trace {
                traced.push(Traced { context, revision: self.revision() });
            }
        }
        // The changes stay in memory for a while, and most commands may have made none.
        if changes.len() < changes.capacity() / 2 {
            changes.shrink_to_fit();
        }
        let mut records: Vec<_> = self.leases.take_records().chain(self.sessions.take_records()).collect();
        if self.access.has_changed() {
            records.extend(Arc::make_mut(&mut self.access).take_records());
        }
        Effects { answers, changes, records, expired: mem::take(&mut self.expired), traced }
    }

    /// Ends what is due, the earliest first, apart from leases that the leader keeps. A key's time to live is a lease of
    /// its own. Ends only so much of it that the entry's commands do not have to wait for long; the next entry goes on.
    fn expire(&mut self, changes: &mut Vec<Change>) {
        while self.expired < EXPIRIES_PER_ENTRY_MAX
            && let Some((_, owner)) = self.next_due().filter(|(deadline, _)| *deadline <= self.now())
        {
            match owner {
                // Cannot fail: what is due exists.
                RecordKey::Lease(lease) => drop(self.in_one_revision(changes, |writer| writer.end_lease(lease))),
                RecordKey::Session(session) => self.sessions.close(session),
                // Never due.
                RecordKey::Access(_) => return,
            }
            self.expired += 1;
        }
    }

    /// Applies the leader's review of leases that it keeps.
    fn review(&mut self, term: Term, leases: Vec<Reviewed>, changes: &mut Vec<Change>) {
        // Another leader may have renewed them since, or this one in a later reign.
        if self.state.position.is_none_or(|position| position.term != term) && !without!("review-term") {
            return;
        }
        let now = self.now();
        for Reviewed { lease, deadline, renewed } in leases {
            if !self.leases.is_as_reviewed(lease, deadline) {
                continue;
            }
            match renewed {
                Some(renewed) => self.leases.prolong(lease, renewed, now),
                None => {
                    drop(self.in_one_revision(changes, |writer| writer.end_lease(lease)));
                    self.expired += 1;
                }
            }
        }
    }

    fn now(&self) -> StoreTime {
        StoreTime(self.state.store_time)
    }

    /// Applies a command. Returns the answer, and the trace that it belongs to.
    fn answer(
        &mut self,
        command: &Bytes,
        buffer: &mut BytesMut,
        changes: &mut Vec<Change>,
    ) -> (Bytes, Option<v1::TraceContext>) {
        if let Some(put) = puts::command(command) {
            return (self.answer_put(&put, buffer, changes), None);
        }
        let command = match Proposal::decode(command) {
            Ok(command) => command,
            Err(refusal) => return (self.encode(Err(refusal), buffer), None),
        };
        // Even if the command fails, it is in the log. Released members record the earlier levels only as they apply it.
        if let Some(level) = command.command.as_ref().map(level_of).filter(|level| *level >= FeatureLevel::Counters) {
            self.state.record(level);
        }
        let (author, session_owner) = (Author(command.author), command.session_owner);
        let checked = self.check_author(author, command.command.as_ref());
        match (Proposal::try_from(command), checked) {
            (Ok(Proposal { call, trace, .. }), Err(denied)) => (self.deny(denied, author, call, buffer), trace),
            (Ok(Proposal { call, command, trace }), Ok(())) => {
                let user = self.session_user(author);
                let returns_keys = matches!(command, Command::Write(_) | Command::CompareAndSwap(_) | Command::Txn(_));
                let compares = match &command {
                    Command::CompareAndSwap(_) => true,
                    Command::Txn(txn) => !txn.compare.is_empty(),
                    _ => false,
                };
                let before = self.revision();
                let apply = |store: &mut Self, buffer: &mut BytesMut| {
                    let reply = store.apply_command(command, user, session_owner, changes);
                    store.encode(reply, buffer)
                };
                let mut answer = self.answer_once(call, user, buffer, apply).unwrap_or_else(|refusal| {
                    let refusal = match refusal {
                        KvError::AnswerNotKept { sequence } if compares => KvError::ComparisonNotKept { sequence },
                        refusal => refusal,
                    };
                    self.encode(Err(refusal), buffer)
                });
                // What a session keeps is bounded there, and a repetition gets it in any case.
                let small = if call.is_some() { limits::SESSION_ANSWER_BYTES_MAX } else { SMALL_ANSWER_BYTES_MAX };
                if returns_keys && answer.len() as u64 > small {
                    answer = self.give_or_leave_out(answer, before, buffer);
                }
                (answer, trace)
            }
            (Err(refusal), _) => (self.encode(Err(refusal), buffer), None),
        }
    }

    /// Applies a put that has nothing but a key and a value, as most have.
    fn answer_put(&mut self, put: &Put<'_>, buffer: &mut BytesMut, changes: &mut Vec<Change>) -> Bytes {
        if let Err(refusal) = rules::validate_usual_put(put) {
            return self.encode(Err(refusal), buffer);
        }
        let (author, mut user) = (Author(put.author), 0);
        let call = put.call.map(|(session, payload_hash)| Call::new(session, payload_hash));
        if self.has_limits(author) {
            if let Err(denied) = self.check_login(author, Need::Keys(Right::Write, Keys::One(put.key))) {
                return self.deny(denied, author, call, buffer);
            }
            user = self.session_user(author);
        }
        let answer = self.answer_once(call, user, buffer, |store, buffer| {
            match store.in_one_revision(changes, |writer| writer.put(put.key, put.value, Attachment::None)) {
                Ok(_) => {
                    puts::write_reply(buffer, store.revision().get());
                    buffer.split().freeze()
                }
                Err(refusal) => store.encode(Err(refusal), buffer),
            }
        });
        answer.unwrap_or_else(|refusal| self.encode(Err(refusal), buffer))
    }

    /// The answer to a command that is denied. It is the denial, whatever the session has cached.
    ///
    /// The session is changed as by any other command, because every released version does that. Only a denial for lack
    /// of credentials is not kept: the same command may come again with them.
    fn deny(&mut self, denied: Denied, author: Author, call: Option<Call>, buffer: &mut BytesMut) -> Bytes {
        let call = call.filter(|_| !denied.is_of_nobody());
        let denial = self.encode(Err(denied.into()), buffer);
        match self.answer_once(call, self.session_user(author), buffer, |_, _| denial.clone()) {
            Ok(cached) if without!("denial-first") => cached,
            _ => denial,
        }
    }

    /// Applies a command with `apply`, which also encodes the answer, unless its session has the answer already or
    /// refuses the call.
    fn answer_once(
        &mut self,
        call: Option<Call>,
        user: u64,
        buffer: &mut BytesMut,
        apply: impl FnOnce(&mut Self, &mut BytesMut) -> Bytes,
    ) -> Result<Bytes, KvError> {
        let Some(call) = call else { return Ok(apply(self, buffer)) };
        if let Some(first_answer) = self.sessions.admit(&call, self.now(), user)? {
            return Ok(first_answer);
        }
        let answer = apply(self, buffer);
        self.sessions.keep(&call, &answer);
        Ok(answer)
    }

    /// Whether an author may not do everything.
    fn has_limits(&self, author: Author) -> bool {
        self.access().mode() == AccessMode::On && author != Author::TRUSTED
    }

    /// The user whose sessions an author may use; 0: all.
    fn session_user(&self, author: Author) -> u64 {
        if self.has_limits(author) { self.access().login(author.0).map_or(0, |user| user.number) } else { 0 }
    }

    /// Returns a large answer, or the reason why it is left out if the entry has given too many. `before`: the revision
    /// before the command. Only callers see a difference: the state, sessions included, is the same either way.
    fn give_or_leave_out(&mut self, answer: Bytes, before: Revision, buffer: &mut BytesMut) -> Bytes {
        let bytes = answer.len() as u64;
        if self.answered + bytes <= ENTRY_ANSWERS_BYTES_MAX {
            self.answered += bytes;
            return answer;
        }
        let changed_nothing = self.revision() == before;
        let reason = if changed_nothing { KvError::AnswersTooLarge } else { KvError::AnswerLeftOut { bytes } };
        self.encode(Err(reason), buffer)
    }

    fn encode(&self, reply: Result<Reply, KvError>, buffer: &mut BytesMut) -> Bytes {
        let reply = reply.unwrap_or_else(|refusal| Reply::Error(refusal.into()));
        let answer = v1::CommandReply { revision: self.revision().get(), reply: Some(reply) };
        let bytes = answer.encoded_len();
        if bytes as u64 > SMALL_ANSWER_BYTES_MAX {
            // In memory of its own: small answers in the same buffer would keep it in memory even after it was left
            // out.
            return answer.encode_to_vec().into();
        }
        buffer.reserve(bytes);
        answer.encode_raw(buffer);
        buffer.split().freeze()
    }

    /// Applies one command. An error, also one in the reply, means that nothing changed.
    fn apply_command(
        &mut self,
        command: Command,
        user: u64,
        session_owner: u64,
        changes: &mut Vec<Change>,
    ) -> Result<Reply, KvError> {
        match command {
            Command::Write(write) => {
                let written = self.in_one_revision(changes, |writer| writer.write(write, &mut AnswerBudget::default()));
                Ok(written.map_or_else(Reply::Error, Reply::from))
            }
            Command::CompareAndSwap(swap) => self.in_one_revision(changes, |writer| {
                Ok(Reply::CompareAndSwap(writer.compare_and_swap(&swap, &mut AnswerBudget::default())?))
            }),
            Command::Txn(txn) => {
                let applied = self.in_one_revision(changes, |writer| writer.txn(txn, &mut AnswerBudget::default()));
                Ok(applied.map_or_else(Reply::Error, Reply::Txn))
            }
            Command::GrantLease { ttl_ms, chosen } => self.in_one_revision(changes, |writer| {
                let lease = writer.grant_lease(ttl_ms, chosen)?.get();
                Ok(Reply::LeaseGrant(v1::LeaseGrantResponse { header: None, lease, ttl_ms }))
            }),
            Command::RevokeLease(lease) => self.in_one_revision(changes, |writer| {
                Ok(Reply::LeaseRevoke(v1::LeaseRevokeResponse { header: None, deleted: writer.end_lease(lease)? }))
            }),
            Command::RenewLeases { leases, kept } => {
                let now = self.now();
                let renewed = leases.into_iter().map(|lease| self.leases.renew(lease, now, kept).unwrap_or(0));
                Ok(Reply::LeaseRenewed(v1::LeaseRenewed { ttl_ms: renewed.collect() }))
            }
            Command::ReviewLeases { term, leases } => {
                self.review(term, leases, changes);
                Ok(Reply::Ticked(v1::Ticked {}))
            }
            Command::RegisterSession { ttl_ms } => {
                let session = SessionId(self.state.last_session.get() + 1);
                self.sessions.open(session, ttl_ms, self.now(), user)?;
                self.sessions.set_owner(session, session_owner);
                self.state.last_session = session;
                let session = session.get();
                Ok(Reply::SessionRegister(v1::SessionRegisterResponse { header: None, session, ttl_ms }))
            }
            Command::RenewSession(session) => {
                let ttl_ms = self.sessions.renew(session, self.now(), user)?;
                Ok(Reply::SessionRenew(v1::SessionRenewResponse { header: None, ttl_ms }))
            }
            Command::CloseSession(session) => {
                if !self.sessions.is_anothers(session, user) {
                    self.sessions.close(session);
                }
                Ok(Reply::SessionClose(v1::SessionCloseResponse::default()))
            }
            Command::Access(change) => {
                self.state.record(FeatureLevel::Users);
                Arc::make_mut(&mut self.access).change(&change)?;
                Ok(Reply::Access(v1::ChangeAccessResponse::default()))
            }
            Command::Plan(plan) => self.apply_plan(&plan, changes).map(Reply::Plan),
            Command::Forget(oldest) if oldest == self.compacted() => {
                Err(KvError::Compacted { requested: oldest, minimum: oldest })
            }
            Command::Compact(oldest) | Command::Forget(oldest) => {
                // A member that knows `Forget` knows plans, too; one of the first release knows neither.
                self.state.newer_commands |= matches!(command, Command::Forget(_));
                self.compact(oldest)?;
                Ok(self.compacted_reply())
            }
            Command::Raise(revision) => {
                self.raise(revision, changes);
                Ok(self.compacted_reply())
            }
            Command::Tick => Ok(Reply::Ticked(v1::Ticked {})),
            Command::StateCheck => {
                self.checked = self.state.position.map(|position| position.index);
                Ok(Reply::Ticked(v1::Ticked {}))
            }
        }
    }

    /// Runs `change` at the next revision, which is used up if a key changes.
    pub(super) fn in_one_revision<T>(
        &mut self,
        changes: &mut Vec<Change>,
        change: impl FnOnce(&mut RevisionWriter<'_>) -> T,
    ) -> T {
        let (revision, changed_before) = (self.state.revision.next(), changes.len());
        let result = change(&mut RevisionWriter { store: self, revision, changes });
        if changes.len() > changed_before {
            self.state.revision = revision;
        }
        result
    }

    fn compacted_reply(&self) -> Reply {
        Reply::Compact(v1::CompactResponse { header: None, compacted_revision: self.compacted().get() })
    }

    fn compact(&mut self, oldest: Revision) -> Result<(), KvError> {
        let (minimum, current) = (self.compacted(), self.revision());
        if oldest < minimum {
            return Err(KvError::Compacted { requested: oldest, minimum });
        }
        if oldest > current {
            return Err(KvError::FutureRevision { requested: oldest, current });
        }
        self.state.compacted = oldest;
        Ok(())
    }

    /// Goes on from a greater revision, and forgets the history before it.
    fn raise(&mut self, revision: Revision, changes: &mut Vec<Change>) {
        self.state.record(FeatureLevel::Etcd);
        if revision > self.revision() {
            // As in `begin_revisions`: a change that no watch is told of.
            changes.push(Change::deletion(&[], revision, None));
            self.state.revision = revision;
            self.state.compacted = revision;
        }
    }
}
