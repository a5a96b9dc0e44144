//! Records the new addresses of all members in one log entry, after the whole cluster has moved.
//!
//! A confined node cannot tell whether the whole cluster has moved, or whether it is a clone.
//!
//! A leader that confined nodes elect records their new addresses, and erases the old addresses of members that do not
//! respond. Otherwise a cluster of clones would replicate to a member of the original cluster, once that member returns
//! at its old address.

use std::collections::BTreeMap;

use d_engine_common::reached;
use d_engine_proto::v1;
use futures_util::future::join_all;

use super::announcement::member_with_addresses;
use super::manager::MembershipTask;
use crate::config::EtcdMemberInfo;
use crate::consensus::cluster::ClusterView;
use crate::consensus::types::Member;

impl MembershipTask {
    /// The other members with their new addresses, which this leader has to commit together with its own. Empty unless
    /// this node is confined. Skips members that were added but have never started.
    pub(super) async fn records_for_cluster_move(&self, view: &ClusterView) -> BTreeMap<u32, Member> {
        if !self.peers.addresses.current().is_confined_as_possible_clone() {
            return BTreeMap::new();
        }
        reached!("membership/cluster-moved");
        let me = self.bootstrap.local.node_id;
        let others = view.members.iter().filter(|(id, member)| **id != me && member.has_started());
        join_all(others.map(|(id, member)| self.record_after_move(*id, member))).await.into_iter().collect()
    }

    /// The member's record with its new addresses. If the member does not respond, its old addresses are erased.
    async fn record_after_move(&self, id: u32, member: &Member) -> (u32, Member) {
        let new_address = self.peers.addresses.current().unrecorded_new_address(id).map(str::to_owned);
        let peer = new_address.as_ref().unwrap_or(&member.peer_address).clone();
        let addresses = match self.peers.probe_address(id, &peer).await {
            Ok(hello) if (hello.node_id, hello.incarnation) == (id, member.incarnation) => {
                v1::Addresses { peer, client: hello.client_address, application: hello.application_address }
            }
            _ => {
                tracing::warn!(
                    "the cluster has moved without member {id}, and no longer contacts it at {}: start it with the new \
                     addresses in cluster.initial_cluster (--initial-cluster), or remove it",
                    member.peer_address
                );
                let etcd_info =
                    EtcdMemberInfo::parse(&member.application_address).map(|EtcdMemberInfo { name, .. }| {
                        EtcdMemberInfo { name, client_urls: Vec::new(), moved_from: None }.to_string()
                    });
                let (peer, application) = (new_address.unwrap_or_default(), etcd_info.unwrap_or_default());
                v1::Addresses { peer, client: String::new(), application }
            }
        };
        (id, member_with_addresses(member, addresses))
    }
}
