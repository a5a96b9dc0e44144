//! Discovers the members of a running cluster, before this node has an ID or can open its data.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::quorum::Quorum;
use d_engine_proto::{PEER_PROTOCOL_VERSION, v1};
use futures_util::future::join_all;

use super::address_book::AddressBook;
use super::links::{ConnectionClass, Links, root_cause_text};
use super::wire::log_id_from_wire;
use crate::tls::Tls;

/// How long a member may take to respond, unless its link is slow.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A client that sends hello requests to a cluster's nodes, without being a member.
pub(crate) struct DiscoveryClient(Links);

impl DiscoveryClient {
    pub(crate) fn new(address_book: AddressBook, tls: Option<Arc<Tls>>) -> Self {
        Self(Links::new(Arc::new(address_book), tls, TIMEOUT))
    }

    /// The newest committed membership among the nodes at `addresses` that know a leader. An error says, for each
    /// address, why it gave no membership.
    pub(crate) async fn members(&self, addresses: &[String]) -> Result<Vec<v1::InitialMember>, String> {
        let responses = join_all(addresses.iter().map(|address| self.hello_with_members(address))).await;
        let newest = responses.iter().flatten().max_by_key(|hello| hello.membership.map(log_id_from_wire));
        newest.map(|hello| hello.members.clone()).ok_or_else(|| {
            let failed =
                addresses.iter().zip(&responses).filter_map(|(addr, response)| Some((addr, response.as_ref().err()?)));
            failed.map(|(addr, reason)| format!("{addr}: {reason}")).collect::<Vec<_>>().join("; ")
        })
    }

    /// The hello responses of all members that know a leader, discovered through the nodes at `addresses`. Fails as
    /// [`members`](Self::members) does.
    pub(crate) async fn query_all_members(&self, addresses: &[String]) -> Result<Vec<v1::HelloResponse>, String> {
        let members = self.members(addresses).await?;
        Ok(join_all(members.iter().map(|member| self.hello_with_members(&member.address)))
            .await
            .into_iter()
            .flatten()
            .collect())
    }

    /// The addresses of the other running voters of `cluster_id`, if they are a quorum and their membership has a
    /// member at `own_address`. They need not have a leader yet: the member at `own_address` may have led until a
    /// moment ago. A restore uses this to avoid starting a new cluster at the address of a running cluster's member.
    pub(crate) async fn running_quorum_addresses(
        &self,
        cluster_id: u64,
        own_address: &str,
        addresses: &[String],
    ) -> Option<Vec<String>> {
        let hellos = join_all(addresses.iter().map(|address| self.hello(address))).await;
        let hellos = hellos.into_iter().flatten().filter(|hello| hello.cluster_id == cluster_id);
        let members = hellos.max_by_key(|hello| hello.membership.map(log_id_from_wire))?.members;
        let own_id = members.iter().find(|member| member.address == own_address)?.id;
        let mut voters: Vec<_> = members.into_iter().filter(|member| !member.learner).collect();
        let quorum = Quorum::of(voters.len());
        voters.retain(|voter| voter.id != own_id);
        let hellos = join_all(voters.iter().map(|voter| self.hello(&voter.address))).await;
        let running: BTreeSet<u32> =
            hellos.iter().flatten().filter(|hello| hello.cluster_id == cluster_id).map(|hello| hello.node_id).collect();
        voters.retain(|voter| running.contains(&voter.id));
        quorum.is_reached_by(voters.len()).then(|| voters.into_iter().map(|voter| voter.address).collect())
    }

    /// Fails unless the node at `address` knows a leader and reports the members.
    async fn hello_with_members(&self, address: &str) -> Result<v1::HelloResponse, String> {
        match self.hello(address).await? {
            hello if hello.leader_id == 0 => Err("it knows no leader".to_owned()),
            hello if hello.members.is_empty() => Err("it does not report the members".to_owned()),
            hello => Ok(hello),
        }
    }

    async fn hello(&self, address: &str) -> Result<v1::HelloResponse, String> {
        let link = self.0.get(address, ConnectionClass::Control).map_err(|status| root_cause_text(&status))?;
        // An empty route says that the sender has no node ID. Only such a sender gets the member list.
        let route = Some(v1::Route::default());
        let request = v1::HelloRequest { protocol_version: PEER_PROTOCOL_VERSION, route, ..Default::default() };
        self.0.hello(address, &link, request).await
    }
}
