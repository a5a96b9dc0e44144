//! A readiness check for rolling restarts: a node that has just started is not ready until it and the other voters can
//! reach each other.
//!
//! A pod restarts with a new IP address, and each DNS cache picks up that address at a different time:
//! ```text
//! leader 1 reaches the new pod 3, and voter 2 still has its old address
//! 3 is ready, so the rollout stops 1 ──► 2 and 3 elect no leader until that cache entry expires
//! ```
//! Every member therefore reports the processes to which it is connected. A voter that no member reports is down, and
//! is not waited for.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use d_engine_common::quorum::Quorum;
use d_engine_proto::{NodeId, v1};
use tokio::sync::Notify;

use crate::clock::Moment;
use crate::consensus::cluster::{Peer, PeerTable};
use crate::consensus::types::Membership;

/// How long readiness waits for the connections. This is longer than a cluster's DNS caches keep an address. A link
/// that is still broken then will not heal by itself.
const WAIT_MAX: Duration = Duration::from_secs(120);

pub(crate) struct Connectivity {
    own_process: v1::MemberProcess,
    started: Moment,
    table: Arc<PeerTable>,
    /// Whether the check has passed. Once set, the flag stays set: a link that breaks later must not take both of its
    /// ends out of service.
    has_passed: AtomicBool,
    /// Counts the hellos from other nodes, which show that this node can be reached.
    hellos_received: AtomicU64,
    /// Notified when a hello arrives from a process that this node is not connected to. The task that probes the
    /// members then starts its next round early.
    pub(super) hello_from_unconnected_peer: Notify,
}

impl Connectivity {
    pub(crate) fn new(id: u32, process: u64, table: Arc<PeerTable>) -> Self {
        let (has_passed, hellos_received, hello_from_unconnected_peer) = Default::default();
        Self {
            own_process: v1::MemberProcess { id, process },
            started: Moment::now(),
            table,
            has_passed,
            hellos_received,
            hello_from_unconnected_peer,
        }
    }

    /// Records a hello from `caller`. Returns, for the response, the processes to which this process is connected,
    /// including itself.
    pub(crate) fn note_hello_and_list_connections(&self, caller: &v1::Route) -> Vec<v1::MemberProcess> {
        self.hellos_received.fetch_add(u64::from(caller.from != self.own_process.id), Ordering::Relaxed);
        let report: Vec<_> = self.table.with_peers(|peers| {
            let others = peers
                .iter()
                .filter_map(|(id, peer)| Some(v1::MemberProcess { id: *id, process: peer.connected_process()? }));
            others.chain([self.own_process]).collect()
        });
        let is_in_a_cluster = caller.cluster_id != 0;
        if is_in_a_cluster && report.iter().all(|known| known.process != caller.from_process) {
            self.hello_from_unconnected_peer.notify_one();
        }
        report
    }

    pub(crate) fn hellos_received(&self) -> u64 {
        self.hellos_received.load(Ordering::Relaxed)
    }

    /// Why a rolling restart must not stop the next member yet. `None` if the check has passed, or if this node is not
    /// a member.
    pub(crate) fn readiness_problem(&self, membership: &Membership) -> Option<String> {
        if self.has_passed.load(Ordering::Relaxed) || membership.get(NodeId(self.own_process.id)).is_none() {
            return None;
        }
        // If all peer addresses are IP addresses, no DNS cache is involved, so there is nothing to wait for.
        let uses_host_names =
            membership.members.values().any(|(member, _)| member.peer_address.parse::<SocketAddr>().is_err());
        let voters: Vec<u32> = membership.voters().map(NodeId::get).collect();
        let Some(problem) = self
            .table
            .with_peers(|peers| missing_link(self.own_process, &voters, peers))
            .filter(|_| uses_host_names && Moment::now().since(self.started) < WAIT_MAX)
        else {
            self.has_passed.store(true, Ordering::Relaxed);
            return None;
        };
        Some(format!("{problem} yet: a DNS cache may have an old address, or a firewall blocks the connection"))
    }
}

fn missing_link(own: v1::MemberProcess, voters: &[u32], peers: &BTreeMap<u32, Peer>) -> Option<String> {
    let connected = peers.iter().filter(|(_, peer)| peer.connected_process().is_some());
    let reached: BTreeMap<_, _> = connected.filter_map(|(id, peer)| Some((*id, peer.report()?))).collect();
    let reached_count = voters.iter().filter(|id| **id == own.id || reached.contains_key(id)).count();
    // A voter counts as down if no reached member reports a connection to it. That evidence suffices only if the
    // reached voters and this node form a quorum.
    let is_down = |id: u32| {
        Quorum::of(voters.len()).is_reached_by(reached_count)
            && !reached.values().any(|report| report.is_connected_to(id))
    };
    voters.iter().filter(|id| **id != own.id).find_map(|id| match reached.get(id) {
        Some(report) if report.connected.contains(&own) => None,
        // That member lists only itself, so it reaches no other member. It must not keep all the others from being
        // ready after a cluster restart.
        Some(report) if report.connected.len() == 1 => None,
        Some(_) => Some(format!("member {id} does not reach this node")),
        None if is_down(*id) => None,
        None => Some(format!("this node does not reach member {id}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::cluster::Report;

    /// The missing link that member 1 (process 10) reports. Each response is a member and the processes it reaches.
    /// The first digit of a process ID is its member's ID.
    fn missing(responses: &[(u32, &[u32])]) -> Option<String> {
        let mut peers = BTreeMap::<u32, Peer>::new();
        for (id, processes) in responses {
            let connected =
                processes.iter().map(|it| v1::MemberProcess { id: it / 10, process: (*it).into() }).collect();
            let peer = peers.entry(*id).or_default();
            peer.record_hello(Report { connected, ..Report::default() });
            peer.record_connections(Some(u64::from(10 * id)));
        }
        missing_link(v1::MemberProcess { id: 1, process: 10 }, &[1, 2, 3], &peers)
    }

    #[test]
    fn a_node_waits_for_both_directions_of_the_link_to_each_running_voter() {
        assert_eq!(missing(&[(2, &[10, 20, 30]), (3, &[10, 20, 30])]), None);
        assert_eq!(missing(&[(2, &[10, 20]), (3, &[11, 30])]).unwrap(), "member 3 does not reach this node");
        assert_eq!(missing(&[(2, &[10, 20, 30])]).unwrap(), "this node does not reach member 3");
        assert_eq!(missing(&[]).unwrap(), "this node does not reach member 2");
        assert_eq!(missing(&[(2, &[10, 20])]), None, "member 3 is down");
        assert_eq!(missing(&[(2, &[10, 20, 30]), (3, &[30])]), None, "member 3 reaches no member");
    }
}
