//! Responds to a hello with this node's identity, addresses, health and progress.

use d_engine_proto::v1;
use openraft::async_runtime::watch::WatchReceiver;
use tonic::Status;

use super::PeerService;
use crate::consensus::membership::Announcement;

impl PeerService {
    pub(super) fn hello(&self, request: v1::HelloRequest) -> Result<v1::HelloResponse, Status> {
        let route = request.route.ok_or_else(|| Status::invalid_argument("the message has no route"))?;
        if self.node.raft.metrics().borrow_watched().running_state.is_err() {
            // A stopped node no longer counts as the member, so that another process may replace it.
            return Err(Status::unavailable("the node has stopped"));
        }
        self.node.peers.too_old.check_sender(&route)?;
        self.warn_of_clone(&request);
        self.node.peers.addresses.current().note_incoming_hello();
        if let Some(announcement) = Announcement::from_hello(request).filter(|_| route.from != self.node.local.node_id)
        {
            self.node.membership_manager.queue_announcement(announcement);
        }
        let mut hello = self.node.bootstrap.hello_response(&self.node.raft, &self.node.leadership, &route);
        // A node that may be a clone hides the leader. Otherwise a new node whose configuration lists the clone would
        // ask the original cluster's leader to add the new node.
        if hello.leader_id != hello.node_id && self.node.peers.addresses.current().is_confined_as_possible_clone() {
            (hello.leader_id, hello.leader_address) = (0, String::new());
        }
        let connected = self.node.connectivity.note_hello_and_list_connections(&route);
        let has_fast_quorum =
            self.node.peers.table.with_quorums(|quorums| quorums.are_steadily_fast_without(route.from));
        Ok(v1::HelloResponse {
            candidacy: Some(self.node.health.candidacy()),
            connected,
            has_fast_quorum,
            machine_version: self.node.state_machine.machine_versions().supported,
            snapshot_phase: self.node.compactor.phase().into(),
            dates_tokens: true,
            ..hello
        })
    }

    /// Logs that another process runs on a clone of this node's data directory. That process finds out from the
    /// response to its hello, and stops.
    fn warn_of_clone(&self, request: &v1::HelloRequest) {
        // A keepalive hello does not include the sender's addresses.
        let (Some(route), Some(other)) = (request.route, &request.addresses) else { return };
        let local = &self.node.local;
        if local.is_clone(route.from, route.from_incarnation, route.from_process) && self.clone_warning.should_log() {
            tracing::warn!(
                here = self.node.bootstrap.addresses().map(|own| own.peer),
                there = other.peer,
                "rejected another process that has a copy of this node's data directory: stop that process, or turn \
                 it into a separate cluster with `d-engine snapshot restore --from-data-dir`"
            );
        }
    }
}
