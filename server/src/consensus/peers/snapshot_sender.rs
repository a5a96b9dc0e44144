//! Sends a snapshot to one member, resuming where an earlier attempt stopped.

use std::collections::VecDeque;
use std::sync::Arc;

use d_engine_proto::v1;
use d_engine_proto::v1::snapshot_request::Part;
use d_engine_proto::v1::snapshot_response::Result as ResponseKind;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::links::{ConnectionClass, max_transfer_time, with_timeout};
use super::predecessor::snapshot_response_vote;
use super::raft_network::RaftNetwork;
use super::wire::{vote_from_wire, vote_to_wire};
use crate::consensus::snapshots::{OutgoingSnapshot, Snapshot};
use crate::consensus::types::RaftVote;
use crate::limits::{SNAPSHOT_CHUNK_BYTES, SNAPSHOT_CHUNKS_IN_FLIGHT_MAX};

/// How long the receiver may take to store a chunk that has arrived, in multiples of the base timeout between members.
/// Storing a chunk may include the fsync of a large file.
const WRITE_TIMEOUT_FACTOR: u32 = 10;
/// How long the receiver may take to accept a transfer, in the same unit. Includes the round trips of a new connection.
const OPEN_TIMEOUT_FACTOR: u32 = 10;

/// Sends the chunks that the receiver does not have yet, with a bounded number in flight. Returns this leader's `vote`
/// once the receiver has installed the snapshot, or the receiver's higher vote.
pub(super) async fn send_snapshot(
    network: &RaftNetwork,
    route: v1::Route,
    address: &str,
    vote: RaftVote,
    snapshot: Arc<Snapshot>,
) -> Result<RaftVote, Status> {
    let base_timeout = network.peers.links.base_timeout;
    let manifest = snapshot.manifest().encode();
    let begin = v1::SnapshotBegin {
        route: Some(route),
        vote: Some(vote_to_wire(&vote)),
        manifest_crc32c: crc32c::crc32c(&manifest),
        manifest: manifest.into(),
        state_machine: network.peers.local.state_machine_name.to_owned(),
    };
    let (requests, request_queue) = mpsc::channel(1 + SNAPSHOT_CHUNKS_IN_FLIGHT_MAX);
    let decode_final_vote =
        |returned| vote_from_wire(Some(returned)).map(|returned| snapshot_response_vote(vote, returned));
    let peer_ended = || Status::unavailable("the peer ended the snapshot transfer");
    requests.send(v1::SnapshotRequest { part: Some(Part::Begin(begin)) }).await.map_err(|_| peer_ended())?;
    // A separate connection, which closes with the transfer: an idle connection would be pinged forever.
    let mut client = network.peers.links.open_dedicated(address, ConnectionClass::Snapshot)?.client();
    let mut responses =
        with_timeout(OPEN_TIMEOUT_FACTOR * base_timeout, client.snapshot(ReceiverStream::new(request_queue)))
            .await?
            .into_inner();
    let mut progress = network.catch_ups.begin_transfer(route.to, snapshot.position().index.get());
    // No timeout: the receiver may have to checksum the files that it already has.
    let resume = match responses.message().await?.and_then(|response| response.result) {
        Some(ResponseKind::Resume(resume)) => resume,
        Some(ResponseKind::Done(vote)) => {
            progress.record_installed();
            return decode_final_vote(vote);
        }
        _ => {
            return Err(Status::internal("the peer did not send the position at which to start the snapshot transfer"));
        }
    };
    tracing::info!(to = route.to, file = resume.file, offset = resume.offset, "sending a snapshot");
    // Reads the remaining chunks. `None` once all are sent, or the receiver has ended the transfer.
    let mut unsent = Some(OutgoingSnapshot::new(Arc::clone(&snapshot), resume));
    progress.record_received_up_to(resume.file, resume.offset);
    // The file of each unacknowledged chunk, and the offset at which the chunk ends.
    let mut in_flight = VecDeque::new();
    loop {
        while in_flight.len() < SNAPSHOT_CHUNKS_IN_FLIGHT_MAX
            && let Some(mut outgoing) = unsent.take()
        {
            let read_task = crate::work::spawn_blocking(
                network.file_io_gate.unless_closed(move || (outgoing.next_chunk(), outgoing)),
            );
            let read_result = read_task.await.map_err(|error| Status::internal(error.to_string()))?;
            let (chunk, outgoing) = read_result.map_err(|stopped| Status::unavailable(stopped.to_string()))?;
            let unreadable =
                |error| Status::data_loss(format!("the sender, member {}, has a problem: {error}", route.from));
            let Some(chunk) = chunk.map_err(unreadable)? else { break };
            network.metrics.snapshot_sent(chunk.data.len());
            in_flight.push_back((chunk.file, chunk.offset + chunk.data.len() as u64));
            // If the receiver has ended the transfer, its responses say why.
            if requests.send(v1::SnapshotRequest { part: Some(Part::Chunk(chunk)) }).await.is_ok() {
                unsent = Some(outgoing);
            }
        }
        let response = if !in_flight.is_empty() {
            let transfer_time = max_transfer_time(SNAPSHOT_CHUNK_BYTES, network.peers.links.peer_count());
            with_timeout(WRITE_TIMEOUT_FACTOR * base_timeout + transfer_time, responses.message()).await?
        } else {
            // The receiver is installing the snapshot. If the receiver is gone, the connection's pings detect that.
            responses.message().await?
        };
        match response.and_then(|response| response.result) {
            Some(ResponseKind::Written(_)) => {
                if let Some((file, offset)) = in_flight.pop_front() {
                    progress.record_received_up_to(file, offset);
                }
                network.peers.table.update(route.to, |peer| peer.is_storing_snapshot = true);
            }
            Some(ResponseKind::Done(vote)) => {
                progress.record_installed();
                return decode_final_vote(vote);
            }
            _ => return Err(peer_ended()),
        }
    }
}
