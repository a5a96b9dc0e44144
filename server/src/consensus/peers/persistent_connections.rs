//! Keeps connections to all other members open, and checks that each connection still reaches the right process.
//!
//! Followers send each other no Raft messages until the leader fails. If they connected only then, an election would
//! depend on DNS, and forwarding would depend on a leader that still accepts connections. So every member periodically
//! sends a hello on each connection that it may need at short notice.
//!
//! DNS caches disagree for a while after a host name has moved. So when DNS stops listing the IP address of a
//! connection, a member keeps that connection until the peer responds at the newly listed address.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::guard;
use d_engine_proto::{NodeId, v1};
use futures_util::future::join_all;
use tokio::sync::{Notify, watch};

use super::connectivity::Connectivity;
use super::levels::PeerFeatureLevels;
use super::links::{ConnectionClass, Link};
use super::network::Peers;
use super::too_old::{TOO_OLD, is_too_old};
use crate::clock::Moment;
use crate::consensus::cluster::{Peer, Report};
use crate::consensus::types::{Member, Membership};
use crate::storage::FileIoGate;

/// The pause between two rounds of hellos, in multiples of the base timeout for requests between members.
const ROUND_PAUSE_FACTOR: u32 = 2;
/// The shortest pause between two rounds. It is the whole pause while a node that has just started is not ready,
/// because it and the other voters cannot reach each other yet.
const SHORT_PAUSE: Duration = Duration::from_millis(200);

const PERSISTENT_CLASSES: [ConnectionClass; 3] =
    [ConnectionClass::Control, ConnectionClass::Data, ConnectionClass::Forwarding];

/// The task that keeps the connections open.
pub(crate) struct ConnectionKeeper {
    pub(crate) peers: Peers,
    pub(crate) connectivity: Arc<Connectivity>,
    pub(crate) feature_levels: Arc<PeerFeatureLevels>,
    pub(crate) file_io_gate: FileIoGate,
}

impl ConnectionKeeper {
    /// Checks the connections in rounds, until `membership` is closed. Saves the members' IP addresses and feature levels
    /// after each round.
    pub(crate) async fn run(self, membership: watch::Receiver<Membership>) {
        let round_ended = Notify::new();
        // Runs separately from the rounds, which must not wait for a hung disk.
        let keep_saving = async {
            loop {
                round_ended.notified().await;
                let current = membership.borrow().clone();
                self.save_peer_data(&current).await;
            }
        };
        tokio::select! {
            biased;
            () = self.run_rounds(membership.clone(), &round_ended) => {}
            () = keep_saving => {}
        }
    }

    async fn save_peer_data(&self, membership: &Membership) {
        let (peers, members) = (&self.peers, &membership.members);
        if !members.is_empty() {
            let addresses: Vec<_> =
                members.iter().map(|(id, (member, _))| peers.address_of(id.get(), member)).collect();
            let is_member_address = |saved: &str| addresses.iter().any(|address| address == saved);
            peers.links.address_book.save(&self.file_io_gate, is_member_address).await;
            self.feature_levels.save(&self.file_io_gate, |saved| members.contains_key(&NodeId(saved))).await;
        }
    }

    async fn run_rounds(&self, mut membership: watch::Receiver<Membership>, round_ended: &Notify) {
        let (peers, mut already_logged, mut has_reached_itself) = (&self.peers, BTreeSet::new(), false);
        loop {
            let current = membership.borrow_and_update().clone();
            let members: Vec<(u32, String, &Member)> = current
                .members
                .iter()
                .map(|(id, (member, _))| (id.get(), peers.address_of(id.get(), member), member))
                .collect();
            let round = async {
                let (this_node, others): (Vec<_>, Vec<_>) =
                    members.iter().partition(|(id, ..)| *id == peers.local.node_id);
                peers.links.set_peer_count(others.len());
                join_all(
                    others
                        .iter()
                        .map(|(id, address, member)| self.check_all_connections(*id, address, member.incarnation)),
                )
                .await;
                for (id, address, _) in &others {
                    log_dns_failure(peers, *id, address, &mut already_logged);
                }
                if let Some((id, address, member)) =
                    this_node.first().filter(|_| !has_reached_itself && !others.is_empty())
                {
                    has_reached_itself =
                        self.check_connection(*id, address, member.incarnation, ConnectionClass::Data).await.is_some();
                    peers.links.close(address, ConnectionClass::Data);
                }
                if !guard!("background-save") {
                    self.save_peer_data(&current).await;
                }
                round_ended.notify_one();
                tokio::time::sleep(SHORT_PAUSE).await;
                let is_waiting_for_voters = self.connectivity.readiness_problem(&current).is_some();
                if !is_waiting_for_voters {
                    let pause = (ROUND_PAUSE_FACTOR * peers.links.base_timeout).saturating_sub(SHORT_PAUSE);
                    let _ = tokio::time::timeout(pause, self.connectivity.hello_from_unconnected_peer.notified()).await;
                }
            };
            tokio::select! {
                () = round => {}
                changed = membership.changed() => if changed.is_err() {
                    return;
                },
            }
        }
    }

    async fn check_all_connections(&self, id: u32, address: &str, incarnation: u64) {
        let hellos =
            join_all(PERSISTENT_CLASSES.map(|class| self.check_connection(id, address, incarnation, class))).await;
        let process = hellos.into_iter().reduce(Option::and).flatten().map(|hello| hello.process);
        self.peers.table.update(id, |peer| peer.record_connections(process));
    }

    /// Opens a connection if it is closed, and replaces it if it is unusable. Returns the member's response to a hello
    /// on the connection; `None` if there is none, a different node responds, or the member has moved to a new IP address.
    async fn check_connection(
        &self,
        id: u32,
        address: &str,
        incarnation: u64,
        class: ConnectionClass,
    ) -> Option<v1::HelloResponse> {
        let peers = &self.peers;
        let link = peers.links.get(address, class).ok()?;
        let began = Moment::now();
        let response = peers.links.hello(address, &link, peers.hello_request(id)).await.and_then(|hello| {
            peers.too_old.note_hello_response(address, &hello);
            if is_too_old(&hello) { Err(TOO_OLD.to_owned()) } else { Ok(hello) }
        });
        if class == ConnectionClass::Control {
            let hello = response.as_ref().ok().filter(|hello| (hello.node_id, hello.incarnation) == (id, incarnation));
            if let Some(hello) = hello {
                peers.table.note_round_trip(id, began);
                peers.table.update(id, |peer| peer.record_hello(Report::parse(hello, Moment::now())));
            } else {
                peers.table.update(id, Peer::record_failed_hello);
            }
        }
        if let Some(new_hello) = find_at_new_address(peers, id, address, &link).await {
            // The next request opens a new connection, which follows DNS. `close` does not end the streams that are open.
            link.unpin_ip_address();
            peers.links.close(address, class);
            let process_to_keep = None;
            peers.drop_cached_process_unless(id, process_to_keep);
            // The member is whichever process responds at its address now. Another process at the old IP address runs on a
            // copy of the member's data, so its streams are aborted. The streams of the same process may continue.
            if response.is_ok_and(|old_hello| old_hello.process != new_hello.process) {
                link.abort();
            }
            return None;
        }
        match response {
            Ok(hello) if (hello.node_id, hello.incarnation) == (id, incarnation) => {
                peers.table.update(id, |peer| peer.last_failure = None);
                peers.drop_cached_process_unless(id, Some(hello.process));
                self.feature_levels.note_hello_response(&hello);
                // Only one connection's IP address is saved, or a name with several addresses would change the address
                // book's file in every round.
                if let Some(endpoints) = link.endpoints().filter(|_| class == ConnectionClass::Data) {
                    link.pin_ip_address();
                    peers.links.address_book.record(address, endpoints);
                }
                return Some(hello);
            }
            // A different node responds: the host name may have moved since the connection was opened.
            Ok(_) => {
                link.unpin_ip_address();
                peers.links.close(address, class);
            }
            // On the data and forwarding connections, HTTP/2 pings take long to detect a dead connection, so a failed hello
            // closes it. Closing one that is only busy does no harm: its open stream continues.
            Err(_) if class != ConnectionClass::Control => peers.links.close(address, class),
            // On the control connection, pings have a short timeout and close a dead connection by themselves.
            Err(_) => {}
        }
        peers.links.address_book.drop_outdated(address, &link.dialer);
        None
    }
}

/// The response of node `id` at the IP address that DNS lists, if `link` is connected to a different address.
async fn find_at_new_address(peers: &Peers, id: u32, address: &str, link: &Link) -> Option<v1::HelloResponse> {
    let old = link.endpoints().filter(|endpoints| link.dialer.is_outdated(endpoints.remote))?;
    let new_link = peers.links.open_to_current_dns_address(address).ok()?;
    let hello = new_link.hello(peers.hello_request(id), new_link.timeout).await.ok()?;
    // The lookup for the new connection may have hit another DNS cache.
    (new_link.endpoints()?.remote != old.remote && !peers.is_unexpected_node(id, &hello)).then_some(hello)
}

fn log_dns_failure(peers: &Peers, id: u32, address: &str, already_logged: &mut BTreeSet<u32>) {
    let Ok(link) = peers.links.get(address, ConnectionClass::Control) else { return };
    let dns_outage = link.dialer.dns_problem().zip(link.endpoints()).filter(|_| link.uses_unconfirmed_address());
    match dns_outage {
        Some((reason, endpoints)) if already_logged.insert(id) => {
            let last = endpoints.remote;
            tracing::warn!(reason, "cannot resolve member {id} at {address}: using its last known address, {last}");
        }
        Some(_) => {}
        None => drop(already_logged.remove(&id)),
    }
}
