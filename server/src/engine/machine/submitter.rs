//! Submits the commands and reads of an application's state machine (a [`Machine`]) on any member. The node itself does
//! the forwarding, retries and deduplication that a client does for the key-value store.
//!
//! The process has one session. A command is retried under the same sequence number until its deadline, on whichever
//! member leads, and the state machine applies it exactly once.
//!
//! A command may enter the log only after the [agreed version](super::version) has reached the version that it needs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{self, Consistency, Outcome};
use futures_util::FutureExt;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::{ANY_TERM, propose_locally, version};
use crate::consensus::{Consensus, FeatureLevel, ForwardHandler, Role};
use crate::engine::read::read_barrier;
use crate::engine::write::forwarding::{forward_error, is_transient_error, pause_before_retry};
use crate::engine::{Deadline, EngineError, ReadPolicy, WAITING_IN_QUEUE, availability, check_size, deadline_exceeded};
use crate::limits::FORWARD_RETRY_PAUSE;
use crate::state_machine::typed::format::{self, DecodedRequest, Reply, Request};
use crate::state_machine::{Machine, MachineVersions, codec};

/// Commands of one node that are in flight. Further ones wait, which keeps them within the session's window: the range
/// of sequence numbers whose responses the state machine caches.
const IN_FLIGHT_MAX: usize = 1024;
const _: () = assert!(IN_FLIGHT_MAX as u64 <= d_engine_proto::limits::SESSION_WINDOW_CALLS);

pub(crate) struct Submission {
    pub(crate) command: Bytes,
    /// The version of the state machine that the command needs: its [`Machine::required_version`].
    pub(crate) version: u32,
    /// If set, the command is applied only if this node appends it as the leader of this term. It is never forwarded.
    pub(crate) term: Option<u64>,
}

impl Submission {
    pub(crate) fn of<M: Machine>(command: &M::Command) -> Result<Self, EngineError> {
        let encoded = codec::encode_command(command).map_err(|error| {
            let message = format!("the command cannot be encoded and decoded again: {error}");
            EngineError::of(ErrorCode::InvalidArgument, Outcome::NotApplied, message)
        })?;
        Ok(Self { command: encoded.into(), version: M::required_version(command), term: None })
    }
}

pub(crate) struct Submitter {
    consensus: Consensus,
    read_policy: ReadPolicy,
    in_flight: Semaphore,
    /// The session that all commands of this process share; `None` before the first. Locked while one is opened.
    session: tokio::sync::Mutex<Option<Arc<Session>>>,
}

impl Submitter {
    pub(crate) fn new(consensus: Consensus, read_policy: ReadPolicy) -> Self {
        Self { consensus, read_policy, in_flight: Semaphore::new(IN_FLIGHT_MAX), session: None.into() }
    }

    /// Serves the commands that other members forward. `Consensus` owns the handler, so a handler that owned
    /// `Consensus` would be a reference cycle. Instead, `running_consensus` returns it until the node stops.
    pub(crate) fn install_forward_handler<M: Machine>(
        &self,
        running_consensus: impl Fn() -> Option<Consensus> + Send + Sync + 'static,
    ) {
        let node = self.consensus.node_id();
        let handler: ForwardHandler = Arc::new(move |request: Bytes, timeout: Duration| {
            let consensus = running_consensus();
            let proposed = async move {
                let stopping = || EngineError::Unavailable { node, reason: "it is shutting down".to_owned() };
                let consensus = consensus.ok_or_else(stopping)?;
                // Reject a command that this node cannot decode. Once in the log, it would stop this node and every
                // other node of the same version.
                let version_to_agree_on = format::decode_request::<M>(&request).map(|decoded| match decoded {
                    DecodedRequest::AgreeOnVersion(needed_version) => Some(needed_version),
                    DecodedRequest::OpenSession | DecodedRequest::Apply { .. } => None,
                });
                let version_to_agree_on = version_to_agree_on.map_err(|error| {
                    let message = format!("the leader, node {node}, cannot decode the command: {error}; upgrade it");
                    EngineError::of(ErrorCode::Unsupported, Outcome::NotApplied, message)
                })?;
                let deadline = Instant::now() + timeout;
                match version_to_agree_on {
                    Some(needed_version) => version::raise_agreed_version(&consensus, needed_version, deadline).await,
                    None => propose_locally(&consensus, request, ANY_TERM, deadline).await,
                }
            };
            let failed = |error: EngineError| Reply::failed(error.detail(), error.to_string()).encode_to_vec().into();
            proposed.map(move |reply| reply.unwrap_or_else(failed)).boxed()
        });
        // Feature levels describe the commands of the key-value store, so this cluster stays at the lowest.
        self.consensus.set_forward_handler(handler, || FeatureLevel::Base);
    }

    /// Submits a command, which is applied at most once. The outcome of an error covers all attempts.
    pub(crate) async fn submit(&self, submission: Submission, deadline: Deadline) -> Result<Reply, EngineError> {
        check_size(submission.command.len())?;
        let _permit =
            timeout_at(deadline, self.in_flight.acquire()).await.map_err(|_| deadline_exceeded(WAITING_IN_QUEUE))?;
        // The sequence number of an attempt that may have been applied, which every retry must reuse.
        //
        // While this is `None`, each retry takes a new number. The session's cache frees responses only below the
        // oldest pending number, so keeping the old number would keep later responses cached, and a full cache may be
        // why the attempt was rejected.
        let mut in_doubt: Option<Sequence> = None;
        let mut backoff = FORWARD_RETRY_PAUSE;
        loop {
            let error = match self.attempt(&submission, &mut in_doubt, deadline).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            let is_retryable = match error.code() {
                ErrorCode::ResourceExhausted => true,
                // A new session would not recognize the earlier attempt.
                ErrorCode::SessionExpired => in_doubt.is_none(),
                _ => is_transient_error(&error),
            };
            if !is_retryable || !pause_before_retry(&self.consensus, &mut backoff, deadline).await {
                return Err(self.final_error(error, in_doubt.is_some()));
            }
        }
    }

    /// Sends the command once, under the sequence number in `in_doubt` or else a new one. If this or an earlier attempt
    /// may have been applied although it failed, the number is left in `in_doubt` for the retry.
    async fn attempt(
        &self,
        Submission { command, version, term }: &Submission,
        in_doubt: &mut Option<Sequence>,
        deadline: Deadline,
    ) -> Result<Reply, EngineError> {
        let (was_in_doubt, term) = (in_doubt.is_some(), term.filter(|_| guard!("decision-term")));
        if let Some(term) = term
            && (self.consensus.term().get() != term || self.consensus.role() != Role::Leader)
        {
            let message = format!("the command was decided in term {term}, in which this node no longer leads");
            return Err(EngineError::of(ErrorCode::FailedPrecondition, Outcome::NotApplied, message));
        }
        // The command needs a higher version of the state machine than the members have agreed on. Commit that
        // agreement first, so that the command follows it in the log.
        if !was_in_doubt && *version > self.consensus.machine_versions().agreed {
            self.prepare(&Request::agree_on_version(*version), "its version", deadline).await?;
        }
        let sequence = match in_doubt.take() {
            Some(sequence) => sequence,
            None => self.session(deadline).await?.next_sequence(),
        };
        // `version` is set only in a request to raise the agreed version.
        let request = Request { call: Some(sequence.to_session_call()), command: command.clone(), version: 0 };
        let sent = self.send(&request, term, deadline).await;
        if let Err(error) = &sent {
            sequence.session.state.lock().has_expired |= error.code() == ErrorCode::SessionExpired;
            *in_doubt = (was_in_doubt || error.detail().outcome() != Outcome::NotApplied).then_some(sequence);
        }
        sent
    }

    async fn session(&self, deadline: Deadline) -> Result<Arc<Session>, EngineError> {
        let locked = timeout_at(deadline, self.session.lock()).await;
        let mut current = locked.map_err(|_| deadline_exceeded("a session to be opened"))?;
        if let Some(session) = current.as_ref().filter(|session| !session.state.lock().has_expired) {
            return Ok(session.clone());
        }
        // An empty request opens a session.
        let opened = self.prepare(&Request::default(), "its session", deadline).await?;
        // A new cluster's agreed version is 0. Try to raise it now, so that the first command already runs under the
        // version that this node supports. During a rolling upgrade the attempt fails, which is ignored.
        let MachineVersions { supported, agreed } = self.consensus.machine_versions();
        if supported > agreed {
            let _ = self.send(&Request::agree_on_version(supported), ANY_TERM, deadline).await;
        }
        Ok(current.insert(Arc::new(Session { id: opened.session, state: Mutex::default() })).clone())
    }

    /// Sends a request that must precede a command; `what` names its purpose. The command itself is not sent yet, so
    /// any error has the outcome `NotApplied`.
    async fn prepare(&self, request: &Request, what: &str, deadline: Deadline) -> Result<Reply, EngineError> {
        self.send(request, ANY_TERM, deadline).await.map_err(|error| match error.detail().outcome() {
            Outcome::NotApplied => error,
            _ => availability::unavailable(&self.consensus, format!("no quorum has confirmed {what}")),
        })
    }

    /// Sends a request to the leader, once.
    async fn send(&self, request: &Request, term: Option<u64>, deadline: Deadline) -> Result<Reply, EngineError> {
        let (consensus, timeout) = (&self.consensus, deadline.saturating_duration_since(Instant::now()));
        if timeout.is_zero() {
            return Err(deadline_exceeded(WAITING_IN_QUEUE));
        }
        let mut leader = consensus.leader_changes();
        let initial_leader = *leader.borrow();
        let leader_replaced =
            leader.wait_for(|leader| leader.is_some() && *leader != initial_leader).map(|changed| changed.is_ok());
        let sent = async {
            if consensus.role() != Role::Leader && term.is_none() {
                let forwarded = consensus.forward(request.to_bytes(), timeout).await;
                return forwarded.map_err(|error| forward_error(consensus, error));
            }
            // A request with a version asks to raise the agreed version, for which the leader first asks all members.
            match request.version {
                0 => propose_locally(consensus, request.to_bytes(), term, deadline).await,
                needed_version => version::raise_agreed_version(consensus, needed_version, deadline).await,
            }
        };
        let reply = tokio::select! {
            biased;
            reply = sent => reply?,
            // A hung leader would use up the time in which its successor can apply the command.
            true = leader_replaced => return Err(EngineError::LeadershipLost),
            () = self.until_node_stops() => return Err(EngineError::Stopped),
        };
        match Reply::decode(reply) {
            Ok(reply @ Reply { error: None, .. }) => Ok(reply),
            Ok(Reply { error: Some(v1::ForwardedError { detail: Some(detail), message }), .. }) => {
                Err(EngineError::from_detail(detail, message))
            }
            _ => Err(EngineError::unexpected_reply()),
        }
    }

    fn final_error(&self, error: EngineError, is_in_doubt: bool) -> EngineError {
        let error = match error.code() {
            // Callers need not know who leads.
            ErrorCode::NotLeader => availability::unavailable(&self.consensus, "no leader is known"),
            _ => error,
        };
        match error.detail().outcome() {
            Outcome::NotApplied if is_in_doubt => EngineError::of(
                error.code(),
                Outcome::Unknown,
                format!("{error}; an earlier attempt may have been applied"),
            ),
            _ => error,
        }
    }

    /// Whether this node's state may be read with this consistency, without waiting.
    pub(crate) fn is_readable(&self, consistency: Consistency) -> bool {
        match self.read_policy.choose(consistency) {
            Ok(Consistency::Eventual) => self.consensus.has_joined(),
            Ok(Consistency::Lease) => self.consensus.read_by_lease().is_some(),
            _ => false,
        }
    }

    /// Returns once this node's state may be read with this consistency. Retries through elections.
    pub(crate) async fn confirm_read(&self, consistency: Consistency, deadline: Deadline) -> Result<(), EngineError> {
        let mut policy = self.read_policy.choose(consistency)?;
        let mut backoff = FORWARD_RETRY_PAUSE;
        loop {
            match read_barrier(&self.consensus, policy, deadline).await {
                // Only the leader has a leader lease, so a follower falls back to a linearizable read.
                Err(EngineError::NotLeader { .. }) if policy == Consistency::Lease => {
                    policy = Consistency::Linearizable;
                }
                Err(error)
                    if is_transient_error(&error)
                        && pause_before_retry(&self.consensus, &mut backoff, deadline).await => {}
                Err(error) => return Err(error),
                Ok(_) => return availability::until_joined(&self.consensus, deadline).await,
            }
        }
    }

    /// Waits for something that needs this node's state machine to make progress.
    pub(crate) async fn wait_unless_stopped<T>(
        &self,
        progress: impl Future<Output = T>,
        deadline: Deadline,
    ) -> Result<T, EngineError> {
        tokio::select! {
            biased;
            done = timeout_at(deadline, progress) => done.map_err(|_| deadline_exceeded("the state machine")),
            () = self.until_node_stops() => Err(availability::unavailable(&self.consensus, "it is shutting down")),
        }
    }

    /// Waits until the node fails or shuts down: `failure` reports a normal shutdown too.
    pub(super) async fn until_node_stops(&self) {
        let _ = self.consensus.failure().wait_for(Option::is_some).await;
    }
}

struct Session {
    id: u64,
    state: Mutex<SessionState>,
}

#[derive(Default)]
struct SessionState {
    last: u64,
    /// The sequence numbers that may still be retried.
    pending: BTreeSet<u64>,
    has_expired: bool,
}

impl Session {
    fn next_sequence(self: Arc<Self>) -> Sequence {
        let mut state = self.state.lock();
        let number = state.last + 1;
        state.last = number;
        state.pending.insert(number);
        drop(state);
        Sequence { session: self, number }
    }
}

/// The sequence number of a command. Its response stays cached until this is dropped.
struct Sequence {
    session: Arc<Session>,
    number: u64,
}

impl Sequence {
    fn to_session_call(&self) -> v1::SessionCall {
        let oldest = self.session.state.lock().pending.first().copied().unwrap_or(self.number);
        v1::SessionCall { session: self.session.id, sequence: self.number, acknowledged_through: oldest - 1 }
    }
}

impl Drop for Sequence {
    fn drop(&mut self) {
        self.session.state.lock().pending.remove(&self.number);
    }
}
