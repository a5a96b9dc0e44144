//! Requests of operators to a single node: comparing the members' states, and backups. These calls are rare and long,
//! so they do not use the pipeline, and are retried only for authentication.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::{ErrorCode, LogIndex, NodeId, v1};
use futures_util::{Stream, TryStreamExt};
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

use crate::client::Client;
use crate::connection::{Address, AuthChannel};
use crate::protocol::{Failure, Idempotency, Problem, stream_failure};
use crate::types::{Error, ErrorKind, Header, Outcome};

const CHECK: &str = "check";
const SNAPSHOT: &str = "snapshot";
const TOP: &str = "top";

/// The largest message: a piece and its envelope.
const PIECE_BYTES_MAX: usize = 4 << 20;

/// The result of the consistency check for one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CheckFinding {
    /// The member's state matches the cluster's.
    Same,
    /// The member's state differs from the cluster's. The member stops. If no majority agrees on a state, all
    /// members that contradict each other have this finding, none is `Same`, and none stops.
    Different,
    /// The member did not respond in time, or runs a different version.
    Unknown,
}

/// The result for one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberCheck {
    /// The member's node ID.
    pub id: NodeId,
    /// The result of the comparison.
    pub finding: CheckFinding,
    /// The hash of the member's state, or 0 if it is unknown.
    pub hash: u64,
}

/// The result of a consistency check across the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckResponse {
    /// The responding node, which is the leader.
    pub header: Header,
    /// Index of the log entry after which the states were compared.
    pub index: LogIndex,
    /// All members, by ID.
    pub members: Vec<MemberCheck>,
}

impl From<v1::CheckResponse> for CheckResponse {
    fn from(response: v1::CheckResponse) -> Self {
        let members = response.members.iter().map(|member| MemberCheck {
            id: NodeId(member.node_id),
            finding: match member.finding() {
                v1::CheckFinding::Same => CheckFinding::Same,
                v1::CheckFinding::Different => CheckFinding::Different,
                v1::CheckFinding::Unknown | v1::CheckFinding::Unspecified => CheckFinding::Unknown,
            },
            hash: member.hash,
        });
        Self {
            header: response.header.unwrap_or_default().into(),
            index: LogIndex(response.index),
            members: members.collect(),
        }
    }
}

/// A snapshot (backup) that is being downloaded. Dropping it cancels the download.
#[derive(Debug)]
pub struct Snapshot {
    pieces: tonic::Streaming<v1::SnapshotPiece>,
    /// The first piece, which was already read to learn the total size.
    first: Option<Bytes>,
    total_bytes: u64,
    address: Address,
}

impl Snapshot {
    /// Size of the backup, in bytes.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns the next chunk, or `None` at the end. The caller must verify that the backup is complete, as
    /// `d-engine snapshot inspect` does. It is safe to drop the future.
    ///
    /// # Errors
    /// Fails if the transfer fails. The chunks received so far are not a usable backup.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        self.try_next().await
    }
}

impl Stream for Snapshot {
    type Item = Result<Bytes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(first)));
        }
        let piece = ready!(Pin::new(&mut self.pieces).poll_next(cx));
        let failed = |status| failed(SNAPSHOT, &self.address, stream_failure(status));
        Poll::Ready(piece.map(|piece| piece.map(|piece| piece.data).map_err(failed)))
    }
}

impl Client {
    /// Checks the members for corruption: each member hashes its state after the same log entry. A member whose state
    /// differs from the majority's stops, so that it cannot serve wrong data.
    ///
    /// # Errors
    /// `Unavailable` or `NotLeader` if there is no leader, `DeadlineExceeded` after the call timeout.
    pub async fn check(&self) -> Result<CheckResponse, Error> {
        let members = self.members().await?;
        let leader = members.leader.ok_or_else(|| {
            Error::new(CHECK, ErrorKind::Unavailable, Outcome::NotApplied, "no leader is known to compare the states")
        })?;
        let timeout = self.call_timeout();
        let address = self.shared().address_of(CHECK, &leader.client_address)?;
        self.send_to_node(CHECK, &address, timeout, async |mut grpc: Grpc<AuthChannel>| {
            let mut request = tonic::Request::new(v1::CheckRequest {});
            request.set_timeout(timeout);
            let path = PathAndQuery::from_static("/d_engine.v1.Maintenance/Check");
            let codec = ProstCodec::<v1::CheckRequest, v1::CheckResponse>::default();
            grpc.unary(request, path, codec).await.map(|response| response.into_inner().into())
        })
        .await
    }

    /// Downloads a snapshot (backup) from the node at `address` (`host:port`), which need not be a known member. The
    /// snapshot is an archive, delivered in chunks, for `d-engine snapshot inspect` and `restore`. The node's state may
    /// be older than the leader's.
    ///
    /// # Errors
    /// `Unavailable` if the node cannot be reached, `ResourceExhausted` while it sends another backup.
    pub async fn snapshot(&self, address: &str) -> Result<Snapshot, Error> {
        let address = self.shared().address_of(SNAPSHOT, address)?;
        // The node may need some time for the first piece.
        let (pieces, first) = self
            .send_to_node(SNAPSHOT, &address, Duration::MAX, async |mut grpc: Grpc<AuthChannel>| {
                let path = PathAndQuery::from_static("/d_engine.v1.Maintenance/Snapshot");
                let codec = ProstCodec::<v1::SnapshotSaveRequest, v1::SnapshotPiece>::default();
                let request = tonic::Request::new(v1::SnapshotSaveRequest {});
                let mut pieces = grpc.server_streaming(request, path, codec).await?.into_inner();
                let first = pieces.message().await?.unwrap_or_default();
                Ok((pieces, first))
            })
            .await?;
        Ok(Snapshot { pieces, first: Some(first.data), total_bytes: first.total_bytes, address })
    }

    /// Waits until the node at `address` has applied every write that was committed before this call, and returns its
    /// revision. It uses the connection of [`snapshot`](Self::snapshot), so a TCP load balancer leads both to one node.
    /// Used by `d-engine snapshot save`.
    #[doc(hidden)]
    pub async fn pass_read_barrier(&self, address: &str) -> Result<u64, Error> {
        let (address, timeout) = (self.shared().address_of(SNAPSHOT, address)?, self.call_timeout());
        self.send_to_node(SNAPSHOT, &address, timeout, async |grpc: Grpc<AuthChannel>| {
            // Unlike a read of a key, this request is linearizable whatever read policy the node enforces.
            let path = PathAndQuery::from_static("/d_engine.v1.Access/Show");
            let codec = ProstCodec::<v1::ShowAccessRequest, v1::ShowAccessResponse>::default();
            let mut request = tonic::Request::new(v1::ShowAccessRequest::default());
            request.set_timeout(timeout);
            let response = grpc.max_decoding_message_size(usize::MAX).unary(request, path, codec).await?;
            Ok(response.into_inner().header.unwrap_or_default().revision)
        })
        .await
    }

    /// Makes the node at `address` measure its clients' traffic for `duration`. Used by `d-engine top`.
    #[doc(hidden)]
    pub async fn ask_top(&self, address: &str, duration: Duration) -> Result<v1::TopResponse, Error> {
        let address = self.shared().address_of(TOP, address)?;
        let duration_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let timeout = self.call_timeout().saturating_add(duration);
        self.send_to_node(TOP, &address, timeout, async |mut grpc: Grpc<AuthChannel>| {
            let path = PathAndQuery::from_static("/d_engine.v1.Clients/Top");
            let codec = ProstCodec::<v1::TopRequest, v1::TopResponse>::default();
            let request = tonic::Request::new(v1::TopRequest { duration_ms });
            grpc.unary(request, path, codec).await.map(tonic::Response::into_inner)
        })
        .await
    }

    /// Sends a request to one node.
    ///
    /// A client that authenticated while the node was slow to reach a quorum has a provisional token. The node rejects
    /// that as `Unavailable` until it has caught up, so such a rejection is retried within the call timeout.
    async fn send_to_node<T>(
        &self,
        operation: &'static str,
        address: &Address,
        timeout: Duration,
        send: impl AsyncFn(Grpc<AuthChannel>) -> Result<T, tonic::Status>,
    ) -> Result<T, Error> {
        let (shared, deadline, begun) = (self.shared(), self.deadline(timeout), Instant::now());
        let sending = async {
            let mut retries = 0;
            loop {
                let connection = shared.wait_for_connection(address, &deadline).await?;
                let mut grpc = Grpc::new(connection.channel.clone()).max_decoding_message_size(PIECE_BYTES_MAX);
                grpc.ready().await.map_err(|error| Failure::NotSent(Problem::of(&error)))?;
                match send(grpc).await.map_err(stream_failure) {
                    Err(rejection)
                        if matches!(rejection.code(), Some(ErrorCode::Unauthenticated | ErrorCode::Unavailable))
                            && shared.network.connections.can_log_in() =>
                    {
                        if shared.should_reauthenticate(&rejection) {
                            shared.network.log_in(address, &connection);
                        }
                        let pause = shared.backoff(retries);
                        if begun.elapsed() + pause >= self.call_timeout() {
                            return Err(rejection);
                        }
                        tokio::time::sleep(pause).await;
                        retries = retries.saturating_add(1);
                    }
                    answer => return answer,
                }
            }
        };
        let answer = shared.network.tasks.with_runtime(Box::pin(deadline.wait(sending))).await;
        let answer = answer.unwrap_or_else(|ended| Err(ended.failure(true, begun.elapsed())));
        answer.map_err(|failure| shared.explain(failed(operation, address, failure)))
    }
}

fn failed(operation: &'static str, address: &Address, failure: Failure) -> Error {
    failure.into_error(operation, Idempotency::NoSideEffects, address.as_str())
}
