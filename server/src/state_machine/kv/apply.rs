//! Applies log entries to the store. Deterministic: the same state and entry give the same state and responses on every
//! member.

use std::mem;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use d_engine_common::guard;
use d_engine_proto::puts::{self, Put};
use d_engine_proto::v1::{self, AccessMode, command_reply::Reply};
use d_engine_proto::{Revision, SessionId, Term, limits};
use prost::Message;

use super::access::{Denied, KeyPermission, Principal, RequiredPermission};
use super::budget::{EtcdTxnBudget, ResponseBudget};
use super::command::{Command, LeaseAttachment, LeaseDecision, Proposal, SessionRequest};
use super::error::KvError;
use super::journal::HistoryError;
use super::key_access::KeyOrRange;
use super::level::required_feature_level;
use super::read::KeySource;
use super::revision_writer::RevisionWriter;
use super::store::Store;
use super::validation;
use crate::feature_level::FeatureLevel;
use crate::limits::{ENTRY_ANSWERS_BYTES_MAX, EXPIRIES_PER_ENTRY_MAX, SMALL_ANSWER_BYTES_MAX};
use crate::state_machine::{CommittedEntry, EntryContent, StoreTime};
use crate::storage::versions::{Change, KeptChange, Record, RecordKey};

const RESPONSE_BYTES_TYPICAL: usize = 16;

#[derive(Default)]
pub(super) struct ApplyOutput {
    /// One encoded `CommandReply` for each command.
    pub(super) answers: Vec<Bytes>,
    /// The key changes, sorted by revision and then by key. A revision changes each key at most once.
    pub(super) changes: Vec<Change>,
    /// The on-disk records of the leases, sessions, users and roles that changed, each once.
    pub(super) records: Vec<Record>,
    pub(super) kept: Vec<KeptChange>,
    pub(super) has_erased: bool,
    pub(super) expired: usize,
    /// The commands that belong to a sampled trace; usually none.
    pub(super) traced: Vec<Traced>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Traced {
    pub(super) context: v1::TraceContext,
    /// The store's revision after the command.
    pub(super) revision: Revision,
}

impl Store {
    pub(super) fn apply(&mut self, entry: &CommittedEntry) -> ApplyOutput {
        self.state.position = Some(entry.position);
        match &entry.content {
            EntryContent::Blank => ApplyOutput::default(),
            EntryContent::Membership(membership) => {
                self.state.membership = Some((entry.position, membership.clone()));
                ApplyOutput::default()
            }
            EntryContent::Commands { store_time, commands } => {
                self.state.store_time = self.state.store_time.max(store_time.0);
                self.apply_commands(commands)
            }
        }
    }

    fn apply_commands(&mut self, commands: &[Bytes]) -> ApplyOutput {
        let mut changes = Vec::with_capacity(commands.len());
        self.etcd_txn_budget = EtcdTxnBudget::default();
        self.large_response_bytes = 0;
        self.expire(&mut changes);
        let mut kept = Vec::new();
        if !changes.is_empty() {
            self.keep_changes(&changes, None, &mut kept);
        }
        let mut answers = Vec::with_capacity(commands.len());
        let mut buffer = BytesMut::with_capacity(commands.len() * RESPONSE_BYTES_TYPICAL);
        let mut traced = Vec::new();
        for command in commands {
            let (response, trace) = self.decode_and_apply(command, &mut buffer, &mut changes, &mut kept);
            answers.push(response);
            if let Some(context) = trace {
                traced.push(Traced { context, revision: self.revision() });
            }
        }
        // This vector stays in the change cache for a while, so free its capacity if most commands changed nothing.
        if changes.len() < changes.capacity() / 2 {
            changes.shrink_to_fit();
        }
        let mut records: Vec<_> = self.leases.take_dirty_records().chain(self.sessions.take_dirty_records()).collect();
        if self.auth_store.has_changed() {
            records.extend(Arc::make_mut(&mut self.auth_store).take_dirty_records());
        }
        let (expired, has_erased) = (mem::take(&mut self.expired_in_entry), mem::take(&mut self.has_erased));
        ApplyOutput { answers, changes, records, kept, has_erased, expired, traced }
    }

    /// Expires the leases and sessions that are due, earliest first, except for leases that the leader renews in
    /// memory. The number of expiries is limited so that the entry's commands are not delayed for long; the next entry
    /// continues.
    fn expire(&mut self, changes: &mut Vec<Change>) {
        while self.expired_in_entry < EXPIRIES_PER_ENTRY_MAX
            && let Some((_, expiring)) = self.next_to_expire().filter(|(deadline, _)| *deadline <= self.now())
        {
            match expiring {
                // Cannot fail: a lease that is due exists.
                RecordKey::Lease(lease) => {
                    drop(self.at_next_revision(changes, |writer| writer.end_lease_and_delete_keys(lease)));
                }
                RecordKey::Session(session) => self.sessions.close(session),
                // Users and roles never expire.
                RecordKey::Access(_) => return,
            }
            self.expired_in_entry += 1;
        }
    }

    fn apply_lease_review(&mut self, term: Term, leases: Vec<LeaseDecision>, changes: &mut Vec<Change>) {
        // Ignore a review from another term: another leader, or the same node in a later term, may have renewed the
        // leases since.
        if self.state.position.is_none_or(|position| position.term != term) && guard!("review-term") {
            return;
        }
        let now = self.now();
        for LeaseDecision { lease, deadline, new_deadline } in leases {
            // Skips a lease that the leader no longer renews in memory, or whose deadline has changed since the review.
            if !self.leases.is_renewed_in_memory_with_deadline(lease, deadline) {
                continue;
            }
            match new_deadline {
                Some(new_deadline) => self.leases.extend(lease, new_deadline, now),
                None => {
                    drop(self.at_next_revision(changes, |writer| writer.end_lease_and_delete_keys(lease)));
                    self.expired_in_entry += 1;
                }
            }
        }
    }

    fn now(&self) -> StoreTime {
        StoreTime(self.state.store_time)
    }

    fn decode_and_apply(
        &mut self,
        command: &Bytes,
        buffer: &mut BytesMut,
        changes: &mut Vec<Change>,
        kept: &mut Vec<KeptChange>,
    ) -> (Bytes, Option<v1::TraceContext>) {
        // Recognizes a plain put in its encoded form, without decoding the whole command.
        if let Some(put) = puts::command(command) {
            return (self.apply_simple_put(&put, buffer, changes), None);
        }
        let command = match Proposal::decode(command) {
            Ok(command) => command,
            Err(rejection) => return (self.encode_reply(Err(rejection), buffer), None),
        };
        // Record the feature level even if the command fails, because the command is in the log. Levels below
        // `FeatureLevel::Counters` are the exception: released versions record those only while they execute the
        // command, and this version must do the same, or the members' states would differ.
        if let Some(level) =
            command.command.as_ref().map(required_feature_level).filter(|level| *level >= FeatureLevel::Counters)
        {
            self.state.raise_feature_level(level);
        }
        let (author, session_owner) = (Principal(command.author), command.session_owner);
        let authorized = self.authorize_if_auth_enabled(author, command.command.as_ref());
        let lacks_stamp = command.stamp.is_none() && command.command.as_ref().is_some_and(|it| self.needs_stamp(it));
        match (Proposal::try_from(command), authorized) {
            (Ok(Proposal { session_request, trace, .. }), Err(denied)) => {
                (self.deny(denied, author, session_request, buffer), trace)
            }
            // The session does not cache this rejection, because the command is sent again with a stamp.
            (Ok(Proposal { trace, .. }), Ok(())) if lacks_stamp => {
                (self.encode_reply(Err(HistoryError::NotStamped.into()), buffer), trace)
            }
            (Ok(Proposal { session_request, command, trace, stamp }), Ok(())) => {
                if let Some(stamp) = &stamp {
                    self.apply_stamp(stamp);
                }
                let (first_change, is_expiry) =
                    (changes.len(), matches!(command, Command::ExtendOrExpireLeases { .. }));
                let user = self.session_user(author);
                let may_return_key_values =
                    matches!(command, Command::Write(_) | Command::CompareAndSwap(_) | Command::Txn(_));
                let has_comparison = match &command {
                    Command::CompareAndSwap(_) => true,
                    Command::Txn(txn) => txn.has_comparison(),
                    _ => false,
                };
                let revision_before = self.revision();
                let apply = |store: &mut Self, buffer: &mut BytesMut| {
                    let reply = store.apply_command(command, user, session_owner, changes);
                    store.encode_reply(reply, buffer)
                };
                // A retry fails with `AnswerNotKept` if the first response was too large to cache. That error says that
                // the write was applied, which is unknown if the write depended on a comparison. Such a retry fails
                // with `ComparisonNotKept` instead.
                let mut response =
                    self.apply_exactly_once(session_request, user, buffer, apply).unwrap_or_else(|rejection| {
                        let rejection = match rejection {
                            KvError::AnswerNotKept { sequence } if has_comparison => {
                                KvError::ComparisonNotKept { sequence }
                            }
                            rejection => rejection,
                        };
                        self.encode_reply(Err(rejection), buffer)
                    });
                // A response that the session caches is exempt from the entry's budget: the session's limits already
                // bound it, and a retry would receive it from the cache anyway.
                let exempt_bytes_max =
                    if session_request.is_some() { limits::SESSION_ANSWER_BYTES_MAX } else { SMALL_ANSWER_BYTES_MAX };
                if may_return_key_values && response.len() as u64 > exempt_bytes_max {
                    response = self.enforce_entry_response_budget(response, revision_before, buffer);
                }
                if stamp.is_some() || is_expiry {
                    let author = stamp.as_ref().filter(|_| !is_expiry).map(|stamp| &stamp.author[..]);
                    self.keep_changes(&changes[first_change..], author, kept);
                }
                (response, trace)
            }
            (Err(rejection), _) => (self.encode_reply(Err(rejection), buffer), None),
        }
    }

    /// Fast path for a put that has only a key and a value, which is the common case.
    fn apply_simple_put(&mut self, put: &Put<'_>, buffer: &mut BytesMut, changes: &mut Vec<Change>) -> Bytes {
        if let Err(rejection) = validation::validate_simple_put(put) {
            return self.encode_reply(Err(rejection), buffer);
        }
        let (author, mut user) = (Principal(put.author), 0);
        let session_request = put.call.map(|(session, payload_hash)| SessionRequest::new(session, payload_hash));
        if self.needs_authorization(author) {
            if let Err(denied) = self
                .authorize_requirement(author, RequiredPermission::Keys(KeyPermission::Write, KeyOrRange::One(put.key)))
            {
                return self.deny(denied, author, session_request, buffer);
            }
            user = self.session_user(author);
        }
        // A put with a stamp does not take this path.
        if self.keeps_journal_of(put.key) {
            return self.encode_reply(Err(HistoryError::NotStamped.into()), buffer);
        }
        let response = self.apply_exactly_once(session_request, user, buffer, |store, buffer| {
            match store.at_next_revision(changes, |writer| writer.put(put.key, put.value, LeaseAttachment::None)) {
                Ok(_) => {
                    puts::write_reply(buffer, store.revision().get());
                    buffer.split().freeze()
                }
                Err(rejection) => store.encode_reply(Err(rejection), buffer),
            }
        });
        response.unwrap_or_else(|rejection| self.encode_reply(Err(rejection), buffer))
    }

    /// Returns the denial as the response, even if the session has cached another response for this request.
    ///
    /// The session is updated as for any other command, because every released version does that, and all members must
    /// reach the same state. Only a denial for lack of credentials is not cached, because the client may retry the same
    /// command with credentials.
    fn deny(
        &mut self,
        denied: Denied,
        author: Principal,
        session_request: Option<SessionRequest>,
        buffer: &mut BytesMut,
    ) -> Bytes {
        let session_request = session_request.filter(|_| !denied.is_unauthenticated());
        let denial = self.encode_reply(Err(denied.into()), buffer);
        match self.apply_exactly_once(session_request, self.session_user(author), buffer, |_, _| denial.clone()) {
            Ok(cached) if !guard!("denial-first") => cached,
            _ => denial,
        }
    }

    /// Deduplicates a command: returns the cached response for a retry, and otherwise calls `apply`, which also encodes
    /// the response. Fails if the session rejects the request.
    fn apply_exactly_once(
        &mut self,
        session_request: Option<SessionRequest>,
        user: u64,
        buffer: &mut BytesMut,
        apply: impl FnOnce(&mut Self, &mut BytesMut) -> Bytes,
    ) -> Result<Bytes, KvError> {
        let Some(session_request) = session_request else { return Ok(apply(self, buffer)) };
        if let Some(cached) = self.sessions.admit_or_replay(&session_request, self.now(), user)? {
            return Ok(cached);
        }
        let response = apply(self, buffer);
        self.sessions.cache_response(&session_request, &response);
        Ok(response)
    }

    fn needs_authorization(&self, author: Principal) -> bool {
        self.auth_store().mode() == AccessMode::On && author != Principal::TRUSTED
    }

    /// The ID of the user whose sessions the author may use. 0 allows any session.
    fn session_user(&self, author: Principal) -> u64 {
        if self.needs_authorization(author) {
            self.auth_store().user_by_id(author.0).map_or(0, |user| user.id)
        } else {
            0
        }
    }

    /// Returns a large response, or an error in its place if the entry has used up its budget for large responses.
    /// `before` is the revision before the command, which shows whether the command changed keys. Only clients see the
    /// replacement: the state, sessions included, is the same either way.
    fn enforce_entry_response_budget(&mut self, response: Bytes, before: Revision, buffer: &mut BytesMut) -> Bytes {
        let bytes = response.len() as u64;
        if self.large_response_bytes + bytes <= ENTRY_ANSWERS_BYTES_MAX {
            self.large_response_bytes += bytes;
            return response;
        }
        let changed_nothing = self.revision() == before;
        let reason = if changed_nothing { KvError::AnswersTooLarge } else { KvError::AnswerLeftOut { bytes } };
        self.encode_reply(Err(reason), buffer)
    }

    fn encode_reply(&self, reply: Result<Reply, KvError>, buffer: &mut BytesMut) -> Bytes {
        let reply = reply.unwrap_or_else(|rejection| Reply::Error(rejection.into()));
        let response = v1::CommandReply { revision: self.revision().get(), reply: Some(reply) };
        let bytes = response.encoded_len();
        if bytes as u64 > SMALL_ANSWER_BYTES_MAX {
            // Allocate separately: in the shared buffer, the small responses would keep this one in memory even after
            // it was dropped for exceeding the entry's budget.
            return response.encode_to_vec().into();
        }
        buffer.reserve(bytes);
        response.encode_raw(buffer);
        buffer.split().freeze()
    }

    /// Applies one command. An error, whether returned as `Err` or in the reply, means that nothing changed. A command
    /// that has no result replies with the empty message `Ticked`.
    ///
    /// `user` is the [session user](Self::session_user). `session_owner` is stored with a new session.
    fn apply_command(
        &mut self,
        command: Command,
        user: u64,
        session_owner: u64,
        changes: &mut Vec<Change>,
    ) -> Result<Reply, KvError> {
        match command {
            Command::Write(write) => {
                let written =
                    self.at_next_revision(changes, |writer| writer.write(write, &mut ResponseBudget::default()));
                Ok(written.map_or_else(Reply::Error, Reply::from))
            }
            Command::CompareAndSwap(swap) => self.at_next_revision(changes, |writer| {
                Ok(Reply::CompareAndSwap(writer.compare_and_swap(&swap, &mut ResponseBudget::default())?))
            }),
            Command::Txn(txn) => {
                let applied = self.at_next_revision(changes, |writer| writer.txn(txn, &mut ResponseBudget::default()));
                Ok(applied.map_or_else(Reply::Error, Reply::Txn))
            }
            Command::GrantLease { ttl_ms, requested_id } => self.at_next_revision(changes, |writer| {
                let lease = writer.grant_lease(ttl_ms, requested_id)?.get();
                Ok(Reply::LeaseGrant(v1::LeaseGrantResponse { header: None, lease, ttl_ms }))
            }),
            Command::RevokeLease(lease) => self.at_next_revision(changes, |writer| {
                Ok(Reply::LeaseRevoke(v1::LeaseRevokeResponse {
                    header: None,
                    deleted: writer.end_lease_and_delete_keys(lease)?,
                }))
            }),
            // The reply has the TTL 0 for a lease that does not exist.
            Command::RenewLeases { leases, renew_in_memory } => {
                let now = self.now();
                let renewed =
                    leases.into_iter().map(|lease| self.leases.renew(lease, now, renew_in_memory).unwrap_or(0));
                Ok(Reply::LeaseRenewed(v1::LeaseRenewed { ttl_ms: renewed.collect() }))
            }
            Command::ExtendOrExpireLeases { term, leases } => {
                self.apply_lease_review(term, leases, changes);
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
                if !self.sessions.belongs_to_other_user(session, user) {
                    self.sessions.close(session);
                }
                Ok(Reply::SessionClose(v1::SessionCloseResponse::default()))
            }
            Command::ChangeAuth(change) => {
                self.state.raise_feature_level(FeatureLevel::Users);
                Arc::make_mut(&mut self.auth_store).apply_change(&change)?;
                Ok(Reply::Access(v1::ChangeAccessResponse::default()))
            }
            Command::ChangeHistory { change, stamp_unix_ms } => {
                Ok(Reply::ChangeHistory(self.change_history(change, stamp_unix_ms, changes)?))
            }
            Command::EtcdTxn(plan) => self.apply_etcd_txn(&plan, changes).map(Reply::Plan),
            // Unlike `Compact`, etcd's compaction fails if `oldest` is already the oldest revision.
            Command::EtcdCompact(oldest) if oldest == self.compacted() => {
                Err(KvError::Compacted { requested: oldest, minimum: oldest })
            }
            Command::Compact(oldest) | Command::EtcdCompact(oldest) => {
                // One flag covers etcd's compactions and transactions, because a member supports both or neither.
                self.state.uses_etcd_commands |= matches!(command, Command::EtcdCompact(_));
                self.compact(oldest)?;
                Ok(self.compacted_reply())
            }
            Command::RaiseRevision(revision) => {
                self.raise_revision(revision, changes);
                Ok(self.compacted_reply())
            }
            Command::Tick => Ok(Reply::Ticked(v1::Ticked {})),
            Command::StateCheck => {
                self.last_check_index = self.state.position.map(|position| position.index);
                Ok(Reply::Ticked(v1::Ticked {}))
            }
        }
    }

    /// Runs `change` at the next revision. The store's revision advances only if a key changes.
    pub(super) fn at_next_revision<T>(
        &mut self,
        changes: &mut Vec<Change>,
        change: impl FnOnce(&mut RevisionWriter<'_>) -> T,
    ) -> T {
        let (revision, change_count_before) = (self.state.revision.next(), changes.len());
        let result = change(&mut RevisionWriter { store: self, revision, changes });
        if changes.len() > change_count_before {
            self.state.revision = revision;
        }
        result
    }

    fn compacted_reply(&self) -> Reply {
        Reply::Compact(v1::CompactResponse { header: None, compacted_revision: self.compacted().get() })
    }

    /// Makes `oldest` the oldest revision that can still be read, which `compacted()` then returns.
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

    /// Raises the store's revision, and compacts the history before it.
    pub(super) fn raise_revision(&mut self, revision: Revision, changes: &mut Vec<Change>) {
        self.state.raise_feature_level(FeatureLevel::Etcd);
        if revision > self.revision() {
            // Record the new revision in the history as a deletion of the empty key, which no watch reports.
            let previous_version = None;
            changes.push(Change::deletion(&[], revision, previous_version));
            self.state.revision = revision;
            self.state.compacted = revision;
        }
    }
}
