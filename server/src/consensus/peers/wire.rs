//! Conversions between openraft's messages and the protobuf messages of the peer protocol.

use d_engine_proto::v1;
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest, VoteResponse};
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use super::predecessor::clear_vote_if_for;
use crate::consensus::types::{
    LogId, RaftVote, TypeConfig, entry, from_storage_vote, to_log_position, to_storage_vote,
};
use crate::storage::{LogPosition, LogRecord, Vote};

pub(super) fn unreachable_error(status: Status) -> RPCError<TypeConfig> {
    // openraft backs off from an unreachable peer, which is right for every failure here.
    RPCError::Unreachable(Unreachable::from_string(format!("{:?}: {}", status.code(), status.message())))
}

pub(crate) fn log_id_to_wire(id: &LogId) -> v1::LogId {
    v1::LogId { term: to_log_position(id).term.get(), index: id.index() }
}

pub(crate) fn log_id_from_wire(id: v1::LogId) -> LogId {
    LogId::new_term_index(id.term, id.index)
}

pub(crate) fn vote_to_wire(vote: &RaftVote) -> v1::Vote {
    let vote = to_storage_vote(vote);
    v1::Vote { term: vote.term.get(), node_id: vote.node_id.get(), committed: vote.committed }
}

pub(crate) fn vote_from_wire(vote: Option<v1::Vote>) -> Result<RaftVote, Status> {
    let vote = vote.ok_or_else(|| Status::invalid_argument("the message has no vote"))?;
    Ok(from_storage_vote(Vote { term: vote.term.into(), node_id: vote.node_id.into(), committed: vote.committed }))
}

pub(crate) fn append_to_wire(route: Option<v1::Route>, request: AppendEntriesRequest<TypeConfig>) -> v1::AppendRequest {
    let entries = request
        .entries
        .iter()
        .map(|entry| {
            let record = entry::encode(entry);
            v1::LogEntry { id: Some(log_id_to_wire(&entry.log_id)), payload: record.payload }
        })
        .collect();
    v1::AppendRequest {
        route,
        vote: Some(vote_to_wire(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_wire),
        entries,
        committed: request.leader_commit.as_ref().map(log_id_to_wire),
        // openraft does not know these two fields. The sender of the request sets them afterwards, if they apply.
        has_lost_quorum: false,
        extension_ms: 0,
    }
}

pub(crate) fn append_from_wire(request: v1::AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
    let entries = request
        .entries
        .into_iter()
        .map(|wire| {
            let id = wire.id.ok_or_else(|| Status::invalid_argument("an entry has no id"))?;
            let position = LogPosition { term: id.term.into(), index: id.index.into() };
            entry::decode(LogRecord { position, payload: wire.payload })
                .map_err(|error| Status::invalid_argument(format!("entry {}: {error}", id.index)))
        })
        .collect::<Result<_, _>>()?;
    Ok(AppendEntriesRequest {
        vote: vote_from_wire(request.vote)?,
        prev_log_id: request.previous.map(log_id_from_wire),
        entries,
        leader_commit: request.committed.map(log_id_from_wire),
    })
}

pub(crate) fn append_result_to_wire(result: &AppendResult<TypeConfig>) -> v1::AppendResponse {
    use v1::append_response::{Matched, Result as Wire};
    let result = match result {
        Ok(last) => Wire::Matched(Matched { last: last.as_ref().map(log_id_to_wire) }),
        Err(AppendError::Conflict { log_id, .. }) => Wire::Conflict(log_id_to_wire(log_id)),
        Err(AppendError::HigherVote(vote)) => Wire::HigherVote(vote_to_wire(vote)),
    };
    v1::AppendResponse { result: Some(result), ..v1::AppendResponse::default() }
}

pub(super) fn append_result_from_wire(
    response: v1::AppendResponse,
    leader: u32,
) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
    use v1::append_response::Result as Wire;
    Ok(match response.result {
        Some(Wire::Matched(matched)) => Ok(matched.last.map(log_id_from_wire)),
        Some(Wire::Conflict(id)) => Err(AppendError::Conflict { log_id: log_id_from_wire(id), hint: None }),
        Some(Wire::HigherVote(vote)) => Err(AppendError::HigherVote(clear_vote_if_for(
            vote_from_wire(Some(vote)).map_err(unreachable_error)?,
            leader,
        ))),
        None => return Err(unreachable_error(Status::invalid_argument("an append response has no result"))),
    })
}

/// The gRPC metadata key for the peer address that a candidate's own log records for it. The address is metadata
/// because a member of 0.9.0 reads it only there.
pub(crate) const CANDIDATE_ADDRESS: &str = "d-engine-candidate-address-bin";

pub(super) fn vote_request_to_wire(
    route: v1::Route,
    request: &VoteRequest<TypeConfig>,
    candidate_address: &str,
) -> Request<v1::VoteRequest> {
    let mut request = Request::new(v1::VoteRequest {
        route: Some(route),
        vote: Some(vote_to_wire(&request.vote)),
        last_log: request.last_log_id.as_ref().map(log_id_to_wire),
        leadership_transfer: request.leadership_transfer_from.is_some(),
    });
    request.metadata_mut().insert_bin(CANDIDATE_ADDRESS, MetadataValue::from_bytes(candidate_address.as_bytes()));
    request
}

pub(crate) fn candidate_address_from_wire(request: &Request<v1::VoteRequest>) -> Option<String> {
    let address = request.metadata().get_bin(CANDIDATE_ADDRESS)?.to_bytes().ok()?;
    Some(String::from_utf8_lossy(&address).into_owned())
}

/// Decodes a vote request. The message does not name the leader that requested a leadership transfer. A successor
/// campaigns in the term after that leader's, and a term has one leader. So if `own_vote` is for the leader of the
/// previous term, that leader requested the transfer. Any other transfer counts as an ordinary election: it must not
/// override the lease of another leader.
pub(crate) fn vote_request_from_wire(
    request: &v1::VoteRequest,
    own_vote: RaftVote,
) -> Result<VoteRequest<TypeConfig>, Status> {
    let mut decoded =
        VoteRequest::<TypeConfig>::new(vote_from_wire(request.vote)?, request.last_log.map(log_id_from_wire));
    let is_next_term = own_vote.leader_id().term.checked_add(1) == Some(decoded.vote.leader_id().term);
    decoded.leadership_transfer_from =
        (request.leadership_transfer && own_vote.is_committed() && is_next_term).then_some(own_vote);
    Ok(decoded)
}

pub(crate) fn vote_response_to_wire(response: &VoteResponse<TypeConfig>, candidate: u32) -> v1::VoteResponse {
    let vote = if response.vote_granted { response.vote } else { clear_vote_if_for(response.vote, candidate) };
    v1::VoteResponse {
        vote: Some(vote_to_wire(&vote)),
        granted: response.vote_granted,
        last_log: response.last_log_id.as_ref().map(log_id_to_wire),
    }
}

/// Clears the candidate's ID from a denial as the voter does, so that safety does not rest on the voter alone.
pub(super) fn vote_response_from_wire(
    response: v1::VoteResponse,
    candidate: u32,
) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
    let vote = vote_from_wire(response.vote).map_err(unreachable_error)?;
    let vote = if response.granted { vote } else { clear_vote_if_for(vote, candidate) };
    Ok(VoteResponse::new(vote, response.last_log.map(log_id_from_wire), response.granted))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The receiver is node 1, and a vote for node 0 is a vote for no node.
    #[test]
    fn rejection_with_vote_for_own_id_yields_only_the_term() {
        for (voted_for, expected) in [(1, RaftVote::new(3, 0)), (2, RaftVote::new_committed(3, 2))] {
            let vote = v1::Vote { term: 3, node_id: voted_for, committed: true };
            let result = Some(v1::append_response::Result::HigherVote(vote));
            let append = append_result_from_wire(v1::AppendResponse { result, ..Default::default() }, 1);
            assert_eq!(append.unwrap(), Err(AppendError::HigherVote(expected)));
            let denial = v1::VoteResponse { vote: Some(vote), granted: false, last_log: None };
            assert_eq!(vote_response_from_wire(denial, 1).unwrap().vote, expected);
        }
    }
}
