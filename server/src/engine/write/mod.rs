//! The write path: every write is admitted (validated, authorized and checked against the quota), and then either
//! proposed to Raft or forwarded to the leader.
//!
//! ```text
//! unary gRPC, etcd, embedded ───► Engine::propose ──┐               ┌──► proposal ──► the proposer
//! a pipeline ──────────────► Pipeline::begin_write ─┼──► admission ─┤
//! a follower ───────────► Engine::commit_forwarded ─┘               └──► forwarding ──► the leader
//! ```

pub(super) mod admission;
mod any_member;
mod anywhere;
mod forwarded;
pub(super) mod forwarding;
pub(super) mod pacing;
mod proposal;
pub(super) mod quota;
mod sessions;
pub(super) mod stamps;

use std::sync::OnceLock;

use bytes::{Bytes, BytesMut};
use d_engine_proto::v1::{self, answer, command::Command, command_reply::Reply};
use d_engine_proto::{ErrorCause, ErrorCode, Revision};
use prost::Message;
use tracing::Instrument;

use crate::consensus::ProposeError;
use crate::engine::auth::audit::AuditEvent;
use crate::engine::operation::command_reply_to_response;
use crate::engine::{Deadline, Engine, EngineError, availability, timeout_with_unknown_outcome};
use crate::state_machine::kv::{Denied, HistoryError, KvError};
use crate::trace;
use admission::{AdmittedWrite, WriteSource};

/// A follower's handling of a leader-only request. After it has forwarded a write, the follower waits until the effects
/// can be read locally.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnFollower {
    /// The follower returns an error that names the leader.
    Redirect,
    /// The follower forwards the write once, and the client retries.
    Forward,
    /// The follower forwards the write, and retries as long as each failure proves that the write was not applied.
    /// etcd's clients expect that.
    ForwardAndRetry,
}

type HeaderAndReply = (Option<v1::ResponseHeader>, Reply);

impl Engine {
    pub(super) async fn write(
        &self,
        command: Command,
        on_follower: OnFollower,
        deadline: Deadline,
    ) -> Result<answer::Reply, EngineError> {
        let counter_key = incremented_key(&command);
        let (header, reply) = self.propose(command, on_follower, deadline).await?;
        command_reply_to_response(header, self.with_remaining_ttl(reply, header, counter_key.as_deref()))
    }

    /// Proposes a command, and waits for the reply of the state machine.
    pub(super) async fn propose(
        &self,
        command: Command,
        on_follower: OnFollower,
        deadline: Deadline,
    ) -> Result<HeaderAndReply, EngineError> {
        // Admission stores the audit event here, so that a write gets one audit line however many attempts it takes.
        let audit = OnceLock::new();
        let replied = match on_follower {
            OnFollower::Redirect => self.admit_and_commit(command, on_follower, &audit, deadline).await,
            _ => {
                // This member's permissions may be stale. After a denial it passes a read barrier, and tries once more.
                self.retry_denial_after_catch_up(deadline, || {
                    self.admit_and_commit(command.clone(), on_follower, &audit, deadline)
                })
                .await
            }
        };
        let mut event = audit.into_inner();
        if let (Some(event), Ok((_, reply))) = (&mut event, &replied) {
            event.add_effects(reply);
        }
        self.write_audit_event(event, replied.as_ref().map(|(header, _)| revision_of(header.as_ref())));
        // With `Forward`, retrying is left to the client, so the error must not suggest that this node is unhealthy: if
        // no leader has accepted the write, `Unavailable` becomes `NotLeader`.
        replied.map_err(|error| {
            if on_follower == OnFollower::Forward { self.forwarding_attempt_error(error, deadline) } else { error }
        })
    }

    /// Admits the command, and then proposes it here, or forwards it to the leader if `on_follower` allows that.
    async fn admit_and_commit(
        &self,
        command: Command,
        on_follower: OnFollower,
        audit: &OnceLock<Box<AuditEvent>>,
        deadline: Deadline,
    ) -> Result<HeaderAndReply, EngineError> {
        let (span, forwards) = (trace::propose(), on_follower != OnFollower::Redirect);
        let source =
            WriteSource::Caller { forwards, trace: trace::context(&span), audit, buffer: &mut BytesMut::new() };
        let write = self.wait_and_admit(command.into(), source, deadline).await?;
        let replied = if forwards {
            // Boxed, to keep the futures of other writes small.
            Box::pin(self.commit_on_leader(&write, on_follower, deadline)).instrument(span).await
        } else {
            self.decode_command_reply(self.commit(self.fair_queue_flow(), &write, deadline).instrument(span).await?)
        };
        match replied {
            Err(EngineError::Refused(KvError::History(HistoryError::NotStamped))) => {
                Box::pin(self.commit_with_stamp(write, on_follower, deadline)).await
            }
            replied => replied,
        }
    }

    /// Commits a write once more, because a history rule has entered the log between its admission and its entry.
    async fn commit_with_stamp(
        &self,
        mut write: AdmittedWrite,
        on_follower: OnFollower,
        deadline: Deadline,
    ) -> Result<HeaderAndReply, EngineError> {
        self.add_stamp(&mut write);
        if on_follower == OnFollower::Redirect {
            return self.decode_command_reply(self.commit(self.fair_queue_flow(), &write, deadline).await?);
        }
        self.commit_on_leader(&write, on_follower, deadline).await
    }

    pub(super) fn decode_command_reply(&self, answer: Bytes) -> Result<HeaderAndReply, EngineError> {
        let reply = v1::CommandReply::decode(answer).map_err(|_| EngineError::unexpected_reply())?;
        let header = self.header(Revision(reply.revision));
        match reply.reply {
            Some(Reply::Error(error)) => Err(self.command_error(error)),
            Some(reply) => Ok((header, reply)),
            None => Err(EngineError::unexpected_reply()),
        }
    }

    /// Converts the state machine's rejection of a command. If a revision was out of range, the error names the oldest
    /// or the newest revision that can be read.
    fn command_error(&self, error: v1::CommandError) -> EngineError {
        if let Some(denied) = Denied::from_wire(error.denial()) {
            return denied.into();
        }
        // The state machine encodes `NotApplied` by leaving the field unset.
        let outcome = match error.outcome() {
            v1::Outcome::Unspecified => v1::Outcome::NotApplied,
            outcome => outcome,
        };
        let code = i32::try_from(error.code).ok().and_then(ErrorCode::from_number).unwrap_or(ErrorCode::Internal);
        let revision = match code {
            // No other rejection of the state machine has this code.
            ErrorCode::Unavailable => return KvError::from(HistoryError::NotStamped).into(),
            ErrorCode::Compacted => Some(self.compacted()),
            ErrorCode::FutureRevision => Some(self.revision()),
            _ => None,
        };
        // A `CommandError` has no field for a cause, because it is part of the state that members compare.
        let is_too_large = code == ErrorCode::InvalidArgument && error.message == KvError::AnswerTooLarge.to_string();
        let cause = is_too_large.then_some(ErrorCause::ResponseTooLarge);
        EngineError::Rejected { code, message: error.message, outcome, revision, cause }
    }

    pub(super) fn propose_error(&self, error: ProposeError) -> EngineError {
        availability::propose_error(&self.inner.consensus, error)
    }
}

/// The key of an increment. It is copied, so that the message of the request can be freed.
pub(super) fn incremented_key(command: &Command) -> Option<Box<[u8]>> {
    let Command::Increment(increment) = command else { return None };
    Some(increment.key[..].into())
}

pub(super) fn revision_of(header: Option<&v1::ResponseHeader>) -> Revision {
    Revision(header.map_or(0, |header| header.revision))
}

/// The error of a write that timed out while its command may be in a log entry.
pub(super) fn commit_timeout_error() -> EngineError {
    timeout_with_unknown_outcome("the write to be committed")
}
