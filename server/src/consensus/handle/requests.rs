//! Proposes commands, confirms reads, and forwards requests to the leader.
//!
//! A task that has used up its scheduling budget yields only after a write, because yielding before it would reorder
//! concurrent writes.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use d_engine_common::{guard, reached};
use d_engine_proto::{LogIndex, NodeId};
use tokio::sync::watch;

use super::Consensus;
use crate::consensus::election::{Role, TermTime};
use crate::consensus::log::ApplyProgress;
use crate::consensus::peers::ForwardError;
use crate::consensus::requests::{
    CompletionQueue, EntryRequirements, ForwardHandler, OperationTag, PendingProposal, ProposalFlow, ProposeError,
    ReadIndexError,
};
use crate::feature_level::FeatureLevel;
use crate::state_machine::StoreTime;
use crate::work::{cooperative_yield, return_after_yield};

#[doc(hidden)]
impl Consensus {
    /// Proposes a command and waits for the state machine's answer. Dropping the future does not withdraw it.
    pub(crate) async fn propose(&self, command: Bytes) -> Result<Bytes, ProposeError> {
        return_after_yield(self.propose_in_flow(ProposalFlow::Local, command, EntryRequirements::NONE).await).await
    }

    /// As [`propose`](Self::propose), in a log entry that meets `requirements`.
    pub(crate) async fn propose_in_flow(
        &self,
        flow: ProposalFlow,
        command: Bytes,
        requirements: EntryRequirements,
    ) -> Result<Bytes, ProposeError> {
        self.inner.proposer.propose(flow, command, requirements).await.unwrap_or(Err(ProposeError::Stopped))
    }

    pub(crate) fn propose_lease_command(&self, command: Bytes) -> PendingProposal {
        self.inner.proposer.propose_lease_command(command)
    }

    pub(crate) fn for_each_unapplied_command(&self, visit: impl FnMut(&[u8])) {
        self.inner.proposer.for_each_unapplied_command(visit);
    }

    pub(crate) fn propose_all(
        &self,
        flow: ProposalFlow,
        commands: VecDeque<(OperationTag, Bytes)>,
        requirements: EntryRequirements,
        completion_queue: &CompletionQueue,
    ) {
        self.inner.proposer.propose_all(flow, commands, requirements, completion_queue);
    }

    #[must_use]
    pub(crate) fn pending_bytes(&self) -> usize {
        self.inner.proposer.pending_bytes()
    }

    /// Confirms the leader with a quorum (`ReadIndex`), and waits until everything committed by then is applied here. A
    /// later read of the state machine is linearizable, and relies on no clock. Works on any member.
    ///
    /// Returns the leader's store time after the confirmation. The read must show nothing that had expired by then.
    pub(crate) async fn confirm_read(&self) -> Result<StoreTime, ReadIndexError> {
        cooperative_yield().await;
        let confirmed = self.inner.read_index.confirm_via_leader().await?;
        if guard!("applied") {
            self.wait_applied(confirmed.index).await?;
        }
        Ok(confirmed.store_time)
    }

    /// As [`confirm_read`](Self::confirm_read), but by this node's leader lease, without a message; `None` if the node
    /// has no valid lease. Waits until this node has applied everything that any member may already have shown to a
    /// reader, which is hardly ever necessary. The read must show nothing that had expired by the returned store time.
    /// The read is linearizable while clock rates stay within the drift bound.
    ///
    /// # Errors
    /// When the node is stopping.
    pub async fn confirm_read_by_lease(&self) -> Result<Option<StoreTime>, ReadIndexError> {
        cooperative_yield().await;
        // Check the lease first: only a valid lease guarantees that no other node has sent the followers a commit
        // index.
        if !self.is_leader() {
            return Ok(None);
        }
        let now = self.store_time();
        let announced = self.inner.network.announced_commit.index();
        if !guard!("announced-commit", self.is_applied(announced)) {
            reached!("read/awaits-announced-commit");
            self.wait_applied(announced).await?;
        }
        Ok(now)
    }

    /// As [`confirm_read_by_lease`](Self::confirm_read_by_lease), for callers that cannot wait: also `None` if this
    /// node has not yet applied up to the commit index that it has sent to the followers. Holds no lock for long.
    #[must_use]
    pub fn read_by_lease(&self) -> Option<StoreTime> {
        if !self.is_leader() {
            return None;
        }
        let now = self.store_time()?;
        guard!("announced-commit", self.is_applied(self.inner.network.announced_commit.index())).then_some(now)
    }

    /// Confirms with a quorum what a valid lease would show: this node leads, and has applied the entries of all
    /// earlier leaders. Unlike a read, this method does not wait until the current term's writes are applied.
    pub(crate) async fn confirm_leadership(&self) -> Result<(), ReadIndexError> {
        // Rejected at once, like a write, so that the client has time to find the leader.
        if self.role() != Role::Leader || self.inner.leadership.has_lost_quorum() {
            return Err(ReadIndexError::NoLeader);
        }
        self.inner.read_index.confirm_as_leader().await.map(drop)
    }

    fn is_applied(&self, index: LogIndex) -> bool {
        self.inner.applied.borrow().position.is_some_and(|position| position.index >= index)
    }

    /// The current store time; `None` unless this node leads and has applied the first entry of its term. Within a
    /// term, store time never goes back, and later proposals carry no earlier time. A deposed leader keeps counting
    /// until it notices, so only a confirmed read may rely on the result. Takes no lock.
    #[must_use]
    pub fn store_time(&self) -> Option<StoreTime> {
        self.inner.leadership.store_clock.store_time()
    }

    pub(crate) fn is_transferring_leadership(&self) -> bool {
        let leadership = &self.inner.leadership;
        leadership.is_lease_suspended(leadership.term().get())
    }

    #[must_use]
    pub(crate) fn term_time(&self) -> Option<TermTime> {
        self.inner.leadership.store_clock.term_time()
    }

    #[must_use]
    pub(crate) fn leading_changes(&self) -> watch::Receiver<bool> {
        self.inner.leadership.store_clock.leading_changes()
    }

    async fn wait_applied(&self, index: LogIndex) -> Result<(), ReadIndexError> {
        let mut applied = self.inner.applied.clone();
        let reached = |applied: &ApplyProgress| applied.position.is_some_and(|position| position.index >= index);
        match applied.wait_for(reached).await {
            Ok(_) => Ok(()),
            Err(_) => Err(ReadIndexError::Unconfirmed { reason: "the node is shutting down".into() }),
        }
    }

    pub(crate) fn set_forward_handler(
        &self,
        handler: ForwardHandler,
        cluster_level: impl Fn() -> FeatureLevel + Send + Sync + 'static,
    ) {
        self.inner.forwarding.set_handler(handler, cluster_level);
    }

    /// Forwards a request to the leader, without retries.
    pub(crate) async fn forward(&self, call: Bytes, timeout: Duration) -> Result<Bytes, ForwardError> {
        return_after_yield(self.forward_in_flow(ProposalFlow::Local, call, timeout).await).await
    }

    /// As [`forward`](Self::forward), without waiting behind the requests of busier flows.
    pub(crate) async fn forward_in_flow(
        &self,
        flow: ProposalFlow,
        call: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, ForwardError> {
        let no_leader = || ForwardError::NotTaken("no leader is known".to_owned());
        let leader = self.leader().filter(|leader| leader.leader_id != self.node_id().get()).ok_or_else(no_leader)?;
        let open_stream = || {
            let membership = self.membership();
            let member = membership.get(NodeId(leader.leader_id)).ok_or_else(no_leader)?;
            self.inner.peers.open_forwarder(leader.leader_id, member, self.leader_changes())
        };
        let tracked_request = self.inner.forwarding.track_request(flow, &call);
        tracked_request.get_or_open_stream(leader, open_stream)?.forward(call, timeout).await
    }
}
