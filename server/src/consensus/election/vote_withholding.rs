//! A restarted voter keeps the lease it acknowledged before.
//!
//! Without that, this could happen:
//! ```text
//! leader A                 voter B                          candidate C
//! heartbeat ──────────────► acknowledges: no other vote
//! lease runs until t        killed, restarted
//!                           forgot the promise  ◄────────── vote for me
//!                           grants              ──────────► leads, acknowledges a write
//! reads under its lease: stale
//! ```
//! So for one maximum election timeout after its start, a node grants no vote and does not campaign, unless that cannot
//! break a promise. openraft does the same only if the stored vote is for an elected leader, and makes an exception for
//! a candidate with that leader's ID.
//!
//! The current timeout is used, so a node restarted with a shorter one forgets an older promise too early. That is why
//! members are given shorter timeouts one at a time: the others keep their promises until the leader knows the new
//! timeouts.

use d_engine_common::without;
use openraft::raft::VoteRequest;

use crate::clock::Moment;
use crate::config::consensus::Timings;
use crate::consensus::failure::StartError;
use crate::consensus::log::Raft;
use crate::consensus::types::Types;
use crate::storage::{Identity, StorageState};

/// The time after boot in which this node must not help to elect anyone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoteWithholding {
    /// `None`: no promise can be outstanding.
    until: Option<Moment>,
}

impl VoteWithholding {
    /// To be called when the node starts. Whether it may campaign at all, and from when on, is decided by
    /// `membership::manager`.
    pub(crate) async fn begin(
        raft: &Raft,
        identity: &Identity,
        state: &StorageState,
        timings: &Timings,
    ) -> Result<Self, StartError> {
        let never_promised = state.vote.is_none() && state.last.is_none() && state.purged.is_none();
        let incarnation = identity.incarnation;
        let sole_voter = raft
            .with_raft_state(move |state| {
                let membership = state.membership_state.effective();
                let voters: Vec<u32> = membership.voter_ids().collect();
                // The recorded voter may have this node's id but another incarnation: then its directory was lost, and
                // it is another node.
                matches!(voters[..], [only] if membership.get_node(&only).is_some_and(|m| m.incarnation == incarnation))
            })
            .await
            .map_err(|error| StartError::Raft(error.to_string()))?;
        // The only voter has promised nobody anything, unless its last vote was for a leader that has removed itself
        // since.
        let promised_nobody = state.vote.is_none_or(|vote| vote.node_id.get() == *raft.node_id());
        if never_promised || (sole_voter && promised_nobody) || without!("vote-withholding") {
            return Ok(Self { until: None });
        }
        // As long as a voter that was not restarted keeps a promise that it gives now.
        Ok(Self { until: Some(Moment::now() + timings.election_max) })
    }

    pub(crate) fn is_over(self) -> bool {
        self.until.is_none_or(|until| Moment::now() >= until)
    }

    /// Returns once it is over.
    pub(crate) async fn over(self) {
        if let Some(until) = self.until {
            tokio::time::sleep(until.since(Moment::now())).await;
        }
    }

    /// Whether `request` must be denied although openraft might grant it. The leader on record may ask for a
    /// transfer, since it gave up the lease this node must protect.
    pub(crate) fn denies(self, request: &VoteRequest<Types>) -> bool {
        !self.is_over() && request.leadership_transfer_from.is_none()
    }
}
