//! One attempt of a call: sends a request to one node, and classifies the response or the timeout. `call` and `retry`
//! decide whether another attempt follows.

use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::{DetailedStatus, ErrorCode, FORWARD_HEADER, TRACEPARENT, v1};
use futures_util::FutureExt;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataValue;
use tonic_prost::ProstCodec;

use super::deadline::{Deadline, WaitError};
use super::late::{LateReply, late_reply};
use super::observed::ObservedAttempt;
use super::shared::Shared;
use crate::connection::{
    Address, Connection, Expiry, Gate, GatedChannel, OperationHandle, Pipeline, REPLY_BYTES_MAX, ReceivedBytes, Reply,
    SUSPECT_AFTER, SubmitError,
};
use crate::protocol::{Failure, Problem, Unary, frame, transport_failure};
use crate::topology::Route;

const CANCEL_TIMEOUT: Duration = Duration::from_millis(100);
/// How often a request is retried with a new token. A node that rejects this many in a row accepts none, as behind a
/// proxy that removes tokens.
const REAUTH_RETRIES_MAX: u32 = 4;

fn check_may_send(request: &impl Unary, connection: &Connection) -> Result<(), Failure> {
    if request.has_password() { connection.channel.check_may_send_secrets() } else { Ok(()) }
}

impl Shared {
    /// Sends a request to one node, once, over the connection's pipeline if both sides support it. `now` is the start
    /// of the attempt. `late` is set if a response may still follow the failure.
    pub(super) async fn attempt<R: Unary>(
        self: &Arc<Self>,
        target: Target<'_>,
        request: &R,
        deadline: &Deadline<'_>,
        now: Instant,
        observed: &ObservedAttempt<'_>,
        late: &mut Option<LateReply<R::Reply>>,
    ) -> Result<R::Reply, Failure> {
        if !self.settings.pipelined {
            return self.attempt_unary(target, request.clone(), deadline, observed.trace(), late).boxed().await;
        }
        let address = &target.route.address;
        let trace = observed.trace();
        let operation = || frame::operation(request, request.encoded_len(), trace.as_ref(), target.forward);
        let expiry = target.expiry(deadline);
        let submitted = match &target.route.connection {
            Some(connection) => {
                check_may_send(request, connection)?;
                Pipeline::submit(&self.network, address, Arc::clone(connection), operation(), now, expiry)
            }
            None => Err(SubmitError::Closed),
        };
        let submitted = match submitted {
            Ok(submitted) => Some(submitted),
            Err(SubmitError::Unary) => None,
            Err(SubmitError::Closed) => {
                Box::pin(self.submit_on_new_connection(address, request, operation, deadline, now, expiry)).await?
            }
        };
        let Some(mut submitted) = submitted else {
            return self.attempt_unary(target, request.clone(), deadline, observed.trace(), late).boxed().await;
        };
        let reply = if deadline.can_be_cancelled() || !self.network.tasks.is_current_runtime() {
            Box::pin(self.reply_or_interrupt(&mut submitted, deadline)).await
        } else {
            submitted.reply().await
        };
        let mut answer = R::Reply::default();
        match target.read_reply::<R>(&mut answer, reply, now) {
            Some(Ok(())) => Ok(answer),
            Some(Err(failure)) => {
                self.repair_connection(address, &submitted.connection, submitted.received_bytes, &failure).await;
                *late = late_reply::<R>(submitted);
                Err(failure)
            }
            None => self.attempt_unary(target, request.clone(), deadline, observed.trace(), late).boxed().await,
        }
    }

    /// Submits an operation to the pipeline of a new connection; `None` if the node has no pipeline.
    async fn submit_on_new_connection(
        self: &Arc<Self>,
        address: &Address,
        request: &impl Unary,
        operation: impl Fn() -> Vec<u8>,
        deadline: &Deadline<'_>,
        now: Instant,
        expiry: Expiry,
    ) -> Result<Option<OperationHandle>, Failure> {
        self.routes.clear();
        // If the pipeline has ended in the meantime, the next connection has a new pipeline. If the new pipeline also
        // ends at once, the node is at fault.
        for _ in 0..2 {
            let connection = self.connection(address, deadline, now).await?;
            check_may_send(request, &connection)?;
            match Pipeline::submit(&self.network, address, connection, operation(), now, expiry) {
                Ok(submitted) => return Ok(Some(submitted)),
                Err(SubmitError::Unary) => return Ok(None),
                Err(SubmitError::Closed) => {}
            }
        }
        Err(Failure::NotSent(Problem::text("the connection closed twice before the request could be sent")))
    }

    pub(super) async fn connection(
        &self,
        address: &Address,
        deadline: &Deadline<'_>,
        started: Instant,
    ) -> Result<Arc<Connection>, Failure> {
        if let Some(connection) = self.network.connections.ready(address) {
            return Ok(connection);
        }
        match deadline.wait(self.network.connections.get(address)).await {
            Ok(connected) => connected,
            Err(ended) => Err(match self.network.connections.unresolved(address) {
                Some(problem) if ended == WaitError::Deadline => Failure::NotSent(problem),
                _ => ended.failure(false, started.elapsed()),
            }),
        }
    }

    /// Like [`connection`](Self::connection), but waits for a slow handshake, because the request is for this node
    /// only.
    pub(crate) async fn wait_for_connection(
        &self,
        address: &Address,
        deadline: &Deadline<'_>,
    ) -> Result<Arc<Connection>, Failure> {
        // Keeps the connection to an address that is neither an endpoint nor a member's.
        let _in_use = Target::begin(self, self.route(address));
        let (started, mut overdue) = (Instant::now(), None);
        loop {
            let may_connect = || Instant::now() < deadline.at && self.network.connections.may_connect(address);
            match self.connection(address, deadline, started).await {
                Err(failure @ Failure::NotSent(_)) if may_connect() && !self.closed().is_cancelled() => {
                    overdue = Some(failure);
                }
                Err(failure @ Failure::TimedOut { .. }) => return Err(overdue.unwrap_or(failure)),
                connected => return connected,
            }
        }
    }

    /// Sends a request to one node as a unary call. It is resent only after the client has authenticated again.
    pub(crate) async fn send_to_node<R: Unary>(
        &self,
        address: &Address,
        request: R,
        deadline: &Deadline<'_>,
        trace: Option<v1::TraceContext>,
    ) -> Result<R::Reply, Failure> {
        let mut retries = 0;
        loop {
            let target = Target::begin(self, self.route(address));
            let answer = self.attempt_unary(target, request.clone(), deadline, trace.clone(), &mut None).await;
            if retries == REAUTH_RETRIES_MAX
                || !answer.as_ref().is_err_and(|failure| self.should_reauthenticate(failure))
            {
                return answer;
            }
            retries += 1;
        }
    }

    /// Whether the request may succeed once the client has authenticated again. The next attempt waits for the new
    /// token.
    pub(crate) fn should_reauthenticate(&self, failure: &Failure) -> bool {
        failure.is_rejected_with(ErrorCode::Unauthenticated) && self.network.connections.can_log_in()
    }

    async fn attempt_unary<R: Unary>(
        &self,
        target: Target<'_>,
        request: R,
        deadline: &Deadline<'_>,
        trace: Option<v1::TraceContext>,
        late: &mut Option<LateReply<R::Reply>>,
    ) -> Result<R::Reply, Failure> {
        let started = Instant::now();
        let connection = self.connection(&target.route.address, deadline, started).await?;
        check_may_send(&request, &connection)?;
        let received_bytes = connection.received_bytes();
        let gate = Arc::new(Gate::default());
        let channel = GatedChannel { channel: connection.channel.clone(), gate: Arc::clone(&gate) };
        let mut exchange = Box::pin(exchange(channel, request, target.expiry(deadline).node, trace, target.forward));
        let answer = tokio::select! {
            answer = &mut exchange => answer,
            () = self.refresh_until(deadline.at) => {
                let after = deadline.at.saturating_duration_since(started);
                let failure = Failure::TimedOut { sent: !gate.close(), after };
                target.penalize(&failure, started);
                self.repair_connection(&target.route.address, &connection, received_bytes, &failure).await;
                let classified = move |status| classify(status, &gate, after);
                *late = Some(exchange.map(|answer| Some(answer.map_err(classified))).boxed());
                return Err(failure);
            }
            () = self.closed().cancelled() => return Err(Failure::Closed { sent: !gate.close() }),
            () = deadline.cancelled() => return Err(Failure::Cancelled { sent: !gate.close() }),
        };
        match answer {
            Ok(reply) => {
                connection.note_response(started.elapsed());
                target.answered(R::header(&reply), started.elapsed()).map(|()| reply)
            }
            Err(status) => {
                let failure = classify(status, &gate, started.elapsed());
                target.penalize(&failure, started);
                if matches!(failure, Failure::NotSent(_) | Failure::Lost(_)) {
                    self.network.connections.discard(&target.route.address, &connection);
                }
                // The failure may be a timeout, too, if the transport's own timer fired first.
                self.repair_connection(&target.route.address, &connection, received_bytes, &failure).await;
                Err(failure)
            }
        }
    }

    /// Waits for the reply to an operation whose caller may cancel it, or runs on another runtime than the client. That
    /// runtime's timer then enforces the deadline, as the client's runtime may not be running.
    pub(crate) async fn reply_or_interrupt(&self, submitted: &mut OperationHandle, deadline: &Deadline<'_>) -> Reply {
        let begun = Instant::now();
        let ended = if self.network.tasks.is_current_runtime() {
            tokio::select! {
                biased;
                reply = submitted.reply() => return reply,
                () = deadline.cancelled() => WaitError::Cancelled,
            }
        } else {
            let mut reply = deadline.wait(submitted.reply()).await;
            if matches!(reply, Err(WaitError::Deadline))
                && submitted.connection.received_bytes() != submitted.received_bytes
            {
                // Bytes have arrived, so the client's runtime is running. That runtime times the attempt out itself,
                // unless the response is still being received.
                reply = deadline.of_call().wait(submitted.reply()).await;
            }
            match reply {
                Ok(reply) => return reply,
                Err(ended) => ended,
            }
        };
        if submitted.withdraw() {
            return Reply::Failed(ended.failure(false, begun.elapsed()));
        }
        let failed = Reply::Failed(ended.failure(true, begun.elapsed()));
        if ended != WaitError::Cancelled {
            return failed;
        }
        submitted.cancel();
        let last_reply = Box::pin(async { tokio::time::timeout(CANCEL_TIMEOUT, submitted.reply()).await });
        self.network.tasks.with_runtime(last_reply).await.unwrap_or(failed)
    }

    /// Repairs the connection of a failed attempt if it caused the failure: discards it if nothing at all was received
    /// for long enough, and authenticates again if the node rejected the token. The silences of several short attempts
    /// add up. `received_bytes` is the connection's count at the start of this attempt.
    pub(crate) async fn repair_connection(
        &self,
        address: &Address,
        connection: &Connection,
        received_bytes: ReceivedBytes,
        failure: &Failure,
    ) {
        if failure.is_rejected_with(ErrorCode::Unauthenticated) {
            self.network.log_in(address, connection);
        }
        let Failure::TimedOut { after, .. } = failure else { return };
        // If this whole process was paused, the client must first read the bytes that have arrived in the meantime.
        tokio::task::yield_now().await;
        if connection.is_dead(received_bytes, *after) {
            tracing::debug!(%address, ?after, "closing an unresponsive connection");
            self.network.connections.discard(address, connection);
        }
    }

    pub(crate) fn record_answer(
        &self,
        address: &Address,
        header: Option<&v1::ResponseHeader>,
        latency: Duration,
    ) -> Result<(), Failure> {
        let header = header.copied().unwrap_or_default();
        let mut state = self.state.lock();
        state.topology.record_answer(address, &header, latency).map_err(|wrong| Failure::WrongCluster(wrong.0))?;
        state.note_response();
        Ok(())
    }

    /// Waits until the deadline, and requests a refresh of the member list as long as the answer is overdue.
    async fn refresh_until(&self, deadline: Instant) {
        loop {
            let suspect_at = Instant::now() + SUSPECT_AFTER;
            if suspect_at >= deadline {
                return tokio::time::sleep_until(deadline).await;
            }
            tokio::time::sleep_until(suspect_at).await;
            self.network.refresh_requested.notify_one();
        }
    }
}

/// Sends the request and waits for the answer. Without `forward`, a follower names the leader instead of forwarding.
async fn exchange<R: Unary>(
    channel: GatedChannel,
    request: R,
    deadline: Instant,
    trace: Option<v1::TraceContext>,
    forward: bool,
) -> Result<R::Reply, tonic::Status> {
    let mut grpc = Grpc::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
    grpc.ready().await.map_err(|error| tonic::Status::unavailable(Problem::of(&error).message))?;
    let mut request = tonic::Request::new(request);
    request.set_timeout(deadline.saturating_duration_since(Instant::now()));
    if !forward {
        request.metadata_mut().insert(FORWARD_HEADER, MetadataValue::from_static("false"));
    }
    if let Some(header) = trace.and_then(|trace| trace.to_traceparent()?.parse().ok()) {
        request.metadata_mut().insert(TRACEPARENT, header);
    }
    let codec = ProstCodec::<R, R::Reply>::default();
    let reply = grpc.unary(request, PathAndQuery::from_static(R::PATH), codec).await?;
    Ok(reply.into_inner())
}

/// Classifies a gRPC status by whether the request was certainly not sent, timed out, or got a server error.
fn classify(status: tonic::Status, gate: &Gate, after: Duration) -> Failure {
    if let Some(detailed) = DetailedStatus::from_status(&status) {
        return Failure::ServerError(Box::new(detailed));
    }
    let sent = !gate.close();
    if status.code() == tonic::Code::DeadlineExceeded || is_timeout(&status) {
        return Failure::TimedOut { sent, after };
    }
    if !sent {
        return Failure::NotSent(Problem::of_status(status));
    }
    transport_failure(status)
}

/// Whether the transport's own timer, set to the same deadline, ended the attempt.
fn is_timeout(status: &tonic::Status) -> bool {
    let mut next = std::error::Error::source(status);
    while let Some(source) = next {
        if source.is::<tonic::TimeoutExpired>() {
            return true;
        }
        next = source.source();
    }
    // A timeout of the server's transport can be recognized only by its text.
    status.code() == tonic::Code::Cancelled && status.message() == "Timeout expired"
}

/// The node of one attempt. The attempt counts as in flight until this is dropped.
pub(crate) struct Target<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) route: Arc<Route>,
    forward: bool,
    /// Whether the node may work on the request until the call ends, even after the attempt has timed out.
    outlives_attempt: bool,
}

impl<'a> Target<'a> {
    pub(crate) fn begin(shared: &'a Shared, route: Arc<Route>) -> Self {
        route.stats.begin();
        Self { shared, route, forward: false, outlives_attempt: false }
    }

    pub(crate) fn forwarding(mut self, forward: bool) -> Self {
        self.forward = forward;
        self
    }

    pub(super) fn outliving_attempt(mut self, outlives_attempt: bool) -> Self {
        self.outlives_attempt = outlives_attempt;
        self
    }

    fn expiry(&self, deadline: &Deadline<'_>) -> Expiry {
        let (attempt, call) = (deadline.at, deadline.call_ends);
        Expiry { attempt, node: if self.outlives_attempt { call } else { attempt }, call }
    }

    /// Decodes the reply to an operation that began at `begun` into `answer`, which is empty. Returns `None` if the
    /// node needs a unary call instead.
    pub(crate) fn read_reply<R: Unary>(
        &self,
        answer: &mut R::Reply,
        reply: Reply,
        begun: Instant,
    ) -> Option<Result<(), Failure>> {
        let result = match reply {
            Reply::Answer(bytes, at) => frame::reply::<R>(answer, &bytes)
                .and_then(|()| self.answered(R::header(answer), at.saturating_duration_since(begun))),
            Reply::Failed(failure) => Err(failure),
            Reply::Unary => return None,
        };
        if let Err(failure) = &result {
            self.penalize(failure, begun);
        }
        Some(result)
    }

    /// Penalizes a node by the time that a failed attempt waited for it. This also applies to a node that lags behind
    /// the requested revision: it still returns the member list quickly, so it would otherwise stay the nearest node,
    /// and every read would wait for it first.
    fn penalize(&self, failure: &Failure, begun: Instant) {
        let wait = match failure {
            Failure::TimedOut { after, .. } => *after,
            _ if failure.code() == Some(ErrorCode::Behind) => begun.elapsed(),
            _ => return,
        };
        let stats = &self.route.stats;
        if stats.penalize(wait) {
            self.shared.network.tasks.spawn_until_closed(Arc::clone(stats).clear_penalty());
        }
    }

    fn answered(&self, header: Option<&v1::ResponseHeader>, latency: Duration) -> Result<(), Failure> {
        if header.is_some_and(|header| self.route.record_if_expected(header, latency)) {
            return Ok(());
        }
        self.shared.record_answer(&self.route.address, header, latency)
    }
}

impl Drop for Target<'_> {
    fn drop(&mut self) {
        self.route.stats.end();
    }
}
