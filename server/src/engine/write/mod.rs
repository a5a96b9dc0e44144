//! Writes: checks, encodes and proposes commands, and reads their answers.

pub(super) mod counters;
pub(super) mod forwarding;
pub(super) mod pacing;
pub(super) mod quota;
pub(super) mod sessions;

use bytes::{Bytes, BytesMut};
use d_engine_proto::v1::{self, answer, command::Command, command_reply::Reply};
use d_engine_proto::{ErrorCode, Revision};
use prost::Message;
use tracing::Instrument;

use crate::consensus::{Appliers, EntryNeeds, Flow, ProposeError, Role};
use crate::engine::operation::{answer_to, take_session};
use crate::engine::{Deadline, Engine, EngineError, TURN, availability, deadline_exceeded, undecided};
use crate::state_machine::kv::{self, Denied, Touch, touches_any};
use crate::trace;

impl Engine {
    /// Proposes a command, and waits for the answer to the operation that it came from.
    pub(super) async fn write(&self, command: Command, deadline: Deadline) -> Result<answer::Reply, EngineError> {
        let (header, reply) = self.propose(command, deadline).await?;
        answer_to(header, reply)
    }

    /// Proposes a command and waits for what the state machine answers.
    pub(super) async fn propose(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<(Option<v1::ResponseHeader>, Reply), EngineError> {
        let event = self.audited_command(&command);
        let proposed = self.propose_unaudited(command, deadline).await;
        self.write_event(event, proposed.as_ref().map(|(header, _)| revision_of(header.as_ref())));
        proposed
    }

    pub(super) async fn propose_unaudited(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<(Option<v1::ResponseHeader>, Reply), EngineError> {
        #[cfg(feature = "fault-points")]
        let method = crate::engine::operation::method_of_command(&command);
        self.know_lease(&command, deadline).await?;
        let span = trace::propose();
        let encoded = self.prepare(command, trace::context(&span), &mut BytesMut::new())?;
        #[cfg(feature = "fault-points")]
        crate::faults::reached(crate::faults::BEFORE_PROPOSE, method).await?;
        let answer = self.commit(self.flow(), encoded, deadline).instrument(span).await?;
        #[cfg(feature = "fault-points")]
        crate::faults::reached(crate::faults::AFTER_COMMIT, method).await?;
        self.read_reply(answer)
    }

    /// Proposes an encoded command, and waits for the encoded answer. A plan that other plans of its log entry left no
    /// budget for is proposed once more, as the first one of an entry: that one has the whole budget.
    pub(super) async fn commit(&self, flow: Flow, command: Bytes, deadline: Deadline) -> Result<Bytes, EngineError> {
        if kv::has_increment(&command) {
            self.check_counter_support(deadline).await?;
            let needs = EntryNeeds { appliers: Appliers::KnowCounters, ..EntryNeeds::NOTHING };
            return self.commit_by(self.inner.consensus.propose_with(flow, command, needs), deadline).await;
        }
        if !is_newer(&command) {
            return self
                .commit_by(self.inner.consensus.propose_with(flow, command, EntryNeeds::NOTHING), deadline)
                .await;
        }
        let appliers = if is_change_of_users(&command) { Appliers::KnowUsers } else { Appliers::KnowPlans };
        let needs = EntryNeeds { appliers, first_place: false };
        let proposed = self.inner.consensus.propose_with(flow, command.clone(), needs);
        let answer = self.commit_by(proposed, deadline).await?;
        if !lacked_budget(&answer) {
            return Ok(answer);
        }
        let proposed = self.inner.consensus.propose_with(flow, command, EntryNeeds { first_place: true, ..needs });
        self.commit_by(proposed, deadline).await
    }

    async fn commit_by(
        &self,
        proposed: impl Future<Output = Result<Bytes, ProposeError>>,
        deadline: Deadline,
    ) -> Result<Bytes, EngineError> {
        if Deadline::now() >= deadline {
            return Err(deadline_exceeded(TURN));
        }
        self.wait_for_expiry_now(deadline).await?;
        match tokio::time::timeout_at(deadline, proposed).await {
            Ok(answer) => answer.map_err(|error| self.explain_propose(error)),
            Err(_) => Err(uncommitted()),
        }
    }

    /// As [`check_and_encode`](Self::check_and_encode), for a command that this node is to propose itself.
    #[inline]
    pub(super) fn prepare(
        &self,
        command: Command,
        trace: Option<v1::TraceContext>,
        buffer: &mut BytesMut,
    ) -> Result<Bytes, EngineError> {
        self.leave_denial_to_leader(self.check_and_encode(command, trace, buffer))
    }

    /// Checks a command, and encodes it for the log, with its trace context, into a part of `buffer`.
    pub(super) fn check_and_encode(
        &self,
        mut command: Command,
        trace: Option<v1::TraceContext>,
        buffer: &mut BytesMut,
    ) -> Result<Bytes, EngineError> {
        if !self.inner.config.leases_enabled && makes_lease(&command) {
            return Err(EngineError::LeasesDisabled);
        }
        sessions::complete(&mut command);
        let session = take_session(&mut command);
        let mut command = v1::Command { command: Some(command), session, ..v1::Command::default() };
        self.check_request_size(command.encoded_len())?;
        kv::validate(&command)?;
        // Before the quota, whose error tells whether a key exists.
        self.permit_command(&mut command)?;
        // Only the leader refuses: other members name the leader, whose store may have room.
        if self.is_full() && self.inner.consensus.role() == Role::Leader {
            self.refuse_growth(command.command.as_ref())?;
        }
        command.trace = trace;
        Ok(sessions::encode(command, buffer))
    }

    /// What the state machine answered, and the header that belongs to it.
    pub(super) fn read_reply(&self, answer: Bytes) -> Result<(Option<v1::ResponseHeader>, Reply), EngineError> {
        let reply = v1::CommandReply::decode(answer).map_err(|_| EngineError::Stopped)?;
        let header = self.header(Revision(reply.revision));
        match reply.reply {
            Some(Reply::Error(error)) => Err(self.rejected(error)),
            Some(reply) => Ok((header, reply)),
            None => Err(EngineError::Stopped),
        }
    }

    fn rejected(&self, error: v1::CommandError) -> EngineError {
        if let Some(denied) = Denied::from_wire(error.denial()) {
            return denied.into();
        }
        let outcome = match error.outcome() {
            v1::Outcome::Unspecified => v1::Outcome::NotApplied,
            outcome => outcome,
        };
        let code = i32::try_from(error.code).ok().and_then(ErrorCode::from_number).unwrap_or(ErrorCode::Internal);
        let revision = match code {
            ErrorCode::Compacted => Some(self.compacted()),
            ErrorCode::FutureRevision => Some(self.revision()),
            _ => None,
        };
        EngineError::Rejected { code, message: error.message, outcome, revision }
    }

    pub(super) fn explain_propose(&self, error: ProposeError) -> EngineError {
        availability::explain_propose(&self.inner.consensus, error)
    }
}

pub(super) fn revision_of(header: Option<&v1::ResponseHeader>) -> Revision {
    Revision(header.map_or(0, |header| header.revision))
}

/// Whether a plan was refused because other plans of its log entry left no budget for it.
fn lacked_budget(answer: &Bytes) -> bool {
    const REFUSAL_BYTES_MAX: usize = 512;
    if answer.len() > REFUSAL_BYTES_MAX {
        return false;
    }
    let code = ErrorCode::ResourceExhausted.number().unsigned_abs();
    let reply = v1::CommandReply::decode(answer.clone()).ok().and_then(|reply| reply.reply);
    matches!(reply, Some(Reply::Error(error)) if error.code == code)
}

/// The deadline passed, and the command may be in a log entry.
pub(super) fn uncommitted() -> EngineError {
    undecided("the write to be committed")
}

/// Whether a command opens a lease, or writes a key with a time to live.
fn makes_lease(command: &Command) -> bool {
    matches!(command, Command::LeaseGrant(_))
        || touches_any(command, |touch| {
            matches!(touch, Touch::Put { ttl_ms: 1.., .. } | Touch::Increment { ttl_ms: 1.., .. })
        })
}

/// Whether members of the first release would skip a command. Those that they know have the fields up to 15, which are
/// encoded before all others.
fn is_newer(command: &Bytes) -> bool {
    const FIRST_RELEASE_LAST: u32 = 15;
    first_field(command) > FIRST_RELEASE_LAST
}

/// Whether only members that know users can apply a command.
fn is_change_of_users(command: &Bytes) -> bool {
    const ACCESS: u32 = 21;
    first_field(command) == ACCESS
}

/// Which command it is: its field comes before all others.
fn first_field(command: &Bytes) -> u32 {
    prost::encoding::decode_key(&mut &command[..]).map_or(0, |(field, _)| field)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_the_first_release_would_skip_are_recognised() {
        let is_newer = |command: Command| {
            let trace = Some(v1::TraceContext::default());
            is_newer(&v1::Command { trace, ..v1::Command::from(command) }.encode_to_vec().into())
        };
        assert!(
            is_newer(Command::Plan(v1::Plan::default()))
                && is_newer(Command::Forget(v1::Forget { before: 7, raise: false }))
        );
        assert!(!is_newer(Command::Put(v1::PutRequest::default())) && !is_newer(Command::Tick(v1::Tick {})));
        let change = v1::Command::from(Command::Access(v1::AccessChange::default())).encode_to_vec().into();
        assert!(is_change_of_users(&change));
    }
}
