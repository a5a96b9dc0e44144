//! Receives the snapshot that a leader sends, and installs it.

use std::sync::Arc;

use d_engine_common::reached;
use d_engine_proto::v1;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::sync::mpsc;
use tonic::{Code, Status, Streaming};

use super::{PeerService, unavailable_status};
use crate::consensus::log::to_raft_snapshot;
use crate::consensus::peers::predecessor::snapshot_response_vote;
use crate::consensus::peers::wire::vote_from_wire;
use crate::consensus::snapshots::{Manifest, ReceiveError};
use crate::consensus::types::RaftVote;
use crate::limits::SNAPSHOT_CHUNKS_IN_FLIGHT_MAX;
use crate::state_machine::are_state_machines_compatible;

impl PeerService {
    /// Receives a snapshot and installs it. Ends early if the leader disconnects, and keeps the data received so far.
    /// Returns the vote for the final response: the leader's own vote means success, and a higher vote deposes it.
    pub(super) async fn receive_snapshot(
        &self,
        mut requests: Streaming<v1::SnapshotRequest>,
        responses: &mpsc::Sender<Result<v1::SnapshotResponse, Status>>,
    ) -> Result<RaftVote, Status> {
        use v1::snapshot_request::Part;
        use v1::snapshot_response::Result as ResponseKind;

        let disconnected = |_| Status::cancelled("the leader has disconnected");
        let to_response = |result| Ok(v1::SnapshotResponse { result: Some(result) });
        let Some(Part::Begin(begin)) = requests.message().await?.and_then(|request| request.part) else {
            return Err(Status::invalid_argument("a snapshot transfer must begin with a manifest"));
        };
        self.check_route(begin.route.as_ref(), begin.vote.map(|vote| vote.term)).await?;
        let vote = vote_from_wire(begin.vote)?;
        self.reject_vote_for_own_id(&vote)?;
        let (ours, theirs) = (self.node.local.state_machine_name, &begin.state_machine);
        if !are_state_machines_compatible(ours, theirs) {
            return Err(Status::unimplemented(format!(
                "the snapshot is of the state machine {theirs:?}, but its receiver runs {ours:?}: remove the wrong \
                 member from the cluster"
            )));
        }
        let own_vote = self.node.raft.metrics().borrow_watched().vote;
        if begin.manifest_crc32c != crc32c::crc32c(&begin.manifest) {
            return Err(Status::data_loss("the snapshot manifest was corrupted in transit"));
        }
        let manifest = Manifest::decode(&begin.manifest).map_err(Status::invalid_argument)?;
        self.stop_on_log_conflict(&vote, std::iter::once(manifest.position()))?;
        if own_vote > vote {
            reached!("snapshot/from-deposed-leader");
            return Ok(snapshot_response_vote(vote, own_vote));
        }
        if self.node.applied.borrow().position >= Some(manifest.position()) {
            reached!("snapshot/already-applied");
            return Ok(snapshot_response_vote(vote, self.record_leader_heartbeat(vote).await?));
        }
        let snapshots = self.node.snapshots.clone();
        let (transfer_id, resume) = run_blocking(move || snapshots.begin_transfer(manifest)).await?;
        let applied_index = self.node.applied.borrow().position.map_or(0, |position| position.index.get());
        tracing::info!(applied = applied_index, file = resume.file, offset = resume.offset, "receiving a snapshot");
        responses.send(to_response(ResponseKind::Resume(resume))).await.map_err(disconnected)?;
        self.store_chunks(transfer_id, requests, responses).await?;
        let snapshots = self.node.snapshots.clone();
        let snapshot = run_blocking(move || snapshots.complete_transfer(transfer_id)).await?;
        let raft_snapshot = to_raft_snapshot(snapshot.clone()).map_err(|error| Status::data_loss(error.to_string()))?;
        let response = self.node.raft.install_full_snapshot(vote, raft_snapshot).await.map_err(unavailable_status)?;
        let snapshots = self.node.snapshots.clone();
        // Removes the received snapshot if openraft did not install it, in which case it is not the current one.
        run_blocking(move || {
            if snapshots.current().is_none_or(|current| !Arc::ptr_eq(&current, &snapshot)) {
                reached!("snapshot/unused");
                snapshots.mark_for_removal(snapshot);
            }
            let _io_guard = snapshots.file_io_gate.try_acquire()?;
            Ok(snapshots.remove_unused()?)
        })
        .await?;
        Ok(snapshot_response_vote(vote, response.vote))
    }

    /// Writes the chunks of a transfer until the snapshot is complete. Chunks keep arriving while the disk is busy.
    async fn store_chunks(
        &self,
        transfer_id: u64,
        mut requests: Streaming<v1::SnapshotRequest>,
        responses: &mpsc::Sender<Result<v1::SnapshotResponse, Status>>,
    ) -> Result<(), Status> {
        use v1::snapshot_request::Part;
        use v1::snapshot_response::{Result as ResponseKind, Written};

        let (chunk_sender, mut chunk_receiver) = mpsc::channel(SNAPSHOT_CHUNKS_IN_FLIGHT_MAX);
        let reading = async move {
            while let Ok(Some(v1::SnapshotRequest { part: Some(Part::Chunk(chunk)) })) = requests.message().await
                && chunk_sender.send(chunk).await.is_ok()
            {}
            // Closes the channel but never finishes, so that `writing` still stores the chunks that have arrived.
            drop(chunk_sender);
            std::future::pending().await
        };
        let writing = async {
            while !self.node.snapshots.is_transfer_complete(transfer_id) {
                let mut chunks = Vec::new();
                // Takes at most half of the in-flight limit, so that the leader can send more during the next write.
                let count = chunk_receiver.recv_many(&mut chunks, SNAPSHOT_CHUNKS_IN_FLIGHT_MAX / 2).await;
                if count == 0 {
                    reached!("snapshot/interrupted");
                    return Err(Status::aborted("the snapshot transfer ended early"));
                }
                let (snapshots, bytes) =
                    (self.node.snapshots.clone(), chunks.iter().map(|chunk| chunk.data.len()).sum());
                run_blocking(move || chunks.iter().try_for_each(|chunk| snapshots.write_chunk(transfer_id, chunk)))
                    .await?;
                self.metrics.snapshot_received(bytes);
                for _ in 0..count {
                    let _ = responses
                        .send(Ok(v1::SnapshotResponse { result: Some(ResponseKind::Written(Written {})) }))
                        .await;
                }
            }
            Ok(())
        };
        tokio::select! {
            biased;
            written = writing => written,
            never = reading => never,
        }
    }

    /// Logs why this node cannot accept a snapshot, once per reason: the leader retries several times a second.
    pub(super) fn log_snapshot_failure(&self, received: &Result<RaftVote, Status>) {
        let failure = match received {
            Ok(_) => None,
            Err(error) if matches!(error.code(), Code::ResourceExhausted | Code::Unimplemented) => {
                Some(error.message().to_owned())
            }
            Err(error) => {
                tracing::debug!(%error, "a snapshot was not received completely");
                return;
            }
        };
        let mut logged = self.snapshot_failure.lock();
        if let Some(reason) = failure.as_ref().filter(|_| *logged != failure) {
            let is_disk = received.as_ref().is_err_and(|error| error.code() == Code::ResourceExhausted);
            let problem = if is_disk { "its disk cannot store" } else { "its state machine cannot restore" };
            tracing::warn!(reason, "this node is behind, and {problem} the snapshot that it needs");
        }
        *logged = failure;
    }

    /// Passes a heartbeat (an empty append) to openraft, so that this node votes for no other candidate for an election
    /// timeout. The leader assumes that of every node that responds, and extends its leader lease accordingly, even if
    /// the snapshot was not needed and never reached openraft. Returns this node's vote.
    async fn record_leader_heartbeat(&self, vote: RaftVote) -> Result<RaftVote, Status> {
        let empty_append = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        match self.node.raft.append_entries(empty_append).await.map_err(unavailable_status)? {
            Err(AppendError::HigherVote(higher)) => Ok(higher),
            _ => Ok(vote),
        }
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ReceiveError> + Send + 'static,
) -> Result<T, Status> {
    let done = crate::work::spawn_blocking(work).await.map_err(|error| Status::internal(error.to_string()))?;
    done.map_err(|error| match &error {
        ReceiveError::Rejected(_) | ReceiveError::CorruptAtLeader => Status::data_loss(error.to_string()),
        ReceiveError::Superseded => Status::aborted(error.to_string()),
        ReceiveError::NoSpace { .. } | ReceiveError::Storage(_) => Status::resource_exhausted(error.to_string()),
    })
}
