//! A stream that forwards requests to the leader of one term. Responses return as soon as they are ready, in any order.
//!
//! Each request is sent once. When the stream breaks, the outcome of the requests without a response is unknown.

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1;
use d_engine_proto::v1::peer_client::PeerClient;
use futures_util::future::poll_immediate;
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Status};

use crate::consensus::election::LeaderInfo;
use crate::limits::FORWARDED_WAITING_MAX;

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ForwardError {
    /// No leader accepted the request, so it was certainly not executed.
    #[error("{0}")]
    NotTaken(String),
    /// The request may have been executed, or may still be.
    #[error("{0}")]
    Unanswered(String),
}

type ForwardResult = Result<Bytes, ForwardError>;

/// The stream to one leader. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Forwarder {
    queue: mpsc::Sender<v1::ForwardRequest>,
    pending: Arc<Mutex<PendingRequests>>,
}

#[derive(Debug, Default)]
struct PendingRequests {
    last_number: u64,
    callers: HashMap<u64, oneshot::Sender<ForwardResult>>,
    has_ended: bool,
}

impl Forwarder {
    /// Opens the stream, which ends when `leader` changes.
    pub(crate) fn start(
        client: PeerClient<Channel>,
        route: v1::Route,
        leader: watch::Receiver<Option<LeaderInfo>>,
    ) -> Self {
        let (queue, outgoing) = mpsc::channel(FORWARDED_WAITING_MAX);
        let pending = Arc::default();
        tokio::spawn(dispatch_responses(
            client,
            coalesce_packets(requests_until_leader_changes(route, outgoing, leader)),
            Arc::clone(&pending),
        ));
        Self { queue, pending }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.pending.lock().has_ended
    }

    pub(crate) async fn forward(&self, call: Bytes, timeout: Duration) -> ForwardResult {
        let timeout_us = u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX);
        let sending = async {
            let slot = self.queue.reserve().await.map_err(|_| not_sent())?;
            // No `await` from here to `send`, so that every request that waits for a response was sent.
            let (caller, response) = oneshot::channel();
            let number = self.pending.lock().add(caller).ok_or_else(not_sent)?;
            // Only the first message of the stream has a route.
            slot.send(v1::ForwardRequest { route: None, timeout_us, call, number });
            response.await.unwrap_or_else(|_| Err(not_sent()))
        };
        let timed_out = || ForwardError::Unanswered(format!("the request timed out after {timeout:?}"));
        tokio::time::timeout(timeout, sending).await.unwrap_or_else(|_| Err(timed_out()))
    }
}

fn not_sent() -> ForwardError {
    ForwardError::NotTaken("the connection to the leader has just closed".to_owned())
}

impl PendingRequests {
    fn add(&mut self, caller: oneshot::Sender<ForwardResult>) -> Option<u64> {
        if self.has_ended {
            return None;
        }
        self.last_number += 1;
        self.callers.insert(self.last_number, caller);
        Some(self.last_number)
    }
}

/// The messages of the stream: the route first, then the requests. A request that is already queued is sent even if the
/// leader has changed. The former leader rejects it, so it is certainly not executed.
fn requests_until_leader_changes(
    route: v1::Route,
    queue: mpsc::Receiver<v1::ForwardRequest>,
    leader: watch::Receiver<Option<LeaderInfo>>,
) -> impl Stream<Item = v1::ForwardRequest> {
    let header = v1::ForwardRequest { route: Some(route), ..v1::ForwardRequest::default() };
    let rest = stream::unfold((queue, leader), |(mut queue, mut leader)| async move {
        let next = tokio::select! {
            biased;
            next = queue.recv() => next,
            _ = leader.changed() => {
                queue.close();
                queue.recv().await
            }
        };
        next.map(|call| (call, (queue, leader)))
    });
    stream::once(std::future::ready(header)).chain(rest)
}

/// Yields to the other ready tasks before a message is sent, so that their messages share its packet. Otherwise Tokio
/// runs the connection's task first, and each message costs both members a system call.
pub(crate) fn coalesce_packets<S: Stream>(messages: S) -> impl Stream<Item = S::Item> {
    stream::unfold(Box::pin(messages), |mut messages| async move {
        if let Some(ready) = poll_immediate(messages.next()).await {
            return Some((ready?, messages));
        }
        let first = messages.next().await?;
        tokio::task::yield_now().await;
        Some((first, messages))
    })
    .fuse()
}

async fn dispatch_responses(
    mut client: PeerClient<Channel>,
    requests: impl Stream<Item = v1::ForwardRequest> + Send + 'static,
    pending: Arc<Mutex<PendingRequests>>,
) {
    let end_error = match client.forward(requests).await {
        Ok(responses) => {
            let mut responses = responses.into_inner();
            loop {
                match responses.message().await {
                    Ok(Some(v1::ForwardResponse { number, answer })) => {
                        let caller = pending.lock().callers.remove(&number);
                        let _ = caller.map(|caller| caller.send(Ok(answer)));
                    }
                    Ok(None) => break ForwardError::Unanswered("it closed the connection".to_owned()),
                    Err(status) => break ForwardError::Unanswered(status.message().to_owned()),
                }
            }
        }
        Err(status) if was_never_accepted(&status) => ForwardError::NotTaken(status.message().to_owned()),
        Err(status) => ForwardError::Unanswered(status.message().to_owned()),
    };
    let unanswered = {
        let mut pending = pending.lock();
        pending.has_ended = true;
        std::mem::take(&mut pending.callers)
    };
    for caller in unanswered.into_values() {
        let _ = caller.send(Err(end_error.clone()));
    }
}

/// Whether no request can have been executed: there was no connection, or the other node rejected the whole stream.
fn was_never_accepted(status: &Status) -> bool {
    if matches!(status.code(), Code::FailedPrecondition | Code::Unimplemented) {
        return true;
    }
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn concurrent_messages_are_coalesced() {
        let connection = tokio::spawn(async {
            let (sender, receiver) = mpsc::channel(20);
            for number in 0..20 {
                let sender = sender.clone();
                tokio::spawn(async move { sender.send(number).await });
            }
            std::pin::pin!(coalesce_packets(ReceiverStream::new(receiver)).ready_chunks(100)).next().await
        });
        assert_eq!(connection.await.unwrap().unwrap().len(), 20);
    }
}
